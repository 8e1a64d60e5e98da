"""Callers that are slow to send or to read hold no more than their share of a node's memory."""

import contextlib
import os
import socket
import struct
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
import pytest
from billing import create_endpoint
from google.protobuf.message import Message
from plain_client import PlainClient, api, is_refused, metric, payloads
from support import Server, free_port, until
from temporalio.client import Client
from test_connections import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, frame, head, text
from test_resource_bounds import OPERATIONS, server_in, start_operations

SIZE, CALLS = 2_000_000, 24
SHARE = 16 << 20
"""Of one namespace, at the smallest budget."""
UPDATES_SHARE = 22 << 20


@pytest.fixture
def ports() -> dict[str, int]:
    return {"metrics": free_port(), "http": free_port()}


@pytest.fixture
def small(tmp_path: Path, ports: dict[str, int]) -> Iterator[Server]:
    flags = [f"--{name}-port={port}" for name, port in ports.items()]
    with server_in(tmp_path, "--memory-budget", "256MiB", "--namespace", "other", *flags, *OPERATIONS) as server:
        yield server


def await_share(ports: dict[str, int], part: str) -> None:
    until(lambda: metric(ports["metrics"], "mainstay_memory_used_bytes", f'"{part}"'), lambda used: SHARE - SIZE < used <= SHARE + 2 * SIZE)


def stalled_calls(server: Server, method: str, request: Message | None) -> socket.socket:
    """Their responses are not read. Without a request, a large one is announced and not sent."""
    connection = socket.create_connection(("127.0.0.1", server.port))
    headers = head(method.encode(), b"300S") + b"\x00" + text(b"temporal-namespace") + text(b"default")
    body = struct.pack(">BI", 0, request.ByteSize()) + request.SerializeToString() if request else struct.pack(">BI", 0, SIZE)
    calls = (frame(HEADERS, END_HEADERS, stream, headers) + frame(DATA, END_STREAM if request else 0, stream, body) for stream in range(1, 2 * CALLS, 2))
    connection.sendall(PREFACE + b"".join(calls))
    return connection


def test_large_reads_beyond_their_share_are_shed(small: Server, ports: dict[str, int]) -> None:
    client, other = PlainClient(small), PlainClient(small, "other")
    for owner, name, size in [(client, "large", SIZE), (client, "small", 1), (other, "large", SIZE)]:
        owner.start(name, size)
    with stalled_calls(small, "GetWorkflowExecutionHistory", api.GetWorkflowExecutionHistoryRequest(namespace="default", execution={"workflow_id": "large"})):
        await_share(ports, "responses")
        assert is_refused(lambda: client.history("large"), "large responses")
        assert client.history("small") and other.history("large")
    until(lambda: not is_refused(lambda: client.history("large"), "large responses"))


def abandon_update(client: PlainClient, name: str) -> None:
    """Of a new workflow without a worker. The call ends once the server has the update."""
    client.start(name, queue=name)
    update = {"meta": {"update_id": "u"}, "input": {"name": "u", "args": payloads(SIZE)}}
    call = client.stub.UpdateWorkflowExecution.future(api.UpdateWorkflowExecutionRequest(
        namespace=client.namespace, workflow_execution={"workflow_id": name}, request=update,
        wait_policy={"lifecycle_stage": "UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_ACCEPTED"}), timeout=60)

    def is_admitted() -> bool:
        assert not call.done(), call.exception()
        with contextlib.suppress(grpc.RpcError):
            return bool(client.call("PollWorkflowExecutionUpdate", update_ref={"workflow_execution": {"workflow_id": name}, "update_id": "u"}))
        return False

    until(is_admitted)
    assert call.cancel()


def test_updates_whose_callers_have_gone_make_room(small: Server, ports: dict[str, int]) -> None:
    client, names = PlainClient(small), [str(number) for number in range(CALLS)]
    for name in names:
        abandon_update(client, name)
    kept = [name for name in names if client.call("PollWorkflowTaskQueue", task_queue={"name": name}).messages]
    assert names[-1] in kept and len(kept) * SIZE <= UPDATES_SHARE
    assert metric(ports["metrics"], "mainstay_memory_used_bytes", '"updates"') >= len(kept) * SIZE


@pytest.mark.parametrize("kind", ["Activity", "Workflow"])
def test_large_tasks_wait_in_their_queue_until_there_is_memory(small: Server, ports: dict[str, int], kind: str) -> None:
    client, method, queue = PlainClient(small), f"Poll{kind}TaskQueue", {"name": "q"}
    for number in range(CALLS + 1):
        if kind == "Workflow":
            client.start(size=SIZE, queue="q")
        else:
            client.call("StartActivityExecution", activity_id=str(number), activity_type={"name": "Any"}, task_queue=queue, input=payloads(SIZE),
                        start_to_close_timeout={"seconds": 3_600})
    with stalled_calls(small, method, getattr(api, f"{method}Request")(namespace="default", task_queue=queue)):
        await_share(ports, "responses")
        assert not client.call(method, 5, task_queue=queue).task_token
        unread = int(metric(ports["metrics"], "mainstay_memory_used_bytes", '"responses"')) // SIZE
    assert unread <= CALLS // 2
    assert all(client.call(method, task_queue=queue).task_token for _ in range(CALLS + 1 - unread)), "a poll of the closed connection took a task"


def test_results_beyond_their_share_are_shed_and_can_be_sent_again(small: Server, ports: dict[str, int]) -> None:
    client = PlainClient(small)
    client.schedule_activity("a", payloads(1))
    result = {"task_token": client.poll_activity("a").task_token, "result": payloads(SIZE)}
    with stalled_calls(small, "RespondActivityTaskCompleted", None):
        await_share(ports, "results")
        assert is_refused(lambda: client.call("RespondActivityTaskCompleted", **result), "large results")
        client.start(size=SIZE)
    until(lambda: not is_refused(lambda: client.call("RespondActivityTaskCompleted", **result), "large results"))


def test_shed_result_holds_back_the_activities_of_its_namespace(small: Server, ports: dict[str, int]) -> None:
    client, other = PlainClient(small), PlainClient(small, "other")
    for owner, name in [(client, "a"), (client, "next"), (other, "next")]:
        owner.schedule_activity(name, payloads(1))
    result = {"task_token": client.poll_activity("a").task_token, "result": payloads(SIZE)}
    with stalled_calls(small, "RespondActivityTaskCompleted", None):
        await_share(ports, "results")
        sent = time.monotonic()
        assert is_refused(lambda: client.call("RespondActivityTaskCompleted", **result), "large results")
        assert other.poll_activity("next").task_token and client.poll_activity("next").task_token
        assert time.monotonic() - sent > 1.2, "the first pause of an SDK"


def test_compressed_results_wait_for_their_share(small: Server, ports: dict[str, int]) -> None:
    client = PlainClient(small)
    client.schedule_activity("a", payloads(1))
    result = api.RespondActivityTaskCompletedRequest(
        namespace="default", task_token=client.poll_activity("a").task_token, result={"payloads": [{"data": os.urandom(SIZE // 2).hex().encode()}]})
    with stalled_calls(small, "RespondActivityTaskCompleted", None):
        await_share(ports, "results")
        call = client.stub.RespondActivityTaskCompleted.future(result, 120, [("temporal-namespace", "default")], compression=grpc.Compression.Gzip)
        until(lambda: call.done() or metric(ports["metrics"], "mainstay_memory_used_bytes", '"requests"') > SIZE // 2)
        assert not call.done(), call.exception()
    call.result()
    assert any(event.HasField("activity_task_completed_event_attributes") for event in client.history("a"))


@pytest.mark.usefixtures("small")
def test_http_bodies_beyond_their_share_are_shed(ports: dict[str, int]) -> None:
    path = "/api/v1/namespaces/default/workflows/w"
    begun = f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {SIZE}\r\n\r\n" + " " * 100_000
    with contextlib.ExitStack() as stack:
        for _ in range(CALLS):
            stack.enter_context(socket.create_connection(("127.0.0.1", ports["http"]))).sendall(begun.encode())
        await_share(ports, "requests")
        with pytest.raises(urllib.error.HTTPError, match="429"):
            urllib.request.urlopen(f"http://127.0.0.1:{ports['http']}{path}", b" " * SIZE, timeout=60)


def test_ordered_list_of_large_memos_holds_one_page(small: Server) -> None:
    client, names = PlainClient(small), [f"w{number:03}" for number in range(100)]
    for name in names:
        client.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": "Any"}, task_queue={"name": "q"},
                    memo={"fields": {"m": payloads(1_400_000)["payloads"][0]}})
    small.stop()
    small.start()
    before, listed, token = small.peak_memory_mib(), [], b""
    for _ in range(3):
        page = client.call("ListWorkflowExecutions", query="ORDER BY HistoryLength, WorkflowId", next_page_token=token)
        listed, token = listed + [it.execution.workflow_id for it in page.executions], page.next_page_token
    assert listed == names[:6]
    assert small.peak_memory_mib() - before < 130


async def test_results_of_an_external_endpoint_wait_unread_beyond_their_share(small: Server, ports: dict[str, int]) -> None:
    goes_on = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            with contextlib.suppress(OSError):
                self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: {SIZE}\r\n\r\n".encode() + bytes(SIZE - 1))
                goes_on.wait(120)
                self.wfile.write(bytes(1))

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as endpoint, contextlib.ExitStack() as stack:
        threading.Thread(target=endpoint.serve_forever).start()
        stack.callback(endpoint.shutdown)
        stack.callback(goes_on.set)
        client = PlainClient(small)
        await create_endpoint(await Client.connect(small.address), "slow", url=f"http://127.0.0.1:{endpoint.server_port}")
        start_operations(client, "slow", CALLS, 1)
        await_share(ports, "results")
        goes_on.set()
        until(lambda: client.call("CountNexusOperationExecutions", query="ExecutionStatus = 'Completed'").count == CALLS, within_s=120)


def test_tasks_that_fault_injection_remembers_hold_no_share(tmp_path: Path, ports: dict[str, int]) -> None:
    with server_in(tmp_path, "--chaos", "1", f"--metrics-port={ports['metrics']}") as server:
        client = PlainClient(server)
        until(lambda: client.start(size=SIZE, queue="q") is None, ignoring=grpc.RpcError)
        until(lambda: client.call("PollWorkflowTaskQueue", task_queue={"name": "q"}).task_token, ignoring=grpc.RpcError)
        until(lambda: metric(ports["metrics"], "mainstay_memory_used_bytes", '"responses"'), lambda used: used == 0)
