"""No workflow stops a server or a shard: not with a deep failure, and not with a bug in the engine. On one node and on three."""

import asyncio
import json
import re
import urllib.request
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
import raw_calls
from cluster.nodes import Nodes
from conftest import a_worker
from support import Server, binary, eventually, free_port
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError, WorkflowUpdateFailedError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode
from test_backups import done, mainstay, refused

FAILPOINT = "TEST_ENGINE_FAILPOINT"
DEPTH = 95
TWICE = RetryPolicy(initial_interval=timedelta(milliseconds=50), maximum_attempts=2)


def chained(depth: int) -> ApplicationError:
    last = ApplicationError("root")
    for _ in range(depth - 1):
        error = ApplicationError("link")
        error.__cause__, last = last, error
    return last


def causes(error: BaseException | None) -> list[str]:
    return [error.message, *causes(error.__cause__)] if error else []


@activity.defn
def fail_deeply() -> None:
    raise chained(DEPTH)


@workflow.defn(sandboxed=False)
class Deep:
    """Fails by itself, or by an activity below so many generations of children."""

    @workflow.run
    async def run(self, generations: int | None) -> None:
        if generations is None:
            raise chained(DEPTH)
        if generations:
            await workflow.execute_child_workflow(Deep.run, generations - 1)
        await workflow.execute_activity(fail_deeply, start_to_close_timeout=timedelta(seconds=20), retry_policy=TWICE)


@workflow.defn(sandboxed=False)
class Ticking:
    """Always has a timer, until it is told to end."""

    def __init__(self) -> None:
        self.has_ended = False

    @workflow.run
    async def run(self) -> str:
        while not self.has_ended:
            await workflow.sleep(0.5)
        return "ended"

    @workflow.signal
    def end(self) -> None:
        self.has_ended = True

    @workflow.update
    def fail(self) -> None:
        raise chained(DEPTH)


@workflow.defn(sandboxed=False)
class Ender:
    @workflow.run
    async def run(self, other: str) -> None:
        await workflow.get_external_workflow_handle(other).signal("end")


class Servers:
    """One node or three, with one shard, so that all workflows share it."""

    def __init__(self, count: int, scratch: Path) -> None:
        self.scratch = scratch
        if count > 1:
            self.nodes = Nodes(count, scratch).servers
        else:
            self.nodes = [Server(log=scratch / "node-1.log")]
            self.nodes[0]._command = [binary(), "server", "start", "--data-dir", str(scratch / "node-1"), "--listen", self.nodes[0].address]
        self.metrics, self.ui = [free_port() for _ in self.nodes], free_port()
        for node, port in zip(self.nodes, self.metrics, strict=True):
            node._command += ["--shards", "1", "--metrics-port", str(port)]
        self.nodes[0]._command += ["--ui-port", str(self.ui)]
        self.address = ("--address", self.nodes[0].address)

    async def restart(self) -> Client:
        self.kill()
        for node in self.nodes:
            node.spawn()
        for node in self.nodes:
            await asyncio.to_thread(node.await_ready, 60)
        return await Client.connect(self.nodes[0].address)

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def metric(self, name: str) -> float:
        return sum(float(re.search(rf"^{name} (\S+)$", get(port, "/metrics"), re.M)[1]) for port in self.metrics)

    async def is_set_aside(self) -> bool:
        return await asyncio.to_thread(self.metric, "mainstay_workflows_set_aside") == 1

    def quarantined(self) -> list[str]:
        status = json.loads(done(mainstay("cluster", "status", "-o", "json", *self.address)))
        return [group["fenced"] for node in status["nodes"] for group in node["groups"] if group["fenced"]]


def get(port: int, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=20) as page:
        return page.read().decode()


@pytest.fixture(params=[1, 3], ids=["one-node", "three-nodes"])
def servers(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Servers]:
    servers = Servers(request.param, tmp_path)
    yield servers
    servers.kill()


async def test_deep_failures_are_shortened_and_stay_readable(servers: Servers, task_queue: str) -> None:
    client = await servers.restart()
    async with a_worker(client, task_queue, [Deep, Ticking], [fail_deeply]):
        with pytest.raises(WorkflowFailureError) as failed:
            await client.execute_workflow(Deep.run, None, id="deep", task_queue=task_queue, retry_policy=TWICE)
        assert causes(failed.value.cause) == raw_calls.shortened(DEPTH)

        with pytest.raises(WorkflowFailureError) as failed:
            await client.execute_workflow(Deep.run, 3, id="family", task_queue=task_queue)
        told = causes(failed.value.cause)
        assert len(told) == 64 and told[-2:] == raw_calls.shortened(DEPTH + 4)[-2:], "three children and an activity are around it"

        ticking = await client.start_workflow(Ticking.run, id="ticking", task_queue=task_queue)
        with pytest.raises(WorkflowUpdateFailedError) as update:
            await ticking.execute_update(Ticking.fail)
        assert causes(update.value.cause) == raw_calls.shortened(DEPTH)

    # No SDK gets as far as sending so many.
    with grpc.insecure_channel(servers.nodes[-1].address, raw_calls.OPTIONS) as channel:
        raw_calls.fail_workflow(channel, raw_calls.take_task(channel, "deeper"), 5_000)
    client = await servers.restart()
    for name, depth in [("deep", DEPTH), ("deeper", 5_000)]:
        handle = client.get_workflow_handle(name)
        assert (await handle.describe()).status == WorkflowExecutionStatus.FAILED
        with pytest.raises(WorkflowFailureError) as failed:
            await handle.result()
        assert causes(failed.value.cause) == raw_calls.shortened(depth)
    assert not servers.quarantined() and servers.metric("mainstay_apply_failures_total") == 0


async def with_a_bug(servers: Servers, task_queue: str, monkeypatch: pytest.MonkeyPatch) -> Client:
    """Two workflows tick. Then a release comes whose engine panics for one of them, until that one is set aside."""
    if b"development, not for measuring" not in await asyncio.to_thread(Path(binary()).read_bytes):
        pytest.skip("a release build has no failpoint")
    client = await servers.restart()
    async with a_worker(client, task_queue, [Ticking], [], max_cached_workflows=0):
        for name in ("struck", "spared"):
            handle = await client.start_workflow(Ticking.run, id=name, task_queue=task_queue, task_timeout=timedelta(seconds=2))
        await eventually(lambda: has_ticked(handle))
    # Stopped in order, so that only new entries meet the bug.
    await asyncio.gather(*(asyncio.to_thread(node.stop) for node in servers.nodes))
    monkeypatch.setenv(FAILPOINT, "struck")
    client = await servers.restart()
    async with a_worker(client, task_queue, [Ticking], [], max_cached_workflows=0):
        await eventually(servers.is_set_aside)
    return client


async def has_ticked(handle: object) -> bool:
    return (await handle.describe()).history_length > 5


async def test_a_bug_in_the_engine_costs_one_workflow_until_it_is_resumed(
    servers: Servers, task_queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await with_a_bug(servers, task_queue, monkeypatch)
    struck = client.get_workflow_handle("struck")
    assert (await struck.describe()).status == WorkflowExecutionStatus.RUNNING and (await struck.fetch_history()).events
    with grpc.insecure_channel(servers.nodes[0].address) as channel, pytest.raises(grpc.RpcError) as internal:
        raw_calls.take_task(channel, "struck")
    assert internal.value.code() == grpc.StatusCode.INTERNAL and "discarded" in internal.value.details()

    checked = mainstay("cluster", "check", *servers.address)
    assert checked.returncode == 1 and re.search(r'workflow "struck" in namespace "default" .* set aside .*failpoint', checked.stdout + checked.stderr)
    assert "Workflows that are set aside: 1" in get(servers.ui, "/cluster")
    page = get(servers.ui, "/namespaces/default/workflows/struck")
    assert "The server has set this workflow aside" in page and "failpoint" in page
    assert "aside" not in get(servers.ui, "/namespaces/default/workflows/spared")
    assert servers.metric("mainstay_apply_failures_total") >= 3 and "ready" in get(servers.metrics[0], "/readyz")

    async with a_worker(client, task_queue, [Ticking, Ender], [], max_cached_workflows=0):
        waiting = await client.start_workflow(Ender.run, "struck", id="waiting", task_queue=task_queue)
        await client.execute_workflow(Ender.run, "spared", id="ender", task_queue=task_queue)
        assert await client.get_workflow_handle("spared").result() == "ended", "its timers, tasks and messages went on"
        assert (await waiting.describe()).status == WorkflowExecutionStatus.RUNNING
    assert "is not set aside" in refused(mainstay("workflow", "resume", "spared", *servers.address))

    monkeypatch.delenv(FAILPOINT)
    client = await servers.restart()
    await eventually(servers.is_set_aside)
    assert '"struck" in namespace "default" is resumed' in done(mainstay("workflow", "resume", "--all", *servers.address))
    async with a_worker(client, task_queue, [Ticking, Ender], []):
        assert await client.get_workflow_handle("struck").result() == "ended", "the signal has waited"
        await client.get_workflow_handle("waiting").result()
    assert not servers.quarantined() and not await servers.is_set_aside()
    assert "no workflow is set aside" in done(mainstay("workflow", "resume", "--all", *servers.address))


@pytest.mark.parametrize("how", ["terminate", "delete"])
async def test_a_workflow_that_is_set_aside_can_be_ended(servers: Servers, task_queue: str, monkeypatch: pytest.MonkeyPatch, how: str) -> None:
    client = await with_a_bug(servers, task_queue, monkeypatch)
    struck = client.get_workflow_handle("struck")
    if how == "terminate":
        await struck.terminate()
        assert (await struck.describe()).status == WorkflowExecutionStatus.TERMINATED
    request = DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=WorkflowExecution(workflow_id="struck"))
    await client.workflow_service.delete_workflow_execution(request)
    with pytest.raises(RPCError) as gone:
        await struck.describe()
    assert gone.value.status == RPCStatusCode.NOT_FOUND
    assert [run.id async for run in client.list_workflows()] == ["spared"]
    assert not servers.quarantined() and not await servers.is_set_aside()
    servers.kill()
    assert "nothing is wrong" in done(mainstay("data", "check", servers.scratch / "node-1"))


async def test_health_is_not_reported_while_a_shard_has_no_usable_replica(tmp_path: Path) -> None:
    servers = Servers(3, tmp_path)
    try:
        await servers.restart()
        with grpc.insecure_channel(servers.nodes[0].address) as channel:
            raw_calls.take_task(channel, "any")
        await asyncio.gather(*(asyncio.to_thread(node.stop) for node in servers.nodes))
        for number in (1, 2, 3):
            done(mainstay("data", "repair", tmp_path / f"node-{number}", "--rebuild-shard", "1", "--yes"))
        checked = mainstay("data", "check", tmp_path / "node-1")
        assert checked.returncode != 0 and "the replica of shard 1 is quarantined" in checked.stdout, checked.stdout

        def unready(port: int) -> str:
            with pytest.raises(urllib.error.HTTPError) as answer:
                get(port, "/readyz/shards")
            return answer.value.read().decode()

        async def all_know() -> bool:
            return all("shard 1: it has no usable replica" in unready(port) for port in servers.metrics)

        await servers.restart()
        await eventually(all_know)
        status = done(mainstay("cluster", "status", *servers.address))
        assert "serves" not in status and "shard 1 has no usable replica" in status, status
        checked = mainstay("cluster", "check", *servers.address)
        assert "no usable replica of shard 1" in checked.stdout + checked.stderr
    finally:
        servers.kill()
