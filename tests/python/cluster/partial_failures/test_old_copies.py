"""Node A starts from an old copy of its directory while B is behind, so that only C has the latest acknowledged writes."""

import asyncio
import re
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from pathlib import Path

from conftest import a_worker
from kill.load import insist
from support import eventually
from support.long_suite import long
from temporalio.client import Client
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.service import RPCError, RPCStatusCode
from test_planned_restart import Gate

from ..test_members import done, refused
from .load import under_load
from .nodes import NamespacedNodes
from .prometheus import Prometheus

pytestmark = long

A, B, C = 0, 1, 2
WORKFLOWS = 24
"""So many that every shard has some."""
QUEUE = "gates"
LOSS = "acknowledged writes were lost"
EXITS_WITHIN_S = 20.0


async def start_workflows(client: Client, prefix: str) -> list[str]:
    names = [f"{prefix}-{number}" for number in range(WORKFLOWS)]
    await asyncio.wait_for(asyncio.gather(*(insist(lambda name=name: client.start_workflow(
        Gate.run, id=name, task_queue=QUEUE, id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING)) for name in names)), 60)
    return names


async def missing(client: Client, names: list[str]) -> list[str]:
    async def is_missing(name: str) -> bool:
        try:
            await insist(client.get_workflow_handle(name).describe)
        except RPCError as error:
            assert error.status == RPCStatusCode.NOT_FOUND, error
            return True
        return False

    return [name for name in names if await asyncio.wait_for(is_missing(name), 60)]


@asynccontextmanager
async def old_copy_started(nodes: NamespacedNodes, scratch: Path, fault_of_c: AbstractContextManager,
                           restarts: int = 0) -> AsyncIterator[list[str]]:
    """Gives the workflows that were acknowledged without B. C's fault lasts for the block.

    Each restart of A or C while B is cut off raises terms that only C remembers afterwards.
    """
    server, directory, copy = nodes.servers[A], nodes.directory("node-1"), scratch / "copy"
    await nodes.await_whole()
    server.kill()
    await asyncio.to_thread(shutil.copytree, directory, copy, ignore=shutil.ignore_patterns("*.sock"))
    await asyncio.to_thread(server.start)
    await nodes.await_whole()
    with ExitStack() as stack:
        with nodes.network.cut_off(B):
            for turn in range(restarts):
                await start_workflows(await nodes.client(C), f"before-restart-{turn}")
                restarted = nodes.servers[C if turn % 2 else A]
                restarted.kill()
                await asyncio.to_thread(restarted.start)
            acknowledged = await start_workflows(await nodes.client(C), "acknowledged")
            # Before B is back, since C would bring it up to date.
            stack.enter_context(fault_of_c)
            server.kill()
            nodes.lose_disk(A)
            copy.rename(directory)
        server.spawn()
        yield acknowledged


async def test_an_old_copy_does_not_vote_while_a_node_that_knows_better_answers(nodes: NamespacedNodes, tmp_path: Path) -> None:
    async with under_load(nodes, tmp_path) as load:
        async with old_copy_started(nodes, tmp_path, nodes.network.closed_outbound(C)) as acknowledged:
            await asyncio.sleep(8)
        assert await missing(load.clients[A], acknowledged) == []
        await nodes.await_whole()
        for client in load.clients:
            assert await missing(client, acknowledged) == []


def last_words(nodes: NamespacedNodes) -> dict[int, str]:
    """The last log line of each node that has exited."""
    return {number: nodes.servers[number].log.read_text().splitlines()[-1] for number, pid in enumerate(nodes.pids()) if pid is None}


async def lose_writes(nodes: NamespacedNodes, scratch: Path, restarts: int = 0) -> tuple[list[str], list[str]]:
    """A and B go on without C, which exits when it is back. Gives the workflows that were lost, and those started since."""
    async with old_copy_started(nodes, scratch, nodes.network.cut_off(C), restarts) as acknowledged:
        await nodes.await_readyz(A, 200)
        client = await nodes.client(A)
        later = await start_workflows(client, "later")
        # Not always all: TCP may still deliver to B what A had sent before it was killed.
        lost = await missing(client, acknowledged)
        assert len(lost) > WORKFLOWS / 2
    began = time.monotonic()
    await eventually(lambda: last_words(nodes), lambda words: C in words, what="node-3 exits", within_s=EXITS_WITHIN_S)
    print(f"\nlost writes: node-3 exited {time.monotonic() - began:.1f} s after it was reconnected", flush=True)
    assert nodes.servers[C].process.returncode != 0
    assert LOSS in nodes.servers[C].log.read_text()
    # C's entries and requests for votes may still be on their way.
    await asyncio.sleep(3)
    assert nodes.pids()[A] and nodes.pids()[B], f"the majority has not survived C's return: {last_words(nodes)}"
    return lost, later


async def test_lost_writes_are_reported_and_can_be_imported(nodes: NamespacedNodes, tmp_path: Path) -> None:
    lost, later = await lose_writes(nodes, tmp_path)
    await nodes.await_problem(LOSS, asked=A)
    assert sum(value for number in (A, B) for value in nodes.metric(number, "mainstay_raft_divergences_total")) > 0
    for number in (A, B):
        client = await nodes.client(number)
        later += await start_workflows(client, f"afterwards-at-{number}")
        assert await missing(client, later) == []

    kept = nodes.directory("node-3").rename(tmp_path / "kept")
    await import_by_id(nodes, kept, lost[0])
    assert await missing(client, lost) == lost[1:]
    await import_all(nodes, kept)
    nodes.servers[C].spawn()
    await nodes.await_whole()
    clear_alarms_of_loss(nodes)
    await nodes.await_recovery()
    client = await nodes.client(C)
    async with a_worker(client, QUEUE, [Gate], []):
        handles = [client.get_workflow_handle(name) for name in lost + later]
        for handle in handles:
            await handle.signal(Gate.open)
        assert await asyncio.wait_for(asyncio.gather(*(handle.result() for handle in handles)), 60) == ["ended"] * len(handles)


def clear_alarms_of_loss(nodes: NamespacedNodes) -> None:
    """An alarm stays until the operator clears it, with the command that `cluster check` names."""
    alarm_ids = re.findall(rf"{LOSS}.* mainstay cluster clear-alarm (\w+)", nodes.check(A)[1])
    assert alarm_ids
    for alarm_id in alarm_ids:
        done(nodes.command("clear-alarm", alarm_id, asked=A))


async def import_by_id(nodes: NamespacedNodes, kept: Path, workflow_id: str) -> None:
    file = kept.with_name("history.json")
    file.write_text(done(nodes.mainstay("data", "history", kept, workflow_id, at=C)))
    done(nodes.mainstay("workflow", "import", file, at=A))


async def import_all(nodes: NamespacedNodes, kept: Path) -> None:
    """For an operator who does not know which workflows were lost."""
    backup, restored = kept.with_name("backup"), kept.with_name("restored")
    refusal = refused(nodes.mainstay("cluster", "recover", "--data-dir", kept, at=C))
    assert "is not lost" in refusal and "--diverged" in refusal
    done(nodes.mainstay("cluster", "recover", "--data-dir", kept, "--diverged", backup, at=C))
    done(nodes.mainstay("backup", "restore", backup, "--data-dir", restored, at=C))
    print(done(nodes.mainstay("namespace", "import", restored, "--namespace", "default", at=A)))


async def test_the_majority_goes_on_though_the_node_with_the_lost_writes_has_higher_terms(nodes: NamespacedNodes, tmp_path: Path) -> None:
    _, later = await lose_writes(nodes, tmp_path, restarts=4)
    assert await missing(await nodes.client(A), later) == []


async def test_lost_writes_fire_a_critical_alert(nodes: NamespacedNodes, tmp_path: Path) -> None:
    with Prometheus(tmp_path).scraping(nodes.metrics_ports) as prometheus:
        await prometheus.await_scrapes()
        await lose_writes(nodes, tmp_path)
        await prometheus.await_firing("MainstayWritesLost", "lost writes")
