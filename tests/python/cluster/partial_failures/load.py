"""A client and workers of the Python SDK at each node: workflows that the ledger judges, and probes that time interruptions.

Each node has task queues of its own, so work at a healthy node does not depend on a worker at a broken one.
"""

import asyncio
import itertools
import random
import time
import uuid
from collections.abc import AsyncIterator, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

from kill import judge
from kill.ledger import Ledger
from kill.load import WORKFLOW_TASK_TIMEOUT, Activities, Clients, Steps, insist
from support import eventually
from temporalio import workflow
from temporalio.client import Client
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from .nodes import ALL, NamespacedNodes

INTERRUPTION_S = 15.0
"""The bound on a probe. Generous, since other suites share the machine."""
PROBE_EVERY_S = 0.5
PROBE_QUEUES = 3
"""For each node. Some of them are likely to be owned by the broken one."""
PAUSES_S = (0.5, 1.5)
SETTLE_S = 90.0


@workflow.defn
class Probe:
    @workflow.run
    async def run(self) -> None:
        """Its start, its one task, its result and its description need a shard's writes, a task queue and a shard's reads."""


class Load:
    def __init__(self, clients: list[Client]) -> None:
        self.clients = clients
        self.steps = [Clients(clients[number], f"steps-{number}", PAUSES_S, random.Random(number)) for number in ALL]

    async def end_steps(self) -> None:
        """Starts no more of the ledger's workflows, and waits for the results of those in flight."""
        for steps in self.steps:
            steps.stop()
        await eventually(lambda: [steps.book.started.keys() - steps.book.results.keys() for steps in self.steps],
                         lambda waiting: not any(waiting), what="the ledger's workflows end", within_s=SETTLE_S)

    async def assert_served(self, fault: str, numbers: Iterable[int], for_s: float) -> None:
        """Starts probes at these nodes for so long, and waits for all. Call it while the fault lasts: its end then helps none."""
        probes: list[asyncio.Task[tuple[float, str]]] = []
        for turn in range(round(for_s / PROBE_EVERY_S)):
            probes += [asyncio.create_task(self._probe(number, turn % PROBE_QUEUES)) for number in numbers]
            await asyncio.sleep(PROBE_EVERY_S)
        results = await asyncio.gather(*probes)
        longest, which = max(results)
        print(f"\n{fault}: longest interruption {longest:.1f} s, of {len(results)} probes ({which})", flush=True)
        late = [which for took, which in results if took >= INTERRUPTION_S]
        assert not late, f"{fault}: {len(late)} of {len(results)} probes got no result within {INTERRUPTION_S:.0f} s: {late[:10]}"

    async def _probe(self, number: int, queue: int) -> tuple[float, str]:
        began, workflow_id = time.monotonic(), f"probe-{uuid.uuid4()}"

        async def run() -> None:
            handle = await insist(lambda: self.clients[number].start_workflow(
                Probe.run, id=workflow_id, task_queue=f"probes-{number}-{queue}", task_timeout=WORKFLOW_TASK_TIMEOUT,
                id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING))
            progress.append(f"started after {time.monotonic() - began:.1f} s")
            await insist(handle.result)
            progress.append(f"result after {time.monotonic() - began:.1f} s")
            await insist(handle.describe)

        progress = [f"at node-{number + 1}", f"queue {queue}"]
        try:
            await asyncio.wait_for(run(), INTERRUPTION_S)
        except TimeoutError:
            return INTERRUPTION_S, ", ".join(progress)
        return time.monotonic() - began, ", ".join(progress)


@asynccontextmanager
async def under_load(nodes: NamespacedNodes, scratch: Path) -> AsyncIterator[Load]:
    """After the block the cluster must recover and serve at every node, and all that it acknowledged must be there."""
    await nodes.await_whole()
    load, ledger = Load([await Client.connect(server.address) for server in nodes.servers]), Ledger(scratch / "ledger")
    try:
        async with _workers(load.clients, Activities(ledger)):
            running = asyncio.gather(*(steps.run(1) for steps in load.steps))
            try:
                await load.assert_served("before", ALL, 1.5)
                yield load
                await nodes.await_recovery()
                for steps in load.steps:
                    steps.stop()
                await load.assert_served("afterwards", ALL, 1.5)
                # The judge names what has no result by then.
                if (await asyncio.wait([running], timeout=SETTLE_S))[0]:
                    running.result()
            finally:
                running.cancel()
                await asyncio.gather(running, return_exceptions=True)
        ran = ledger.read()
    finally:
        ledger.close()
    breaches = judge.of_ledger(ran)
    for client, steps in zip(load.clients, load.steps, strict=True):
        assert steps.book.started, "a node acknowledged nothing"
        breaches += judge.of_results(steps.book) + await judge.of_server(client, steps.book, ran)
    assert not breaches, f"{len(breaches)} breaches:\n" + "\n".join(breaches[:50])


@asynccontextmanager
async def _workers(clients: list[Client], activities: Activities) -> AsyncIterator[None]:
    runner = UnsandboxedWorkflowRunner()
    with ThreadPoolExecutor(8) as threads:
        workers = [Worker(clients[number], task_queue=f"steps-{number}", workflows=[Steps], workflow_runner=runner,
                          activities=[activities.steady, activities.once], activity_executor=threads, max_concurrent_activities=2)
                   for number in ALL]
        workers += [Worker(clients[number], task_queue=f"probes-{number}-{queue}", workflows=[Probe], workflow_runner=runner,
                           max_cached_workflows=0) for number, queue in itertools.product(ALL, range(PROBE_QUEUES))]
        running = [asyncio.create_task(worker.run()) for worker in workers]
        try:
            yield
        finally:
            # Bounded, since a worker waits for its node, which a failed test may have left broken.
            await asyncio.wait([*running, *(asyncio.create_task(worker.shutdown()) for worker in workers)], timeout=INTERRUPTION_S)
