"""Ordinary use does not exhaust a node's memory, files or CPU. These tests count bytes and CPU time, so a busy machine does not change them."""

import asyncio
import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from billing import create_endpoint
from large_payloads import RAISED
from plain_client import HOUR, PlainClient, is_refused, metric, payloads, size_mib
from support import Server, free_port, until
from support.long_suite import in_turn, rotating
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest, OperatorServiceStub
from temporalio.client import Client
from test_backups import mainstay, refused

OPERATIONS = ["--dynamic-config-value", "nexusoperation.enableStandalone=true"]


def server_in(scratch: Path, *flags: str) -> Server:
    return Server(*flags, data_dir=scratch / "data", log=scratch / "log")


@pytest.mark.parametrize(("size", "times"), rotating([(1_500_000, 720), (1, 525_600)]))
def test_backfill_is_paced_also_after_a_kill(tmp_path: Path, size: int, times: int) -> None:
    with server_in(tmp_path, "--namespace", "other") as server:
        client = PlainClient(server)
        client.create_schedule("filled", size, times)
        for _ in range(2):
            wanted = min(client.count("filled") + 30, times)
            until(lambda wanted=wanted: client.count("filled") >= wanted)
            for _ in range(16):
                PlainClient(server, "other").start()
            assert server.peak_memory_mib() < 600
            server.kill()
            server.start()
        client.call("DeleteSchedule", schedule_id="filled")


def test_large_payloads_are_not_read_with_small_workflows_and_an_idle_node_frees_them(tmp_path: Path) -> None:
    with server_in(tmp_path, "--namespace", "large", *RAISED) as server:
        small, large = PlainClient(server), PlainClient(server, "large")
        for number in range(30):
            small.start(f"w{number}")
            large.start(f"w{number}", 16_000_000 if number % 6 == 0 else 400_000)
        server.stop()
        server.start()
        before = server.read_mib()
        for number in range(30):
            small.call("DescribeWorkflowExecution", execution={"workflow_id": f"w{number}"})
        small.call("ListWorkflowExecutions", page_size=10)
        assert server.read_mib() - before < 4
        for number in range(30):
            large.delete(f"w{number}")
        until(lambda: size_mib(tmp_path / "data"), lambda size: size < 8, within_s=120, ignoring=FileNotFoundError)


@pytest.mark.parametrize("standalone", [False, True])
def test_heartbeat_does_not_write_the_input_again(tmp_path: Path, standalone: bool) -> None:
    with server_in(tmp_path) as server:
        client, given = PlainClient(server), payloads(1_000_000)
        client.schedule_activity("a", given, standalone=standalone)
        token = client.poll_activity("a").task_token
        server.stop()
        before = size_mib(tmp_path / "data" / "state")
        server.start()
        client.call("RecordActivityTaskHeartbeat", task_token=token, details=payloads(1))
        client.call("RespondActivityTaskFailed", task_token=token, failure={"message": "again", "application_failure_info": {}})
        assert client.poll_activity("a").input.payloads[0].data == given["payloads"][0]["data"]
    assert size_mib(tmp_path / "data" / "state") - before < 0.5


def start_operations(client: PlainClient, endpoint: str, count: int, size: int) -> None:
    for number in range(count):
        client.call("StartNexusOperationExecution", operation_id=f"{endpoint}-{number}", endpoint=endpoint, service="s", operation="o",
                    input=payloads(size)["payloads"][0], schedule_to_close_timeout=HOUR)


async def test_hung_endpoints_share_the_files_of_the_node_also_after_a_start(tmp_path: Path) -> None:
    server = server_in(tmp_path, "--http-port", str(free_port()), *OPERATIONS)
    server._command[:0] = ["prlimit", "--nofile=256"]
    with socket.create_server(("127.0.0.1", 0), backlog=1_024) as hung, socket.create_server(("127.0.0.1", 0)) as healthy, server:
        client, operator = PlainClient(server), await Client.connect(server.address)
        for name, listener in {"first": hung, "second": hung, "third": hung, "healthy": healthy}.items():
            await create_endpoint(operator, name, url=f"http://127.0.0.1:{listener.getsockname()[1]}")
        for name in ("first", "second", "third"):
            start_operations(client, name, 100, 1)
            assert server.open_files() < 100
        server.kill()
        server.start()
        start_operations(client, "healthy", 1, 1)
        healthy.settimeout(60)
        healthy.accept()[0].close()
        assert server.open_files() < 100


@in_turn(2, one_in=4)
async def test_calls_to_an_endpoint_without_workers_stay_within_their_memory_after_a_start(tmp_path: Path) -> None:
    with server_in(tmp_path, *OPERATIONS) as server:
        client = PlainClient(server)
        await create_endpoint(await Client.connect(server.address), "unserved", queue="q")
        start_operations(client, "unserved", 128, 2_000_000)
        server.stop()
        server.start()
        # The calls of a start would all be made within this time.
        await asyncio.sleep(3)
        assert len(client.call("PollNexusTaskQueue", task_queue={"name": "q"}).request.start_operation.payload.data) == 2_000_000
        assert server.peak_memory_mib() < 256


def test_large_requests_beyond_their_share_are_shed_before_they_are_read(tmp_path: Path) -> None:
    port = free_port()
    with server_in(tmp_path, "--memory-budget", "256MiB", "--metrics-port", str(port), "--namespace", "other", *RAISED) as server:
        client = PlainClient(server)
        client.schedule_activity("a", payloads(1))
        token = client.poll_activity("a").task_token
        with ThreadPoolExecutor() as pool:
            # No worker takes it, so it stays in memory.
            update = {"meta": {"update_id": "u"}, "input": {"name": "u", "args": payloads(12_000_000)}}
            pool.submit(client.call, "UpdateWorkflowExecution", workflow_execution={"workflow_id": "a"}, request=update)
            until(lambda: metric(port, "mainstay_memory_used_bytes", '"requests"') > 12_000_000)
            assert is_refused(lambda: client.start(size=8_000_000), "--memory-budget")
            client.start()
            PlainClient(server, "other").start(size=8_000_000)
            client.call("RespondActivityTaskCompleted", task_token=token, result=payloads(8_000_000))
            client.delete("a")
        until(lambda: metric(port, "mainstay_memory_used_bytes", 'part="re') == 0)
        client.start(size=8_000_000)


def test_memory_budget_that_is_too_small_is_refused() -> None:
    assert "--memory-budget must be at least 256" in refused(mainstay("server", "start-dev", "--memory-budget", "1MiB"))


def test_worker_threads_are_a_setting(tmp_path: Path) -> None:
    # More than the default is on any machine.
    threads = 200
    server = Server(log=tmp_path / "log")
    server.variables = (("MAINSTAY_WORKER_THREADS", str(threads)),)
    with server:
        assert len(list(Path(f"/proc/{server.process.pid}/task").iterdir())) > threads
        PlainClient(server).start()


@pytest.mark.parametrize("threads", ["1", "1025"])
def test_worker_threads_out_of_range_are_refused(threads: str) -> None:
    answer = mainstay("server", "start-dev", "--worker-threads", threads)
    assert answer.returncode == 2
    assert f"'--worker-threads <N>': {threads} is not in 2..=1024" in answer.stderr


def test_backlog_of_queues_without_labels_is_reported_as_other(tmp_path: Path) -> None:
    port = free_port()
    with Server("--metrics-port", str(port), log=tmp_path / "log") as server:
        client = PlainClient(server)
        for number in range(205):
            client.start(queue=f"q{number}")
        until(lambda: metric(port, "approximate_backlog_count", "__other__"), lambda count: count == 5, within_s=20)
        assert metric(port, "approximate_backlog_age_seconds", "__other__") > 0


def test_backlog_of_a_namespace_that_is_registered_again_is_reported(tmp_path: Path) -> None:
    port = free_port()
    with Server("--metrics-port", str(port), log=tmp_path / "log") as server, grpc.insecure_channel(server.address) as channel:
        client = PlainClient(server, "again")
        # Each has a random id, and the queues are reported in the order of those.
        for count in range(1, 7):
            client.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
            for _ in range(count):
                client.start()
            until(lambda: metric(port, "approximate_backlog_count", '"again"'), lambda got, count=count: got >= count, within_s=20)
            OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace="again"))


@pytest.mark.parametrize(("method", "order"), rotating([("CountWorkflowExecutions", ""), ("ListWorkflowExecutions", " ORDER BY HistoryLength")]))
def test_scan_ends_when_its_caller_has_gone(tmp_path: Path, method: str, order: str) -> None:
    query = " OR ".join(f"WorkflowId BETWEEN 'x{number}' AND 'y'" for number in range(2_400))
    with Server(log=tmp_path / "log") as server:
        client = PlainClient(server)
        client.create_schedule("counted", 1, 4_000)
        until(lambda: client.count("counted") == 4_000, within_s=180)

        def is_idle() -> bool:
            before = server.cpu_s()
            time.sleep(0.5)
            return server.cpu_s() - before < 0.025

        def cost_s(calls: int, timeout_s: float) -> float:
            until(is_idle)
            before = server.cpu_s()
            for _ in range(calls):
                with contextlib.suppress(grpc.RpcError):
                    client.call(method, timeout_s, query=query + order)
            until(is_idle)
            return (server.cpu_s() - before) / calls

        assert client.call("CountWorkflowExecutions", query=query).count == 0
        client.call(method, query=query + order)
        whole_s = cost_s(2, 60)
        assert cost_s(8, whole_s / 4) < 0.65 * whole_s
