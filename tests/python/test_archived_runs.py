"""An archived run is described, read backwards and filtered as callers of Temporal expect."""

import json
import shutil
import threading
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import grpc
import pytest
from archived_runs import FLAGS, archived_afterwards, backwards, close_runs, describe, pages_backwards, start
from bucket_relay import Relay
from google.protobuf.message import Message
from s3_servers import Bucket
from support import Server, free_port
from support.pages import shell
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionRequest, GetWorkflowExecutionHistoryReverseRequest
from temporalio.client import Client
from temporalio.service import RPCError
from test_archival import Shop, folder, shop  # noqa: F401
from test_archive import unmounted
from test_archive_buckets import without_credentials  # noqa: F401
from test_archive_stores import bucket, relay, store_port  # noqa: F401
from test_backups import done, mainstay
from test_http_api import Api
from test_official_ui import good

READS = ["DescribeWorkflowExecution", "GetWorkflowExecutionHistory", "GetWorkflowExecutionHistoryReverse"]
COMMANDS = ["describe", "show", "show --follow", "result"]


@dataclass
class Archived:
    """A server whose runs are all archived, and what it said about them before."""

    shop: Shop
    api: Api
    folder: Path
    runs: dict[str, dict]
    described: dict[str, Message]
    backwards: dict[str, list[Message]]
    printed: dict[str, object]

    def listed(self, query: str) -> set[str]:
        found = self.shop.call("ListArchivedWorkflowExecutions", query=query).executions
        run_ids = {info.execution.run_id for info in found}
        return {name for name, run in self.runs.items() if run["run_id"] in run_ids}


def printed(server: Server, run: dict, scratch: Path) -> dict[str, object]:
    """What Temporal's command line says about a run."""
    with shell(scratch, TEMPORAL_ADDRESS=server.address) as user:
        flags = f"-n shop -w {run['workflow_id']} -r {run['run_id']} -o json"
        return {command: json.loads(user.run(f"temporal workflow {command} {flags}")) for command in COMMANDS}


@pytest.fixture(scope="module")
def archived(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Archived]:
    place = tmp_path_factory.mktemp("histories")
    port = free_port()
    with Server(*FLAGS, "--http-port", str(port), log=tmp_path_factory.mktemp("server") / "log") as server:
        client = Shop(server)
        with archived_afterwards(client, place):
            runs = close_runs(client)
            described = {name: describe(client, run) for name, run in runs.items()}
            events = {name: backwards(client, run) for name, run in runs.items()}
            before = printed(server, runs["completed"], tmp_path_factory.mktemp("user"))
        yield Archived(client, Api(port), place, runs, described, events, before)


def failure(client: Shop, method: str, timeout_s: float = 60, **fields: object) -> grpc.RpcError:
    with pytest.raises(grpc.RpcError) as raised:
        client.call(method, timeout_s, **fields)
    return raised.value


def run_id_of(started: datetime) -> str:
    """An id of a run that never existed, with this start time in it."""
    return str(uuid.UUID(f"{int(started.timestamp() * 1000):012x}7000{uuid.uuid4().hex[16:]}"))


def test_a_run_is_described_and_read_backwards_as_before(archived: Archived) -> None:
    assert archived.described["with work left"].pending_activities[0].heartbeat_details.payloads
    for name, run in archived.runs.items():
        assert describe(archived.shop, run) == archived.described[name], name
        assert backwards(archived.shop, run) == archived.backwards[name], name

        pages = list(pages_backwards(archived.shop, run, size=2))
        assert all(1 <= len(page.history.events) <= 2 for page in pages)
        assert [event for page in pages for event in page.history.events] == archived.backwards[name], name


def test_temporals_command_line_prints_the_same(archived: Archived, tmp_path: Path) -> None:
    assert printed(archived.shop.server, archived.runs["completed"], tmp_path) == archived.printed


async def test_an_sdk_that_waits_for_a_result_still_skips_archival(archived: Archived) -> None:
    client = await Client.connect(archived.shop.server.address, namespace="shop")
    handle = client.get_workflow_handle("order", run_id=archived.runs["completed"]["run_id"])
    assert await (await handle.describe()).memo_value("note") == "tea"
    with pytest.raises(RPCError, match="not found"):
        await handle.result()


def test_the_requests_of_temporals_web_ui(archived: Archived) -> None:
    """Those of its page of a workflow, of its list of archived workflows, and of the page behind a row of that list."""
    api, base = archived.api, "/api/v1/namespaces/shop"
    config = good(api.get(base))["config"]
    assert config["historyArchivalState"] == config["visibilityArchivalState"] == "ARCHIVAL_STATE_ENABLED"

    rows = good(api.get(f"{base}/archived-workflows", query='`WorkflowId`="order"', pageSize=100))["executions"]
    assert [row["execution"]["runId"] for row in rows] == [archived.runs["completed"]["run_id"]]

    run = {"execution.runId": rows[0]["execution"]["runId"]}
    described = good(api.get(f"{base}/workflows/order", **run))
    assert described["workflowExecutionInfo"]["status"] == "WORKFLOW_EXECUTION_STATUS_COMPLETED"
    assert described["executionConfig"]["taskQueue"]["name"] == "order"

    forwards = good(api.get(f"{base}/workflows/order/history", **run, waitNewEvent="true", maximumPageSize=1000))
    reverse = good(api.get(f"{base}/workflows/order/history-reverse", **run, maximumPageSize=1000))
    assert forwards["archived"] and "nextPageToken" not in forwards
    assert reverse["history"]["events"] == forwards["history"]["events"][::-1]


@pytest.mark.parametrize("method", READS)
def test_what_is_still_not_found(archived: Archived, method: str) -> None:
    run = archived.runs["completed"]
    deleted = start(archived.shop, f"deleted-{method}")
    archived.shop.delete(deleted["workflow_id"])

    missing = [{"workflow_id": "order"}, run | {"workflow_id": "parent"}, run | {"run_id": str(uuid.uuid4())}, deleted]
    for execution in missing:
        assert failure(archived.shop, method, execution=execution).code() == grpc.StatusCode.NOT_FOUND, execution


def test_a_header_keeps_a_call_out_of_archival(archived: Archived) -> None:
    stub = archived.shop.stub
    calls = {stub.DescribeWorkflowExecution: DescribeWorkflowExecutionRequest, stub.GetWorkflowExecutionHistoryReverse: GetWorkflowExecutionHistoryReverseRequest}
    for method, request in calls.items():
        asked = request(namespace="shop", execution=archived.runs["completed"])
        assert method(asked, timeout=60, metadata=[("mainstay-skip-archival", "false")]) == method(asked, timeout=60)

        for value, refusal in {"true": "NOT_FOUND", "yes": "the header mainstay-skip-archival must be true or false"}.items():
            with pytest.raises(grpc.RpcError, match=refusal):
                method(asked, timeout=60, metadata=[("mainstay-skip-archival", value)])


def test_the_filters_of_temporals_archives(archived: Archived) -> None:
    everything = set(archived.runs)
    assert archived.listed("WorkflowTypeName = 'Any'") == everything
    assert archived.listed("`WorkflowTypeName`=\"Other\"") == set()
    assert archived.listed("WorkflowId = 'WorkflowTypeName' OR WorkflowId = 'SearchPrecision = \\'Day\\''") == set()
    assert archived.listed(f"(WorkflowType = 'Any') and RunId = '{archived.runs['reset']['run_id']}'") == {"reset"}
    for status in "'continued_as_new'", "'CONTINUEDASNEW'", "' ContinuedAsNew '", "'6'", "6":
        assert archived.listed(f"ExecutionStatus = {status}") == {"continued"}, status
    assert archived.listed("ExecutionStatus='failed'AND WorkflowTypeName='Any'") == {"failed child", "retried"}
    assert archived.listed("ExecutionStatus = 'timed_out'") == {"timed out"}
    assert archived.listed("ExecutionStatus = 'canceled'") == {"cancelled"}

    info = archived.described["completed"].workflow_execution_info
    assert archived.listed(f"CloseTime = {info.close_time.ToNanoseconds()}") == {"completed"}
    shown = done(mainstay("archival", "list", archived.folder, "-n", "shop", "-q", "WorkflowTypeName = 'Any' AND ExecutionStatus = 'failed'"))
    assert "child" in shown and "order" not in shown


@pytest.mark.parametrize("zone", [UTC, timezone(timedelta(hours=-9, minutes=-30))])
@pytest.mark.parametrize(("precision", "seconds"), [("Day", 86_400), ("Hour", 3_600), ("Minute", 60), ("Second", 1)])
def test_a_search_precision_widens_a_time(archived: Archived, precision: str, seconds: int, zone: timezone) -> None:
    info = archived.described["completed"].workflow_execution_info
    for column, at in ("StartTime", info.start_time), ("CloseTime", info.close_time):
        first = at.seconds - (at.seconds + int(zone.utcoffset(None).total_seconds())) % seconds
        for asked in first - 1, first, first + seconds - 1, first + seconds:
            times = [f"'{datetime.fromtimestamp(asked, zone).isoformat()}'", *([asked * 10**9 + 5] if zone == UTC else [])]
            for written in times:
                query = f"WorkflowId = 'order' AND {column} = {written} AND SearchPrecision = '{precision}'"
                assert archived.listed(query) == ({"completed"} if first <= asked < first + seconds else set()), query


@pytest.mark.parametrize(("query", "said"), [
    ("WorkflowId = 'a' AND SearchPrecision = 'Day'", "requires a StartTime or CloseTime"),
    ("CloseTime > 1 AND SearchPrecision = 'Day'", "requires a StartTime or CloseTime"),
    ("CloseTime = 1 AND SearchPrecision = 'Week'", "'Day', 'Hour', 'Minute' or 'Second'"),
    ("CloseTime = 1 AND SearchPrecision != 'Day'", "'Day', 'Hour', 'Minute' or 'Second'"),
    ("CloseTime = 1 AND SearchPrecision = 'Day' AND SearchPrecision = 'Hour'", "one value"),
    ("CloseTime = 1 OR SearchPrecision = 'Day'", "cannot have OR"),
    ("CloseTime = 'yesterday' AND SearchPrecision = 'Day'", "unable to parse datetime 'yesterday'"),
    ("ExecutionStatus = 'finished'", "invalid ExecutionStatus value 'finished'"),
    ("WorkflowTypeName = 'a' AND", "syntax error at position 54"),
])
def test_a_wrong_filter_is_explained(archived: Archived, query: str, said: str) -> None:
    error = failure(archived.shop, "ListArchivedWorkflowExecutions", query=query)
    assert error.code() == grpc.StatusCode.INVALID_ARGUMENT and said in error.details()


def test_custom_attributes_keep_their_meaning(folder: Path, tmp_path: Path) -> None:  # noqa: F811
    attributes = ("--search-attribute", "WorkflowTypeName=Keyword", "--search-attribute", "SearchPrecision=Keyword")
    with Server(*FLAGS, *attributes, log=tmp_path / "log") as server:
        client = Shop(server)
        client.enable(folder)
        value = {"metadata": {"encoding": b"json/plain"}, "data": b'"mine"'}
        run = start(client, "own", search_attributes={"indexed_fields": {"WorkflowTypeName": value, "SearchPrecision": value}})
        client.call("TerminateWorkflowExecution", workflow_execution=run)

        assert client.archived("WorkflowTypeName = 'mine' AND SearchPrecision = 'mine'") == ["own"]
        assert client.archived("WorkflowTypeName = 'Any'") == []


def test_paging_backwards_goes_on_when_the_run_is_archived(folder: Path, shop: Shop) -> None:  # noqa: F811
    with archived_afterwards(shop, folder):
        run = shop.close("large", signals=4)
        live = backwards(shop, run)
        first = next(pages_backwards(shop, run, size=2))

    # The token names the run, so the request need not.
    rest = list(pages_backwards(shop, {"workflow_id": "large"}, token=first.next_page_token))
    assert [event for page in [first, *rest] for event in page.history.events] == live
    assert len(rest) > 1 and all(page.ByteSize() < 2.1 * 2**20 for page in rest)


def test_a_directory_that_is_not_mounted_is_unavailable(archived: Archived) -> None:
    with unmounted(archived.folder):
        for method in READS:
            error = failure(archived.shop, method, execution=archived.runs["completed"])
            assert error.code() == grpc.StatusCode.UNAVAILABLE and "mounted" in error.details()


def test_the_web_ui_says_when_archived_runs_could_not_be_searched(folder: Path, tmp_path: Path) -> None:  # noqa: F811
    port = free_port()
    with Server(*FLAGS, "--ui-port", str(port), log=tmp_path / "log", headless=False) as server:
        client = Shop(server)
        client.enable(folder)
        client.close("order")
        assert client.archived() == ["order"]
        shutil.copy(next(folder.rglob("*.histories")), next(folder.rglob("*.rows")))

        with pytest.raises(urllib.error.HTTPError) as raised:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/namespaces/shop/workflows/order", timeout=30)
        with raised.value as response:
            assert response.code == 404 and "is damaged" in response.read().decode()


def test_a_bucket_that_fails_or_hangs_is_unavailable(bucket: Bucket, relay: Relay, shop: Shop) -> None:  # noqa: F811
    shop.enable(f"s3://{bucket.name}")
    run = shop.close("order")
    assert shop.archived() == ["order"]

    # Each step of a search fails in turn: the marker, the listings, the rows and the events.
    for step in "mainstay-archival", "list-type", ".rows", ".histories":
        relay.refusal = lambda request, step=step: 503 if step in request.path else None
        for method in READS:
            assert failure(shop, method, execution=run).code() == grpc.StatusCode.UNAVAILABLE, (step, method)

    healed = threading.Event()
    relay.refusal = lambda _: None if healed.wait(60) else 503
    try:
        for method, fields in [*((method, {"execution": run}) for method in READS), ("ListArchivedWorkflowExecutions", {})]:
            error = failure(shop, method, timeout_s=3, **fields)
            assert error.code() == grpc.StatusCode.UNAVAILABLE and "does not respond" in error.details(), method

        # An application that asks whether a workflow exists does not depend on the store.
        assert failure(shop, "DescribeWorkflowExecution", execution={"workflow_id": "order"}).code() == grpc.StatusCode.NOT_FOUND
    finally:
        healed.set()
    assert describe(shop, run).workflow_execution_info.history_length == 3


def test_a_search_begins_on_the_day_in_a_run_id_and_leaves_no_day_out(folder: Path, shop: Shop) -> None:  # noqa: F811
    """Each earlier day gets a damaged batch, so a search that finds nothing says that it has read one."""
    shop.enable(folder)
    run = shop.close("order")
    assert shop.archived() == ["order"]
    rows = next(folder.rglob("*.rows"))
    today = datetime.now(UTC)
    for age in range(3, 40):
        (day := rows.parent.with_name(f"{today - timedelta(days=age):%Y-%m-%d}")).mkdir()
        shutil.copy(rows, day)

    assert describe(shop, run).workflow_execution_info.history_length == 3

    # An id may be dated by a clock that was ahead, so a run may have closed long before the time in it.
    for method in READS:
        for run_id in run_id_of(today + timedelta(days=30)), run_id_of(today - timedelta(days=30)), str(uuid.uuid4()):
            assert "is damaged" in failure(shop, method, execution=run | {"run_id": run_id}).details()
