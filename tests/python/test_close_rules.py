"""Close notices, retention by status and type, and keeping a run, on one server. Each test has a namespace of its own."""

import asyncio
import json
import socket
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from close_rules import ALLOWS_LOOPBACK, KNOWN_SECRET, SECRET, SHORT, URL, Receiver, RuledClient
from plain_client import metric
from support import Server, eventually, free_port, until
from support.long_suite import rotating
from support.pages import Page, shell
from temporalio.api.notificationservice.v1 import OnCompleteRequest
from temporalio.client import Client
from temporalio.worker import Worker
from test_backups import done, mainstay

STATUSES = "Completed, Failed, Canceled, Terminated, ContinuedAsNew, TimedOut"
METRICS_PORT = free_port()


@pytest.fixture(scope="module")
def ruled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    declared = ("--namespace", "declared", "--namespace-data", f"declared:{URL}=http://127.0.0.1:1/closed")
    with Server(*ALLOWS_LOOPBACK, *declared, "--metrics-port", str(METRICS_PORT), log=tmp_path_factory.mktemp("ruled") / "log") as server:
        yield server


@pytest.fixture
def shop(ruled: Server) -> RuledClient:
    return RuledClient(ruled, f"shop-{uuid.uuid4().hex[:8]}").register({})


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as receiver:
        yield receiver


def as_json(value: object) -> dict:
    return {"metadata": {"encoding": b"json/plain"}, "data": json.dumps(value).encode()}


async def test_manual_of_notices(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    port, hook_port = free_port(), free_port()
    instead = {"8000": str(hook_port), "start-dev": f"start-dev --headless --port {port}", "receiver.py": "receiver.py >told"}
    with Page("close-notices.md", instead=instead) as page, shell(tmp_path, TEMPORAL_ADDRESS=f"127.0.0.1:{port}") as user:
        user.start(page.take())
        user.repeat(page.take())
        (tmp_path / "receiver.py").write_text(page.listing("Send notices to a URL", "python"))
        user.start(page.take())
        user.run(page.take())
        until((tmp_path / "told").read_text, lambda told: told == "order-1 TimedOut\n", ignoring=FileNotFoundError)

        headers = {"webhook-id": "forged", "webhook-timestamp": "0", "webhook-signature": "v1,AAAA"}
        forged = urllib.request.Request(f"http://127.0.0.1:{hook_port}/closed", b"{}", headers)
        with pytest.raises(urllib.error.HTTPError, match="401"):
            await asyncio.to_thread(urllib.request.urlopen, forged, timeout=30)

        user.run(page.take())
        example: dict = {}
        exec(page.listing("Send notices to a worker", "python"), example)
        client = await Client.connect(f"127.0.0.1:{port}")
        async with Worker(client, task_queue="notices", nexus_service_handlers=[example["NotificationService"]()]):
            await asyncio.to_thread(user.run, "temporal workflow start --type Order --task-queue orders -w order-2 --run-timeout 1s")
            printed: list[str] = []
            await eventually(lambda: printed.append(capsys.readouterr().out) or "order-2 TimedOut workflow timed out" in "".join(printed))
            await eventually(lambda: client.count_workflows("MainstayNotice = 'Pending'"), lambda counted: counted.count == 0)
        assert "Total: 0" in user.run(page.take())


def test_manual_of_retention(tmp_path: Path, ruled: Server) -> None:
    default = RuledClient(ruled)
    with Page("retention.md") as page, shell(tmp_path, TEMPORAL_ADDRESS=ruled.address) as user:
        user.run(page.take())
        default.decide("done", "complete_workflow_execution")
        default.decide("failed", "fail_workflow_execution", failure={"message": "no"})
        assert (default.retention_s("done"), default.retention_s("failed")) == (3_600, 90 * 86_400)

        assert "is kept until" in user.run(page.take())
        user.follow(page.take())
    until(lambda: not default.has("ping-1"))


def test_a_notice_has_the_outcome_and_only_named_statuses_get_one(shop: RuledClient, receiver: Receiver) -> None:
    shop.set({**receiver.rules, "mainstay.onClose.statuses": "Completed,Failed,Canceled,ContinuedAsNew"})
    shop.close("terminated")
    shop.decide("done", "complete_workflow_execution", result={"payloads": [as_json({"total": 5})]})
    shop.decide("failed", "fail_workflow_execution", failure={"message": "no stock"})
    shop.decide("canceled", "cancel_workflow_execution")
    shop.decide("again", "continue_as_new_workflow_execution")

    notices = receiver.await_notices("done", "failed", "canceled", "again")
    until(lambda: shop.find("MainstayNotice = 'Pending'"), lambda pending: not pending)
    assert "terminated" not in receiver.notices()
    assert notices["done"]["result"] == {"total": 5} and notices["done"]["namespace"] == shop.namespace
    assert (notices["failed"]["status"], notices["failed"]["failure"]["message"]) == ("Failed", "no stock")
    assert notices["canceled"]["status"] == "Canceled" and "canceledFailureInfo" in notices["canceled"]["failure"]
    successor = shop.call("DescribeWorkflowExecution", execution={"workflow_id": "again"}).workflow_execution_info.execution
    assert notices["again"]["nextRunId"] == successor.run_id != notices["again"]["runId"]


def test_a_run_waits_for_its_notice_and_a_new_secret_signs_the_backlog(shop: RuledClient, receiver: Receiver) -> None:
    shop.set({URL: receiver.url, **SHORT})
    made = shop.data()[SECRET]
    shop.close("waits")
    refused = receiver.await_notices("waits", status=401)["waits"]

    # A run without a notice shows when the retention has ended.
    shop.set({"mainstay.onClose.statuses": "Failed"})
    shop.close("witness")
    until(lambda: not shop.has("witness"))
    assert shop.find("MainstayNotice = 'Pending'") == ["waits"] and "waits for its notice" in shop.keep("waits", "--show")
    until(lambda: metric(METRICS_PORT, "mainstay_close_notices", f'namespace="{shop.namespace}"'), lambda count: count == 1)

    shop.set({SECRET: f"{KNOWN_SECRET},{made}"})
    assert receiver.await_notices("waits")["waits"] == refused
    until(lambda: not shop.has("waits"))


@pytest.mark.parametrize("fault", rotating(["dead", "hanging"]))
def test_workflows_do_not_wait_for_a_target_that_never_responds(shop: RuledClient, receiver: Receiver, fault: str) -> None:
    """Notices are retried for a day, so whatever waited for one would never end here."""
    with socket.socket() as target:
        target.bind(("127.0.0.1", 0))
        if fault == "hanging":
            target.listen(200)
        shop.set({URL: f"http://127.0.0.1:{target.getsockname()[1]}/closed"})

        # These are more than a node sends to one destination at a time, and each has the ID of the one before.
        for _ in range(140):
            shop.decide("order", "complete_workflow_execution")

        neighbour = RuledClient(shop.server, f"{shop.namespace}-neighbour").register(receiver.rules)
        neighbour.close("told")
        receiver.await_notices("told")

        query = "ExecutionStatus = 'Completed' AND MainstayNotice = 'Pending'"
        until(lambda: shop.call("CountWorkflowExecutions", query=query).count, lambda count: count == 140)
        # Another test may get this port.
        shop.set({URL: ""})


def test_a_refused_notice_is_listed_and_counted(shop: RuledClient, receiver: Receiver) -> None:
    receiver.status = 410
    shop.set({**receiver.rules, **SHORT})
    shop.close("refused")

    until(lambda: shop.find("MainstayNotice = 'GivenUp'"), lambda found: found == ["refused"])
    (notice,) = shop.call("DescribeWorkflowExecution", execution={"workflow_id": "refused"}).callbacks
    assert notice.callback.nexus.url == "mainstay://close-notice" and "410" in notice.last_attempt_failure.message
    assert shop.retention_s("refused") >= 86_400
    until(lambda: metric(METRICS_PORT, "mainstay_close_notices_given_up_total", shop.namespace), lambda count: count == 1)


def test_a_changed_rule_leaves_closed_runs_alone(shop: RuledClient) -> None:
    shop.set({"mainstay.retention.Terminated": "2h", "mainstay.retention.Terminated.type.Audit": "400d"})
    shop.close("before")
    shop.close("audit", kind="Audit")
    shop.set({"mainstay.retention.Terminated": ""})
    shop.close("after")

    assert [shop.retention_s(name) for name in ("before", "audit", "after")] == [7_200, 400 * 86_400, 86_400]


@pytest.mark.parametrize(("data", "said"), [
    ({"mainstay.onClose.statuses": "Failed,Cancelled"}, STATUSES),
    ({"mainstay.retention.completed": "1h"}, STATUSES),
    ({"mainstay.retention.Failed": "5s"}, "from 10s to 36500d"),
    ({"mainstay.onClose.uri": "http://127.0.0.1:1"}, "url, secret, taskQueue"),
    ({"mainstay.onclose.url": "http://127.0.0.1:1"}, "begin with mainstay.onClose."),
    ({URL: "http://localhost:1/hush"}, "does not match any configured callback address"),
    ({URL: "http://localhost:1/hush"}, "callback.allowedAddresses"),
    ({URL: "http://127.0.0.1:1", "mainstay.onClose.taskQueue": "notices"}, "both are set"),
    ({SECRET: "hush"}, "whsec_"),
])
def test_a_wrong_rule_is_refused_with_what_is_right(shop: RuledClient, data: dict[str, str], said: str) -> None:
    for change in shop.set, RuledClient(shop.server, "never-registered").register:
        with pytest.raises(grpc.RpcError) as refusal:
            change(data)
        assert refusal.value.code() == grpc.StatusCode.INVALID_ARGUMENT
        assert said in refusal.value.details() and "hush" not in refusal.value.details()
    assert shop.data() == {}


def test_a_declared_target_gets_a_secret_and_a_declared_secret_is_not_shown(ruled: Server) -> None:
    assert RuledClient(ruled, "declared").data()[SECRET].startswith("whsec_")
    assert KNOWN_SECRET not in done(mainstay("config", "show", "--namespace-data", f"{SECRET}={KNOWN_SECRET}"))


def test_a_completion_callback_goes_to_a_handler(shop: RuledClient) -> None:
    handler = {"task_queue_name": "handlers", "service": "Orders", "operation": "ended", "source_context": as_json("mine")}
    shop.call("StartWorkflowExecution", workflow_id="order", workflow_type={"name": "Any"}, task_queue={"name": "none"},
              completion_callbacks=[{"nexus_handler": handler}])
    shop.terminate("order")

    task = shop.call("PollNexusTaskQueue", task_queue={"name": "handlers"})
    start = task.request.start_operation
    given = OnCompleteRequest.FromString(start.payload.data)
    assert (start.service, start.operation, given.source_context.data) == ("Orders", "ended", b'"mine"')
    assert given.failure.HasField("terminated_failure_info")

    shop.call("RespondNexusTaskCompleted", task_token=task.task_token, response={"start_operation": {"sync_success": {}}})
    until(lambda: str(shop.call("DescribeWorkflowExecution", execution={"workflow_id": "order"}).callbacks), lambda shown: "SUCCEEDED" in shown)


def test_a_reset_point_lasts_as_long_as_a_rule_keeps_its_run(shop: RuledClient) -> None:
    shop.set({"mainstay.retention.ContinuedAsNew": "90d"})
    shop.start("again", queue="again")
    token = shop.call("PollWorkflowTaskQueue", task_queue={"name": "again"}).task_token
    order = {"command_type": "COMMAND_TYPE_CONTINUE_AS_NEW_WORKFLOW_EXECUTION", "continue_as_new_workflow_execution_command_attributes": {}}
    shop.call("RespondWorkflowTaskCompleted", task_token=token, commands=[order], binary_checksum="first")

    successor = shop.call("DescribeWorkflowExecution", execution={"workflow_id": "again"}).workflow_execution_info
    (point,) = successor.auto_reset_points.points
    assert point.expire_time.seconds - successor.start_time.seconds == 90 * 86_400
