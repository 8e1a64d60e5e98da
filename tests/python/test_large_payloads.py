"""Raised limits on one node, and what is refused. `cluster/test_large_payloads.py` has every way of a payload, and clusters."""

import base64
import json
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from large_payloads import MIB, PATIENT, QUEUE, Echo, blob, digest, worker
from support import Server, free_port
from temporalio.api.command.v1 import Command
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.api.enums.v1 import CommandType, WorkflowExecutionStatus
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client

DYNAMIC = """\
limit.blobSize.error:
  - {value: 16777216, constraints: {namespace: large}}
  - {value: 1024, constraints: {namespace: small}}
limit.historySize.error:
  - {value: 10000, constraints: {namespace: short}}
system.transactionSizeLimit:
  - {value: 20000, constraints: {namespace: short}}
"""
Stub = api.WorkflowServiceStub
HTTP_PORT = free_port()
RUNNING, TERMINATED = WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_RUNNING, WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_TERMINATED


@pytest.fixture(scope="module")
def stub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stub]:
    """Without an SDK, which would refuse by itself what the namespace's description forbids."""
    scratch = tmp_path_factory.mktemp("limits")
    (scratch / "dynamic.yaml").write_text(DYNAMIC)
    flags = [word for name in ("large", "small", "short") for word in ("--namespace", name)]
    flags += ["--dynamic-config-file", str(scratch / "dynamic.yaml"), "--http-port", str(HTTP_PORT)]
    with Server(*flags, log=scratch / "log") as server, grpc.insecure_channel(server.address, [("grpc.max_receive_message_length", -1)]) as channel:
        yield api.WorkflowServiceStub(channel)


def payloads(size: int) -> Payloads:
    return Payloads(payloads=[Payload(data=bytes(size))])


def start(stub: Stub, namespace: str, name: str, size: int = 0) -> None:
    stub.StartWorkflowExecution(api.StartWorkflowExecutionRequest(
        namespace=namespace, workflow_id=name, workflow_type={"name": "t"}, task_queue={"name": name}, input=payloads(size),
        workflow_task_timeout={"seconds": 120}), timeout=60)


def poll(stub: Stub, namespace: str, name: str) -> bytes:
    return stub.PollWorkflowTaskQueue(api.PollWorkflowTaskQueueRequest(namespace=namespace, task_queue={"name": name}), timeout=60).task_token


def schedule_activity(name: str, size: int) -> Command:
    return Command(command_type=CommandType.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK, schedule_activity_task_command_attributes={
        "activity_id": name, "activity_type": {"name": "a"}, "task_queue": {"name": name}, "input": payloads(size),
        "start_to_close_timeout": {"seconds": 600}})


def refusal(call: Callable[..., object], *arguments: object) -> str:
    """Empty if the call succeeds."""
    try:
        call(*arguments)
    except grpc.RpcError as error:
        return error.details()
    return ""


def describe(stub: Stub, namespace: str, name: str) -> api.DescribeWorkflowExecutionResponse:
    return stub.DescribeWorkflowExecution(api.DescribeWorkflowExecutionRequest(namespace=namespace, execution={"workflow_id": name}), timeout=60)


def complete(stub: Stub, namespace: str, name: str, *commands: Command) -> tuple[str, int]:
    """The refusal of a new workflow's first completion, and what becomes of the workflow."""
    start(stub, namespace, name)
    request = api.RespondWorkflowTaskCompletedRequest(namespace=namespace, task_token=poll(stub, namespace, name), commands=commands)
    return refusal(stub.RespondWorkflowTaskCompleted, request, 60), describe(stub, namespace, name).workflow_execution_info.status


@pytest.mark.parametrize(("namespace", "size", "said", "status"), [
    ("small", 900, "", RUNNING),
    ("small", 2_000, "Input exceeds size limit", TERMINATED),
    ("default", 2_000, "", RUNNING),
    ("default", 3 * MIB, "Input exceeds size limit", TERMINATED),
    ("default", 5 * MIB, "vs. 4194304", RUNNING),
    ("large", 5 * MIB, "", RUNNING),
    ("large", 16 * MIB, "Input exceeds size limit", TERMINATED),
    ("large", 18 * MIB, "bytes, and the limit is 18874368", RUNNING),
    ("short", 5_000, "", RUNNING),
    ("short", 15_000, "", TERMINATED),
    ("short", 25_000, "exceeds limit of 20000 bytes", TERMINATED),
])
def test_commands_have_the_limits_of_their_namespace(stub: Stub, namespace: str, size: int, said: str, status: int) -> None:
    refused, found = complete(stub, namespace, f"command-{size}", schedule_activity("a", size))
    assert said in refused and bool(said) == bool(refused) and found == status, refused


@pytest.mark.parametrize(("namespace", "size", "said"), [
    ("default", 3 * MIB, "Blob data size exceeds limit."),
    ("default", 5 * MIB, "vs. 4194304)"),
    ("large", 16 * MIB, "Blob data size exceeds limit."),
    ("large", 18 * MIB, "vs. 18874368)"),
])
def test_a_start_beyond_the_limit_of_its_namespace_leaves_nothing(stub: Stub, namespace: str, size: int, said: str) -> None:
    assert refusal(start, stub, namespace, "refused", size).endswith(said)
    assert "not found" in refusal(describe, stub, namespace, "refused")


def test_a_memo_does_not_grow_with_payloads(stub: Stub) -> None:
    command = Command(command_type=CommandType.COMMAND_TYPE_CONTINUE_AS_NEW_WORKFLOW_EXECUTION,
                      continue_as_new_workflow_execution_command_attributes={"memo": {"fields": {"m": Payload(data=bytes(3 * MIB))}}})
    assert "Memo exceeds size limit" in complete(stub, "large", "memo", command)[0]


def test_a_large_signal_does_not_fail_the_running_task(stub: Stub) -> None:
    start(stub, "large", "busy")
    token = poll(stub, "large", "busy")
    stub.SignalWorkflowExecution(api.SignalWorkflowExecutionRequest(
        namespace="large", workflow_execution={"workflow_id": "busy"}, signal_name="s", input=payloads(5 * MIB)), timeout=60)
    assert refusal(stub.RespondWorkflowTaskCompleted, api.RespondWorkflowTaskCompletedRequest(namespace="large", task_token=token), 60) == ""


def test_a_description_leaves_out_the_large_heartbeats_that_do_not_fit(stub: Stub) -> None:
    sizes = [11 * MIB, 11 * MIB, 11 * MIB, 100]
    assert complete(stub, "large", "beating", *(schedule_activity(f"beat-{number}", 0) for number in range(4))) == ("", RUNNING)
    for number, size in enumerate(sizes):
        task = stub.PollActivityTaskQueue(api.PollActivityTaskQueueRequest(namespace="large", task_queue={"name": f"beat-{number}"}), timeout=60)
        stub.RecordActivityTaskHeartbeat(
            api.RecordActivityTaskHeartbeatRequest(namespace="large", task_token=task.task_token, details=payloads(size)), timeout=60)
    pending = describe(stub, "large", "beating").pending_activities
    assert [sum(len(payload.data) for payload in one.heartbeat_details.payloads) for one in pending] == [11 * MIB, 11 * MIB, 0, 100]


def test_the_http_api_takes_what_the_namespace_takes(stub: Stub) -> None:
    def status(namespace: str) -> int:
        payload = {"metadata": {"encoding": base64.b64encode(b"binary/plain").decode()}, "data": base64.b64encode(bytes(5 * MIB)).decode()}
        body = json.dumps({"workflowType": {"name": "t"}, "taskQueue": {"name": "http"}, "input": {"payloads": [payload]}})
        url = f"http://127.0.0.1:{HTTP_PORT}/api/v1/namespaces/{namespace}/workflows/http"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, body.encode(), {"Content-Type": "application/json"}), timeout=60) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            return error.code

    assert [status("large"), status("default")] == [200, 429]


async def test_what_was_accepted_is_handed_out_after_the_limit_is_lowered(tmp_path: Path) -> None:
    data = blob(0, 15 * MIB - 100)
    with Server("--dynamic-config-value", "limit.blobSize.error=15728640", data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        await client.start_workflow(Echo.run, data, id="waits", task_queue="nobody")
        async with worker(client):
            assert digest(await client.execute_workflow(Echo.run, data, id="w", task_queue=QUEUE, task_timeout=PATIENT)) == digest(data)
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        assert digest(await client.get_workflow_handle("w").result()) == digest(data)
        task = await client.workflow_service.poll_workflow_task_queue(api.PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": "nobody"}))
        assert digest(task.history.events[0].workflow_execution_started_event_attributes.input.payloads[0].data) == digest(data)
