"""The tables and lists of the manual's pages about close notices and retention, row by row, on a real server."""

import asyncio
import base64
import json
import uuid
from collections.abc import Iterator
from pathlib import Path

import grpc
import nexusrpc
import pytest
from close_rules import ALLOWS_LOOPBACK, SHORT, URL, Receiver, RuledClient
from google.protobuf.message import Message
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from plain_client import metric
from support import Server, eventually, free_port, until
from support.long_suite import long
from support.pages import Page
from temporalio.api.notificationservice.v1 import OnCompleteRequest, OnCompleteResponse
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.client import Client
from temporalio.worker import Worker
from test_backups import done, mainstay, refused

pytestmark = long

METRICS_PORT = free_port()
PENDING, GIVEN_UP = "MainstayNotice = 'Pending'", "MainstayNotice = 'GivenUp'"


@pytest.fixture(scope="module")
def ruled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    scratch = tmp_path_factory.mktemp("cases")
    with Server(*ALLOWS_LOOPBACK, "--metrics-port", str(METRICS_PORT), data_dir=scratch / "data", log=scratch / "log") as server:
        yield server
    done(mainstay("data", "check", scratch / "data"))


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def shop(ruled: Server, receiver: Receiver) -> RuledClient:
    return RuledClient(ruled, f"shop-{uuid.uuid4().hex[:8]}").register(receiver.rules)


def start(shop: RuledClient, workflow_id: str, **fields: object) -> str:
    """Starts a workflow on the task queue with its ID, and returns its run ID."""
    return shop.call("StartWorkflowExecution", workflow_id=workflow_id, workflow_type={"name": "Any"}, task_queue={"name": workflow_id}, **fields).run_id


def describe(shop: RuledClient, workflow_id: str) -> Message:
    return shop.call("DescribeWorkflowExecution", execution={"workflow_id": workflow_id})


def current_run(shop: RuledClient, workflow_id: str) -> str:
    return describe(shop, workflow_id).workflow_execution_info.execution.run_id


def await_given_up_count(shop: RuledClient, expected: int) -> None:
    until(lambda: metric(METRICS_PORT, "mainstay_close_notices_given_up_total", shop.namespace), lambda count: count == expected)


def test_the_notice_of_a_timeout_is_as_the_manual_shows_it(shop: RuledClient, receiver: Receiver) -> None:
    shown = json.loads(Page("close-notices.md").listing("What a notice says", "json"))
    run_id = start(shop, "order", workflow_run_timeout={"seconds": 1})

    notice = receiver.await_notices("order")["order"]
    info = describe(shop, "order").workflow_execution_info
    times = {"startTime": info.start_time, "closeTime": info.close_time}
    assert notice == {
        **shown,
        **{"id": f"{run_id}-TimedOut", "namespace": shop.namespace, "workflowId": "order", "runId": run_id, "workflowType": "Any", "taskQueue": "order"},
        **{key: time.ToDatetime().isoformat(timespec="milliseconds") + "Z" for key, time in times.items()},
    }


def test_a_sealed_result_and_the_reason_of_a_termination(shop: RuledClient, receiver: Receiver) -> None:
    sealed = {"metadata": {"encoding": b"binary/encrypted"}, "data": b"\xff\x00"}
    shop.decide("sealed", "complete_workflow_execution", result={"payloads": [sealed]})
    shop.close("ended")

    notices = receiver.await_notices("sealed", "ended")
    encoding = base64.b64encode(b"binary/encrypted").decode()
    assert notices["sealed"]["resultPayload"] == {"metadata": {"encoding": encoding}, "data": "/wA="} and "result" not in notices["sealed"]
    assert notices["ended"]["failure"]["message"] == "enough"


def test_a_run_that_another_follows_names_it(shop: RuledClient, receiver: Receiver, tmp_path: Path) -> None:
    start(shop, "retry", retry_policy={"initial_interval": {"seconds": 3_600}})
    shop.respond("retry", "fail_workflow_execution", failure={"message": "no"})

    start(shop, "cron", cron_schedule="@every 3s")
    shop.respond("cron", "complete_workflow_execution")

    for name in "reset", "import":
        start(shop, name)
        shop.respond(name, "start_timer", timer_id="long", start_to_fire_timeout={"seconds": 3_600})
    shop.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "reset"}, workflow_task_finish_event_id=4)

    (tmp_path / "history.json").write_text(shop.history_json("import"))
    importing = ("workflow", "import", tmp_path / "history.json", "-w", "import", "--terminate-running")
    done(mainstay(*importing, "-n", shop.namespace, "--address", shop.server.address))

    statuses = {"retry": "Failed", "cron": "Completed", "reset": "Terminated", "import": "Terminated"}
    notices = receiver.await_notices(*statuses)
    for name, status in statuses.items():
        assert (notices[name]["status"], notices[name]["nextRunId"]) == (status, current_run(shop, name)), name


def test_a_child_is_told_and_continue_as_new_is_not(shop: RuledClient, receiver: Receiver) -> None:
    shop.decide("again", "continue_as_new_workflow_execution")
    shop.decide("parent", "start_child_workflow_execution", workflow_id="child", workflow_type={"name": "Any"}, task_queue={"name": "child"})
    shop.respond("child", "complete_workflow_execution")

    receiver.await_notices("child")
    until(lambda: not shop.find(PENDING))
    assert list(receiver.notices()) == ["child"]


def test_a_deletion_waits_for_the_notice_and_a_second_one_does_not(shop: RuledClient, receiver: Receiver) -> None:
    receiver.status = 503
    shop.start("open")
    shop.close("closed")
    shop.close("twice")
    receiver.await_notices("twice", status=503)
    for name in "open", "closed", "twice", "twice":
        shop.delete(name)
    await_given_up_count(shop, 1)

    receiver.status = 204
    assert receiver.await_notices("open", "closed")["open"]["status"] == "Terminated"
    until(lambda: not any(map(shop.has, ("open", "closed", "twice"))))
    assert "twice" not in receiver.notices()


def test_the_deletion_of_a_namespace_tells_nothing(shop: RuledClient, receiver: Receiver) -> None:
    shop.start("open")
    with grpc.insecure_channel(shop.server.address) as channel:
        deleted = OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace=shop.namespace), timeout=60)

    with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
        until(RuledClient(shop.server, deleted.deleted_namespace).data, lambda _: False)
    assert receiver.attempts == []


def test_a_notice_is_given_up_in_time_and_its_run_goes_as_much_later(shop: RuledClient, receiver: Receiver) -> None:
    receiver.status = 404
    shop.set({**SHORT, "mainstay.onClose.giveUpAfter": "10s"})
    shop.close("lost")

    until(lambda: shop.find(GIVEN_UP))
    (notice,) = describe(shop, "lost").callbacks
    assert notice.attempt > 1 and "404" in notice.last_attempt_failure.cause.message
    assert shop.retention_s("lost") >= 20
    await_given_up_count(shop, 1)
    until(lambda: not shop.has("lost"))


def test_a_corrected_url_gets_the_backlog_and_an_emptied_one_ends_it(shop: RuledClient, receiver: Receiver) -> None:
    with Receiver() as wrong:
        wrong.status = 404
        shop.set({URL: wrong.url})
        shop.close("moved")
        wrong.await_notices("moved", status=404)
        shop.set({URL: receiver.url})
        receiver.await_notices("moved")

    receiver.status = 503
    shop.close("dropped")
    receiver.await_notices("dropped", status=503)
    shop.set({URL: ""})
    until(lambda: shop.find(GIVEN_UP), lambda found: found == ["dropped"])


def test_a_backlog_beyond_a_leaders_memory_arrives_whole(shop: RuledClient, receiver: Receiver) -> None:
    # All runs of one ID are in one shard, whose leader keeps 512 notices in memory.
    receiver.status = 503
    run_ids = {start(shop, "order", workflow_id_conflict_policy="WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING") for _ in range(700)}
    shop.terminate("order")

    # The circuit breaker and the backoff may each take a minute.
    receiver.status = 204
    until(lambda: not shop.find(PENDING), within_s=180)
    assert {notice["runId"] for status, notice in receiver.attempts if status == 204} == run_ids


async def test_a_handler_refuses_only_by_an_operation_error(shop: RuledClient) -> None:
    request_ids: dict[str, list[str]] = {"refused": [], "retried": []}

    @service_handler(name="Orders")
    class Orders:
        @sync_operation(name="ended")
        async def ended(self, context: StartOperationContext, request: OnCompleteRequest) -> OnCompleteResponse:
            name = json.loads(request.source_context.data)["workflowId"]
            request_ids[name].append(context.request_id)
            if name == "refused":
                raise nexusrpc.OperationError("not wanted", state=nexusrpc.OperationErrorState.FAILED)
            if len(request_ids[name]) == 1:
                raise nexusrpc.HandlerError("not yet", type=nexusrpc.HandlerErrorType.BAD_REQUEST)
            return OnCompleteResponse()

    handler = {"taskQueue": "notices", "service": "Orders", "operation": "ended", "url": ""}
    shop.set({f"mainstay.onClose.{key}": value for key, value in handler.items()})
    client = await Client.connect(shop.server.address, namespace=shop.namespace)
    async with Worker(client, task_queue="notices", nexus_service_handlers=[Orders()]):
        for name in request_ids:
            await asyncio.to_thread(shop.close, name)
        await eventually(lambda: len(request_ids["retried"]) > 1 and not shop.find(PENDING))

    assert shop.find(GIVEN_UP) == ["refused"]
    for name, attempts in ("refused", 1), ("retried", 2):
        assert request_ids[name] == [f"{current_run(shop, name)}-Terminated"] * attempts


def test_an_id_is_free_again_once_its_run_is_deleted(shop: RuledClient) -> None:
    shop.set({"mainstay.retention.type.Any": "10s", "mainstay.retention.Terminated": "1h"})
    request = {"request_id": "repeated", "workflow_id_reuse_policy": "WORKFLOW_ID_REUSE_POLICY_REJECT_DUPLICATE"}
    first = start(shop, "order", **request)
    shop.terminate("order")
    assert start(shop, "order", **request) == first

    until(lambda: not shop.has("order"))
    assert start(shop, "order", **request) != first


def test_keeping_shortens_nothing_and_is_no_legal_hold(shop: RuledClient, receiver: Receiver) -> None:
    shop.close("kept")
    until(lambda: not shop.find(PENDING))

    shop.keep("kept")
    assert shop.retention_s("kept") >= 36_500 * 86_400
    shop.keep("kept", "--for", "10s")
    assert shop.retention_s("kept") == 86_400

    shop.keep("kept", "--for", "90d")
    shop.delete("kept")
    until(lambda: not shop.has("kept"))


def test_an_import_of_a_namespace_needs_its_url_on_the_allowlist(shop: RuledClient, receiver: Receiver, tmp_path: Path) -> None:
    shop.start("open")
    done(mainstay("backup", "create", tmp_path / "copy", "--address", shop.server.address))
    done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "then"))
    importing = ("namespace", "import", tmp_path / "then", "-n", shop.namespace, "--address")

    with Server("--dynamic-config-value", "callback.allowedAddresses=[]") as closed:
        assert URL in refused(mainstay(*importing, closed.address))

    with Server(*ALLOWS_LOOPBACK) as other:
        done(mainstay(*importing, other.address))
        RuledClient(other, shop.namespace).terminate("open")
        receiver.await_notices("open")


def test_an_import_from_the_source_of_a_migration_obeys_the_rules(shop: RuledClient, receiver: Receiver, tmp_path: Path) -> None:
    shop.start("open")
    shop.set({"mainstay.onClose.movedTo": shop.namespace})
    done(mainstay("backup", "create", tmp_path / "copy", "--address", shop.server.address))
    done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "then"))

    with Server(*ALLOWS_LOOPBACK) as other:
        done(mainstay("namespace", "import", tmp_path / "then", "-n", shop.namespace, "--address", other.address))
        imported = RuledClient(other, shop.namespace)
        assert imported.data() == receiver.rules

        imported.terminate("open")
        receiver.await_notices("open")
