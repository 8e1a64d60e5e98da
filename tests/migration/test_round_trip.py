"""A namespace moves from Temporal to three nodes, works there, and moves back. The command and a node are killed in both directions."""

import asyncio
import os
import signal
import time
import uuid
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from cluster.nodes import Nodes
from clusters import CUTOVER, Command
from grpc_relay import Relay, about
from journeys import TIMEOUT_S, Journeys
from support import Server, eventually
from support.long_suite import long
from temporals import add_keyword, register, self_built

FEW_RUNS = 20
IMPORT = "ImportWorkflowExecution"


class FewShards(Nodes):
    variables = (("MAINSTAY_SHARDS", "3"),)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    nodes = FewShards(3, tmp_path)
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.kill()


class Trip:
    def __init__(self, nodes: Nodes, runs: int) -> None:
        # Many short timers and retries would keep a small machine busy all by themselves.
        self._journeys = Journeys(runs, period_s=10, interval_s=10) if runs <= FEW_RUNS else Journeys(runs, period_s=60, interval_s=10)
        self._nodes, self._runs = nodes, runs
        self._mainstay = nodes.servers[0]
        self._namespace = str(uuid.uuid4())
        self._began = time.monotonic()

    async def start_at(self, temporal: Server) -> None:
        add_keyword(register(temporal, self._namespace), temporal, "Customer")
        async with self._journeys.workers(temporal.address, self._namespace) as client:
            await self._journeys.start(client)
        self._say("started")

    async def move_in(self, temporal: Server, *, finishes: bool) -> None:
        with Relay(temporal) as relay:
            migrate = Command(relay.address, self._mainstay.address, "-n", self._namespace)
            await kill_command(relay, migrate, ["--prepare"], "GetWorkflowExecutionHistory", after=self._runs // 2)
            await kill_command(relay, migrate, CUTOVER, "PatchSchedule", when=about("every"))
            report = await self._restart_node(relay, migrate, CUTOVER, "DescribeWorkflowExecution")

            if finishes:
                await kill_command(relay, migrate, ["--finish"], "TerminateWorkflowExecution", after=self._runs // 4)
                assert (await migrate("--finish")).report["phase"] == "finished"
        self._say(f"moved {report['openRuns']} open runs in")

    async def work(self) -> None:
        """Another node is down for a part of the work."""
        ledger, victim = self._journeys.ledger, self._nodes.servers[1]
        ledger.leg = 1

        async def kill_and_restart() -> None:
            for steps, act in [(self._runs // 4, victim.kill), (self._runs // 2, lambda: victim.start(within_s=120))]:
                await eventually(lambda: sum(leg == 1 for *_, leg in ledger.steps), lambda done, steps=steps: done >= steps, within_s=TIMEOUT_S)
                await asyncio.to_thread(act)

        async with self._journeys.workers(self._mainstay.address, self._namespace) as client:
            await asyncio.gather(self._journeys.go_on(client), kill_and_restart())
        self._say("worked")

    async def move_back(self, temporal: Server, *, new_name: str = "", replaces: bool = False) -> None:
        with Relay(temporal) as relay:
            flags = ["--to-namespace", new_name] if new_name else []
            migrate = Command(self._mainstay.address, relay.address, "-n", self._namespace, *flags, is_way_back=True)
            replace = ["--replace"] if replaces else []

            await kill_command(relay, migrate, ["--prepare", *replace], IMPORT, after=2)
            await migrate("--prepare", *replace)
            await kill_command(relay, migrate, [*CUTOVER, *replace], IMPORT, after=self._runs // 2)

            # One invocation outlasts the node's restart, and is killed between the two schedules.
            # Of few runs none may be left, since the imports that were under way at the last kill have arrived too.
            imports_before_restart = self._runs // 4 if self._runs > FEW_RUNS else 0
            restart = relay.then(IMPORT, self._restart, after=imports_before_restart, times=1)
            await kill_command(relay, migrate, [*CUTOVER, *replace], IMPORT, when=about("temporal-sys-scheduler"), after=1)
            assert restart.hits

            assert (await migrate(*CUTOVER)).report["phase"] == "open"
            assert (await migrate("--finish")).report["phase"] == "finished"
        self._namespace = new_name or self._namespace
        self._say("moved back")

    async def end_at(self, temporal: Server) -> None:
        self._nodes.kill()
        ledger = self._journeys.ledger
        ledger.leg = 2
        async with self._journeys.workers(temporal.address, self._namespace) as client:
            await self._journeys.go_on(client)
            await self._journeys.check(client)

        actions = sum(step == "action" for _, step, _ in ledger.steps)
        self._say(f"ended: {len(ledger.steps)} steps ran once each, {actions} of them for a schedule; {ledger.failures.total()} attempts had failed")

    async def _restart_node(self, relay: Relay, migrate: Command, flags: Sequence[str], method: str) -> dict:
        restart = relay.then(method, self._restart, after=self._runs // 2, times=1)
        report = (await migrate(*flags)).report
        assert restart.hits and report["phase"] == "open" and report["openRuns"] >= self._runs
        return report

    def _restart(self) -> None:
        """Of the node that the command talks to."""
        self._mainstay.kill()
        self._mainstay.start(within_s=120)

    def _say(self, text: str) -> None:
        print(f"\n{time.monotonic() - self._began:5.0f} s: {text}", end="", flush=True)


async def kill_command(relay: Relay, migrate: Command, flags: Sequence[str], method: str, **scope: object) -> None:
    """The call has taken effect, and the command never learns that."""
    with relay.then(method, lambda: os.kill(migrate.pid, signal.SIGKILL), times=1, **scope):
        await migrate(*flags, code=-signal.SIGKILL)


@long
async def test_back_to_the_unfinished_source_replaces_its_runs(importer: Server, nodes: Nodes) -> None:
    trip = Trip(nodes, FEW_RUNS)
    await trip.start_at(importer)
    await trip.move_in(importer, finishes=False)
    await trip.work()
    await trip.move_back(importer, replaces=True)
    await trip.end_at(importer)


@long
@pytest.mark.parametrize(("runs", "finishes"), [(FEW_RUNS, False), (FEW_RUNS, True), (2_000, True)], ids=["few_replaced", "few_renamed", "thousands"])
async def test_from_postgres_and_back(runs: int, finishes: bool, nodes: Nodes, tmp_path: Path) -> None:
    trip = Trip(nodes, runs)
    with self_built("1.28", tmp_path, store="postgres") as temporal:
        await trip.start_at(temporal)
        await trip.move_in(temporal, finishes=finishes)

        # The way back needs a setting that takes a restart.
        temporal.kill()
        await trip.work()
        temporal.can_import = True
        temporal.start()

        await trip.move_back(temporal, new_name="shop-2" if finishes else "", replaces=not finishes)
        await trip.end_at(temporal)


@long
@pytest.mark.parametrize("version", ["1.25", "1.27"])
async def test_from_an_old_server_and_back_to_a_new_one(version: str, importer: Server, nodes: Nodes, tmp_path: Path) -> None:
    trip = Trip(nodes, FEW_RUNS)
    with self_built(version, tmp_path) as temporal:
        await trip.start_at(temporal)
        await trip.move_in(temporal, finishes=True)
    await trip.work()
    await trip.move_back(importer)
    await trip.end_at(importer)


@long
async def test_from_the_newest_server_and_back(nodes: Nodes, tmp_path: Path) -> None:
    trip = Trip(nodes, FEW_RUNS)
    with self_built("1.32", tmp_path, can_import=True) as temporal:
        await trip.start_at(temporal)
        await trip.move_in(temporal, finishes=True)
        await trip.work()
        await trip.move_back(temporal, new_name="shop-2")
        await trip.end_at(temporal)
