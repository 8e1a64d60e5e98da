"""One node fails by halves: the others go on serving, health checks tell the truth, all recovers, and nothing acknowledged is lost.

    MAINSTAY_CLUSTER_LONG=1    every fault, for 20 seconds each; else a lost link and a closed port, briefly

With `-s`, pytest prints the longest interruption of each fault.
"""

import asyncio
import shutil
import time
from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

from conftest import a_worker
from support import eventually
from support.long_suite import long
from temporalio import workflow
from temporalio.api.enums.v1 import EventType
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import WorkflowExecutionStatus, WorkflowUpdateStage
from test_planned_restart import Gate

from ..test_wrong_clock import shifted, spawn_with  # noqa: F401
from .disk import Disk
from .length import FAULT_S
from .load import under_load
from .network import address
from .nodes import ALL, GROUPS, REPORTED_WITHIN_S, NamespacedNodes
from .waiters import waiting

HEALTHY, BROKEN = (0, 1), 2
WAITERS = 50_000
"""More than the 4,096 calls that a connection between nodes has for everything but long polls."""
LONG_POLL_S = 20.0
"""After so long a server answers a waiting caller, who then asks again."""
SDK_RETRIES_S = 10.0
"""The Python SDK retries a call for so long, counted from its first attempt."""
DAY_S = 86_400
WORKFLOWS = 24
"""So many that every shard has some."""


@workflow.defn(sandboxed=False)
class Sleeper:
    @workflow.run
    async def run(self) -> None:
        await workflow.sleep(timedelta(minutes=20))


async def await_only_broken_is_not_ready(nodes: NamespacedNodes) -> None:
    for number in ALL:
        await nodes.await_readyz(number, 503 if number == BROKEN else 200)


async def print_cpu(nodes: NamespacedNodes, state: str) -> None:
    """Over the length of one long poll, so that each waiting caller asks again once."""
    began, before = time.monotonic(), [server.cpu_s() for server in nodes.servers]
    await asyncio.sleep(LONG_POLL_S)
    shares = [round((server.cpu_s() - used) / (time.monotonic() - began), 3) for server, used in zip(nodes.servers, before, strict=True)]
    memory = [round(sum(await asyncio.to_thread(nodes.metric, number, "process_resident_memory_bytes")) / 2**20) for number in ALL]
    print(f"\n{state}: CPU seconds per second of each node {shares}, resident MiB {memory}", flush=True)


async def test_a_lost_link_and_a_port_closed_inbound(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async with under_load(nodes, tmp_path) as load:
        with nodes.network.lost_link(0, 2):
            await load.assert_served("lost link", ALL, FAULT_S)
            for number in ALL:
                await nodes.await_readyz(number, 200)
            await nodes.await_problem("node node-1: it reaches node node-3 only through node node-2", asked=1)
        await nodes.await_recovery()
        with nodes.network.closed_inbound(BROKEN):
            await load.assert_served("port closed inbound", HEALTHY, FAULT_S)
            await await_only_broken_is_not_ready(nodes)
            await nodes.await_problem("node node-3 does not answer .* check the network", asked=0)
            await nodes.await_problem("node node-3: no other node reaches its peer address.* firewall", asked=BROKEN)


@long
async def test_a_port_closed_outbound(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async with under_load(nodes, tmp_path) as load:
        with nodes.network.closed_outbound(BROKEN):
            await load.assert_served("port closed outbound", HEALTHY, FAULT_S)
            await await_only_broken_is_not_ready(nodes)
            await nodes.await_problem("node node-3.*(firewall|network)", asked=0)


@long
async def test_a_distant_node(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async with under_load(nodes, tmp_path) as load:
        with nodes.network.delayed(BROKEN, each_way_s=0.3):
            await asyncio.gather(load.assert_served("300 ms each way", HEALTHY, FAULT_S),
                                 load.assert_served("300 ms each way, at the distant node", [BROKEN], FAULT_S))
            for number in ALL:
                await nodes.await_readyz(number, 200)
            await nodes.await_problem("node node-3: its round trip to the other nodes is too long", asked=0)
            await eventually(nodes.replicas,
                             lambda serving: [len(serving), sum(it["leads"] for groups in serving for it in groups)] == [2, GROUPS],
                             what="the distant node counts as down, and the others lead every group", within_s=REPORTED_WITHIN_S)


@long
async def test_flapping_connections(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async with under_load(nodes, tmp_path) as load:
        with nodes.network.flapping(BROKEN, every_s=0.1):
            await load.assert_served("connections reset ten times a second", HEALTHY, FAULT_S)
            await nodes.await_problem("node node-3: its connections with the other nodes are reset again and again", asked=BROKEN)
            await eventually(nodes.replicas,
                             lambda serving: [len(serving), sum(it["leads"] for groups in serving for it in groups)] == [2, GROUPS],
                             what="the flapping node counts as down, and the others lead every group", within_s=REPORTED_WITHIN_S)


@long
async def test_a_hung_disk(tmp_path: Path) -> None:
    nodes = NamespacedNodes(tmp_path)
    with Disk(tmp_path / "disk").mounted() as disk:
        (disk.place / "data").mkdir()
        nodes.directory("node-3").symlink_to(disk.place / "data")
        with nodes.running():
            async with under_load(nodes, tmp_path) as load:
                with disk.frozen():
                    await load.assert_served("hung disk", HEALTHY, FAULT_S)
                    await await_only_broken_is_not_ready(nodes)
                    await nodes.await_problem("node node-3: its disk hangs", asked=0)


@long
async def test_a_start_from_an_old_copy(nodes: NamespacedNodes, tmp_path: Path) -> None:
    server, directory, copy = nodes.servers[BROKEN], nodes.directory("node-3"), tmp_path / "copy"
    async with under_load(nodes, tmp_path) as load:
        server.kill()
        await asyncio.to_thread(shutil.copytree, directory, copy, ignore=shutil.ignore_patterns("*.sock"))
        await asyncio.to_thread(server.start)
        await nodes.await_whole()
        await load.assert_served("after the copy", ALL, 5.0)
        server.kill()
        nodes.lose_disk(BROKEN)
        copy.rename(directory)
        server.spawn()
        await load.assert_served("old copy", HEALTHY, FAULT_S)
        await nodes.await_problem(f"{address(BROKEN)}.* had lost entries that it acknowledged.* old copy", asked=0)
        await nodes.await_whole()
        # With another node gone, nothing commits unless the old copy has caught up.
        nodes.servers[1].kill()
        await load.assert_served("the old copy in a majority of two", (0, BROKEN), 5.0)
        await asyncio.to_thread(nodes.servers[1].start)


@long
async def test_the_disks_of_all_founders_are_replaced(nodes: NamespacedNodes, tmp_path: Path) -> None:
    cluster = nodes.status()["cluster_id"]
    async with under_load(nodes, tmp_path) as load:
        for number, server in enumerate(nodes.servers):
            server.kill()
            nodes.lose_disk(number)
            server.spawn()
            await load.assert_served(f"new disk in node-{number + 1}", set(ALL) - {number}, FAULT_S / 2)
            await nodes.await_whole()
    assert [nodes.status(number)["cluster_id"] for number in ALL] == [cluster] * len(ALL)


@long
async def test_a_restart_with_the_clock_a_day_ahead(nodes: NamespacedNodes, tmp_path: Path, shifted: dict[str, str]) -> None:  # noqa: F811
    server = nodes.servers[BROKEN]
    async with under_load(nodes, tmp_path) as load, a_worker(load.clients[0], "sleepers", [Sleeper], []):
        client = load.clients[0]
        namespace = await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace="default"))
        assert namespace.config.workflow_execution_retention_ttl.seconds <= DAY_S, "a day would not make any history due"
        handles = [await client.start_workflow(Sleeper.run, id=f"sleeper-{number}", task_queue="sleepers", run_timeout=timedelta(minutes=40))
                   for number in range(2 * WORKFLOWS)]
        closed, sleeping = handles[:WORKFLOWS], handles[WORKFLOWS:]
        for handle in closed:
            await handle.terminate()

        async def assert_untouched() -> None:
            for handle in closed:
                assert (await handle.describe()).status == WorkflowExecutionStatus.TERMINATED
            for handle in sleeping:
                assert (await handle.fetch_history()).events[-1].event_type == EventType.EVENT_TYPE_TIMER_STARTED

        await load.assert_served("before the restart", ALL, 1.5)
        server.kill()
        await asyncio.gather(asyncio.to_thread(spawn_with, server, {**shifted, "CLOCK_SHIFT_S": str(DAY_S)}),
                             load.assert_served("restart with the clock a day ahead", HEALTHY, FAULT_S / 2))
        await nodes.await_whole()
        await load.assert_served("the node with the wrong clock leads", ALL, FAULT_S / 2)
        await nodes.await_problem("the clock of node node-3 is", asked=0)
        await assert_untouched()
        # Its shards pass to the others and back, which would spread a wrong time.
        await asyncio.to_thread(server.stop)
        await asyncio.to_thread(server.start)
        await nodes.await_whole()
        await assert_untouched()
        for handle in sleeping:
            await handle.terminate()
            assert abs((await handle.describe()).close_time - datetime.now(UTC)) < timedelta(minutes=1)


@long
async def test_a_rolling_restart_shows_no_error_to_waiting_clients(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async def restart(number: int) -> None:
        assert await asyncio.to_thread(nodes.servers[number].stop) == 0
        await asyncio.to_thread(nodes.servers[number].start)

    async with under_load(nodes, tmp_path) as load, AsyncExitStack() as stack:
        handles, waits = [], []
        for client in load.clients:
            await stack.enter_async_context(a_worker(client, "gates", [Gate], []))
        for number in range(WORKFLOWS):
            client = load.clients[number % len(ALL)]
            handles.append(await client.start_workflow(Gate.run, id=f"gate-{number}", task_queue="gates"))
            update = await handles[-1].start_update(Gate.enter, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
            # Without `insist`: only the SDK's own retries are between these calls and the restarts.
            waits += [handles[-1].result(), update.result()]
        results = asyncio.gather(*waits, return_exceptions=True)
        stack.callback(results.cancel)
        # An error in answer to a poll that is older than this reaches the caller, whatever its status.
        await asyncio.sleep(SDK_RETRIES_S + 1)
        for number in ALL:
            await asyncio.gather(restart(number), load.assert_served(f"SIGTERM to node-{number + 1}", set(ALL) - {number}, FAULT_S / 4))
            await nodes.await_whole()
        for handle in handles:
            await handle.signal(Gate.open)
        assert await asyncio.wait_for(results, 60) == ["ended", "entered"] * WORKFLOWS


@long
async def test_thousands_wait_for_a_result_through_one_node(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async def command(word: str) -> None:
        answer = await asyncio.to_thread(nodes.command, word, "node-1")
        assert answer.returncode == 0, answer.stdout + answer.stderr

    async with under_load(nodes, tmp_path) as load:
        # A drained node leads nothing, so it forwards every wait, and all over the same link.
        await command("drain")
        handle = await load.clients[0].start_workflow("Awaited", id="awaited", task_queue="no-worker")
        async with waiting(nodes, 0, handle, WAITERS):
            await load.assert_served(f"{WAITERS} waiting callers", ALL, FAULT_S)
            await load.end_steps()
            await print_cpu(nodes, f"{WAITERS} waiting callers")
        await print_cpu(nodes, "idle")
        await command("resume")


@long
async def test_the_survivor_of_three_reports_no_leader(nodes: NamespacedNodes) -> None:
    await nodes.await_whole()
    await eventually(lambda: nodes.has_leader(0), lambda gauges: gauges == [1] * GROUPS, what="every group has a leader",
                     within_s=REPORTED_WITHIN_S)
    for server in nodes.servers[1:]:
        server.kill()
    await eventually(lambda: nodes.has_leader(0), lambda gauges: gauges == [0] * GROUPS, what="no group has a leader",
                     within_s=REPORTED_WITHIN_S)
    await eventually(lambda: nodes.get(0, "/readyz"), lambda answer: answer[0] == 503 and "2 of 3 nodes do not answer" in answer[1],
                     what="/readyz says why", within_s=REPORTED_WITHIN_S)
    await nodes.await_problem("(?s)node node-2 does not answer.*node node-3 does not answer", asked=0)
    for server in nodes.servers[1:]:
        server.spawn()
    await nodes.await_recovery()
    await eventually(lambda: nodes.has_leader(0), lambda gauges: gauges == [1] * GROUPS, what="every group has a leader again",
                     within_s=REPORTED_WITHIN_S)
