"""Clients as they are on bad days: too many of them, silent ones, some that give up all at once; and settings meant for others.

Every test has a server of its own. Most speak HTTP/2 by hand, since no client library leaves a connection idle or cancels as these do.
"""

import contextlib
import http.client
import os
import signal
import socket
import struct
import threading
import time
import urllib.request
from pathlib import Path

import grpc
import pytest
from conftest import a_worker
from support import Server, free_port, succeeds, until
from temporalio import workflow
from temporalio.api.enums.v1 import TaskQueueKind
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import Client, WorkflowQueryFailedError
from temporalio.exceptions import ApplicationError

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY = 0, 1, 3, 4, 6, 7
END_STREAM, END_HEADERS, ACK = 1, 4, 1
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
SERVICE = b"/temporal.api.workflowservice.v1.WorkflowService/"

SOFT, HARD = 1_024, 4_096
"""Files that the server may open at its start, and as many as it may allow itself."""
RESERVE = 2_048
"""Those that it keeps for itself."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def text(value: bytes) -> bytes:
    assert len(value) < 127
    return bytes([len(value)]) + value


def head(method: bytes, timeout: bytes) -> bytes:
    """The headers of a gRPC call, without compression: POST, http, and the rest as literals."""
    return (b"\x83\x86\x04" + text(SERVICE + method) + b"\x01" + text(b"localhost") + b"\x0f\x10" + text(b"application/grpc")
            + b"\x00" + text(b"te") + text(b"trailers") + b"\x00" + text(b"grpc-timeout") + text(timeout))


def limited(server: Server, soft: int, hard: int) -> Server:
    """The same server with other limits of open files."""
    shell = f'ulimit -S -n {soft} && ulimit -H -n {hard} && exec "$@"'
    server._command = ["sh", "-c", shell, "sh", *server._command]
    return server


def is_open(connection: socket.socket) -> bool:
    """Whether the server greeted and did not hang up."""
    try:
        return connection.recv(9) != b""
    except ConnectionError:
        return False


def test_connections_beyond_the_limit_are_refused_and_harm_nobody(tmp_path: Path) -> None:
    log, metrics = tmp_path / "log", free_port()
    server = limited(Server("--metrics-port", str(metrics), data_dir=tmp_path / "data", log=log), SOFT, HARD)
    connections = []
    with server, grpc.insecure_channel(server.address) as channel:
        stub = WorkflowServiceStub(channel)
        stub.GetSystemInfo(api.GetSystemInfoRequest(), timeout=5)
        try:
            for number in range(HARD - RESERVE + 300):
                connection = socket.create_connection(("127.0.0.1", server.port), timeout=10)
                connections.append(connection)
                with contextlib.suppress(ConnectionError):
                    connection.sendall(PREFACE)
                if number % 100 == 0:
                    stub.ListNamespaces(api.ListNamespacesRequest(), timeout=5)
            held = sum(is_open(connection) for connection in connections)
            # The other ports have their share, whether it is used or not.
            assert SOFT < held < HARD - RESERVE, held
            time.sleep(3)
            stub.ListNamespaces(api.ListNamespacesRequest(), timeout=5)
            with urllib.request.urlopen(f"http://127.0.0.1:{metrics}/readyz", timeout=5) as answer:
                assert answer.status == 200
        finally:
            for connection in connections:
                connection.close()

        def call_on_a_new_connection() -> None:
            with grpc.insecure_channel(server.address, [("grpc.use_local_subchannel_pool", 1)]) as other:
                WorkflowServiceStub(other).GetSystemInfo(api.GetSystemInfoRequest(), timeout=5)

        until(call_on_a_new_connection, succeeds, within_s=5, ignoring=grpc.RpcError)
    assert "a connection is refused" in log.read_text()


@pytest.mark.parametrize("port_of", ["http", "metrics", "ui"])
def test_silent_connections_keep_nobody_out_of(port_of: str, tmp_path: Path) -> None:
    ports = {"http": free_port(), "metrics": free_port(), "ui": free_port()}
    flags = ["--http-port", str(ports["http"]), "--metrics-port", str(ports["metrics"]), "--ui-port", str(ports["ui"])]
    path = {"http": "/api/v1/system-info", "metrics": "/livez", "ui": "/"}[port_of]
    with Server(*flags, log=tmp_path / "log", headless=False):
        silent = [socket.create_connection(("127.0.0.1", ports[port_of]), timeout=10) for _ in range(1_100)]
        try:
            connection = http.client.HTTPConnection("127.0.0.1", ports[port_of], timeout=5)
            connection.request("GET", path)
            answer = connection.getresponse()
            answer.read()
            assert answer.status < 400
            connection.close()
        finally:
            for one in silent:
                one.close()


def test_ten_thousand_cancelled_calls_after_a_stall_cost_no_other_call(tmp_path: Path) -> None:
    with Server(log=tmp_path / "log") as server:
        connection = socket.create_connection(("127.0.0.1", server.port), timeout=20)
        queue = TaskQueue(name="idle", kind=TaskQueueKind.TASK_QUEUE_KIND_NORMAL)
        poll = api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue, identity="worker")
        body = poll.SerializeToString()
        other = frame(HEADERS, END_HEADERS, 1, head(b"PollWorkflowTaskQueue", b"5S"))
        other += frame(DATA, END_STREAM, 1, b"\0" + struct.pack(">I", len(body)) + body)
        connection.sendall(PREFACE + other)
        with grpc.insecure_channel(server.address) as channel:
            describe = api.DescribeTaskQueueRequest(namespace="default", task_queue=queue, task_queue_type="TASK_QUEUE_TYPE_WORKFLOW")
            until(lambda: WorkflowServiceStub(channel).DescribeTaskQueue(describe, timeout=20).pollers)
        begun = head(b"GetSystemInfo", b"9S")
        cancel = struct.pack(">I", 8)
        burst = b"".join(frame(HEADERS, END_HEADERS, stream, begun) + frame(RST_STREAM, 0, stream, cancel)
                         for stream in range(3, 3 + 2 * 10_000, 2))
        os.kill(server.process.pid, signal.SIGSTOP)
        sending = threading.Thread(target=connection.sendall, args=(burst,))
        try:
            sending.start()
            time.sleep(0.5)
        finally:
            os.kill(server.process.pid, signal.SIGCONT)
        received, ended = connection.makefile("rb"), False
        while not ended:
            header = received.read(9)
            assert len(header) == 9, "the connection was closed"
            length, (kind, flags, stream) = int.from_bytes(header[:3], "big"), struct.unpack(">BBI", header[3:])
            payload = received.read(length)
            assert kind != GOAWAY, payload
            assert (kind, stream) != (RST_STREAM, 1), payload
            ended = stream == 1 and kind == HEADERS and bool(flags & END_STREAM)
        sending.join()
        connection.close()


@workflow.defn(sandboxed=False)
class Talkative:
    """Its queries fail at length."""

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def explain(self, length: int) -> str:
        raise ApplicationError("why? " * (length // 5))


async def test_a_long_error_breaks_no_connection(tmp_path: Path) -> None:
    with Server(log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        async with a_worker(client, "talk", [Talkative]):
            handle = await client.start_workflow(Talkative.run, id="talkative", task_queue="talk")
            for length in [100, 7_000, 100_000]:
                with pytest.raises(WorkflowQueryFailedError) as caught:
                    await handle.query(Talkative.explain, length)
                message = str(caught.value)
                assert message.startswith("why? why? ") and len(message) <= 4_000
            await handle.terminate()


@pytest.mark.parametrize("name, value, warned", [
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "", False),
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://collector:4318", True),
    ("OTEL_TRACES_SAMPLER", "jaeger_remote", True),
])
def test_settings_for_all_containers_do_not_stop_the_start(name: str, value: str, warned: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Nothing listens there, and nothing is sent before a call is traced.
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{free_port()}")
    monkeypatch.setenv("OTEL_SDK_DISABLED", "false")
    monkeypatch.setenv(name, value)
    log = tmp_path / "log"
    with Server(log=log):
        pass
    assert ("WARN" in log.read_text()) == warned, log.read_text()


def test_connection_is_asked_to_end_at_the_configured_age() -> None:
    server = Server("--dynamic-config-value", 'frontend.keepAliveMaxConnectionAge="1s"')
    with server, socket.create_connection(("127.0.0.1", server.port), timeout=50) as connection, connection.makefile("rb") as received:
        began = time.monotonic()
        connection.sendall(PREFACE)
        while (header := received.read(9))[3] != GOAWAY:
            received.read(int.from_bytes(header[:3], "big"))
        assert time.monotonic() - began >= 0.9
