"""A namespace under load moves to three nodes. Temporal needs minutes to fill it, so one large run has all kinds of kills and aborts."""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from cluster.nodes import Nodes
from clusters import CUTOVER, Command, source_of
from grpc_relay import Relay
from load import RUNNING, Load, connect
from plain_client import PlainClient
from support import Server
from support.long_suite import LONG, long
from temporalio.service import RPCError

TEMPORALS = ["1.32", "1.29"]
FEW_RUNS = 12
RUNS = 2_000 if LONG else FEW_RUNS
# Each step: its flags, and the responses of the source after which something is killed.
STEPS = {
    # The trial of rights lists the search attributes too, before the migration has begun.
    "settings": (["--prepare"], ["GetClusterInfo", "ListSearchAttributes"]),
    "copy ahead": (["--prepare"], ["GetWorkflowExecutionHistory"] * 9),
    "fence of queues": (CUTOVER, ["UpdateTaskQueueConfig"]),
    "fence of schedules": (CUTOVER, ["PatchSchedule"]),
    "final pass": (CUTOVER, ["DescribeWorkflowExecution"] * 9),
    "opening": (CUTOVER, ["DescribeWorkflowExecution", "ListBatchOperations"]),
    "termination": (["--finish"], ["TerminateWorkflowExecution"] * 5),
    "delivery": (["--finish"], ["GetWorkflowExecutionHistory"] * 9),
}


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    nodes = Nodes(3, tmp_path)
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.kill()


def strike_after(relay: Relay, methods: list[str], strike: Callable[[], None]) -> list[str]:
    """Returns the methods that are still awaited. An empty name stands for a strike."""
    awaited, lock = [*methods, ""], threading.Lock()

    def hook(method: str, response: bytes) -> bytes:
        with lock:
            if awaited[:1] == [method]:
                awaited.pop(0)
            if awaited[:1] == [""]:
                strike()
                awaited.pop(0)
        return response

    relay.hook = hook
    return awaited


async def kill_command(relay: Relay, migrate: Command, step: str, *after: str, beside: Sequence[Server] = ()) -> None:
    def kill() -> None:
        for server in beside:
            server.kill()
        os.kill(migrate.pid, signal.SIGKILL)

    flags, methods = STEPS[step]
    strike_after(relay, [*after, *methods], kill)
    await migrate(*flags, code=-signal.SIGKILL)
    for server in beside:
        server.start(within_s=120)


async def abort_after_each_step(relay: Relay, migrate: Command) -> None:
    for step in list(STEPS)[:6]:
        # The pass before the fence makes the same calls.
        await kill_command(relay, migrate, step, *["PatchSchedule"] * (step in ("final pass", "opening")))
        assert (await migrate("--abort")).report["phase"] == "aborted"
        assert (await migrate("--abort")).report["phase"] == "none"


async def kill_server(relay: Relay, migrate: Command, victim: Server, steps: list[str]) -> None:
    """One invocation outlasts a restart in each of these steps."""
    def restart() -> None:
        victim.kill()
        victim.start(within_s=120)

    awaited = strike_after(relay, [method for step in steps for method in [*STEPS[step][1], ""]][:-1], restart)
    await migrate(*STEPS[steps[0]][0])
    assert not awaited


@pytest.mark.parametrize("kind", [pytest.param("1.32", marks=long), pytest.param("1.29", marks=long), "mainstay"])
async def test_cutover_loses_and_repeats_nothing(kind: str, nodes: Nodes, tmp_path: Path) -> None:
    load, target = Load(RUNS, tmp_path), nodes.servers[0].address
    with source_of(kind, tmp_path) as source:
        migrate = Command(source.address, target)
        async with load.workers(source.address) as old:
            await load.fill(old)
            estimate = (await migrate("--dry-run")).report["estimatedPauseSeconds"]
            assert PlainClient(nodes.servers[0]).count("Order") == 0
            await asyncio.gather(migrate("--prepare"), load.signal(old, "during the copy", every=3))
            await load.start_clocks(old)
        report = (await migrate("--watch=0s", at_prompt=lambda: load.signal(old, "before the stop"))).report
        print(f"\n{kind}: {report['openRuns']} open runs, all orders changed: {report['pauseSeconds']:.1f} s, estimated {estimate:.1f} s")
        assert report["phase"] == "open" and report["openRuns"] >= RUNS
        await load.signal(old, "forgotten", every=5)
        assert (await migrate("--finish")).report["phase"] == "finished"
        assert (await old.count_workflows(RUNNING)).count == 0
        async with load.workers(target) as new:
            await load.check(new)
        with pytest.raises(RPCError, match="Deprecated"):
            await load.start(old, "too late", "plain")


@pytest.mark.parametrize("victim", ["command", *(pytest.param(it, marks=long) for it in ["node", "source", "all"])])
@pytest.mark.parametrize("kind", ["1.32", pytest.param("1.29", marks=long)])
async def test_kill_in_each_step_changes_nothing(kind: str, victim: str, nodes: Nodes, tmp_path: Path) -> None:
    load, target = Load(RUNS if victim == "all" else FEW_RUNS, tmp_path), nodes.servers[0]
    with source_of(kind, tmp_path, is_durable=victim in ("source", "all")) as source, Relay(source) as relay:
        migrate = Command(relay.address, target.address)

        async def take(*flags: str) -> None:
            steps = [name for name, (own, _) in STEPS.items() if tuple(own) == flags]
            if victim in ("node", "source"):
                await kill_server(relay, migrate, target if victim == "node" else source, steps)
                return
            for step in steps:
                await kill_command(relay, migrate, step, beside=[target, source] if victim == "all" else [])
            await migrate(*flags)

        async with load.workers(source.address) as old:
            await load.fill(old)
            await load.start_clocks(old)
        if victim == "all":
            await abort_after_each_step(relay, migrate)
        await take("--prepare")
        await load.signal(await connect(source.address), "before the stop", every=2)
        await take(*CUTOVER)
        await load.signal(await connect(source.address), "forgotten", every=3)
        await take("--finish")
    async with load.workers(target.address) as new:
        await load.check(new)


@long
@pytest.mark.parametrize("kind", TEMPORALS)
async def test_abort_after_each_step_leaves_the_source_whole(kind: str, nodes: Nodes, tmp_path: Path) -> None:
    load, target = Load(FEW_RUNS, tmp_path), nodes.servers[0].address
    with source_of(kind, tmp_path) as source, Relay(source) as relay:
        migrate = Command(relay.address, target)
        async with load.workers(source.address) as old:
            await load.fill(old)
            await load.start_clocks(old)
        await abort_after_each_step(relay, migrate)
        await migrate(*CUTOVER)
        await migrate("--abort", "--accept-repeats")
        async with load.workers(source.address) as old:
            await load.check(old, abandoned=await connect(target))
