"""A concurrency limit holds across workers while nodes are killed and shards are split, and its permits are used."""

import asyncio
import json
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from pathlib import Path

from support import eventually
from support.long_suite import LONG, in_turn
from temporalio import activity
from temporalio.api.workflowservice.v1 import ListWorkersRequest
from temporalio.client import Client
from temporalio.common import Priority
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.service import RPCError
from temporalio.worker import Worker
from test_backups import mainstay

from .nodes import Balancer, Nodes
from .test_members import done

LIMIT, LIMIT_OF_KEY, KEYS = 20, 4, 8
KILLS = 9 if LONG else 2
JOBS = 3000 if LONG else 700
# Twenty seconds of work with all permits in use, for a node's restart and the checks after it.
BACKLOG_AT_KILL = 400
RUNS_S = 1.0
# Well below START_TO_CLOSE, after which the server would give the job's permit to another.
HELD_AT_MOST_S = 3.0
START_TO_CLOSE = timedelta(seconds=10)


class Ledger:
    """What all workers run. An attempt is live for the server at least as long as it is here."""

    def __init__(self) -> None:
        self.live: Counter[str] = Counter()
        self.most, self.most_of_key, self.busy_s, self.ended = 0, 0, 0.0, 0
        self._changed = time.monotonic()
        self._has_filled = asyncio.Event()
        self._has_filled.set()

    def change(self, key: str, by: int) -> None:
        now = time.monotonic()
        self.busy_s += self.live.total() * (now - self._changed)
        self._changed = now
        self.live[key] += by
        self.most, self.most_of_key = max(self.most, self.live.total()), max(self.most_of_key, self.live[key])
        if self.live.total() == LIMIT:
            self._has_filled.set()

    @activity.defn
    async def job(self, key: str) -> None:
        self.change(key, 1)
        try:
            await asyncio.sleep(RUNS_S)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_filled.wait(), HELD_AT_MOST_S)
        finally:
            self.change(key, -1)
            self.ended += 1

    async def until_full(self) -> None:
        """Waits until the workers use every permit at once.

        On a busy machine some permit is nearly always on its way to or from a worker, so jobs last longer meanwhile.
        """
        self._has_filled.clear()
        await eventually(self._has_filled.is_set, what=f"{LIMIT} jobs that run at once")

    async def use_during(self, seconds: float) -> float:
        """The share of the permits that workers use."""
        self.change("", 0)
        before, began = self.busy_s, time.monotonic()
        await asyncio.sleep(seconds)
        self.change("", 0)
        return (self.busy_s - before) / (time.monotonic() - began) / LIMIT


@in_turn(0, one_in=4)
async def test_a_limit_holds_under_kills_and_splits(tmp_path: Path) -> None:
    nodes, ledger = Nodes(3, tmp_path), Ledger()

    def queue(*words: object) -> dict:
        return json.loads(done(mainstay("task-queue", *words, "-t", "jobs", "-o", "json", "--address", nodes.servers[0].address)))

    started = 0

    async def fill_backlog(client: Client, jobs: int) -> None:
        nonlocal started
        wanted = ledger.ended + jobs
        while started < wanted:
            await asyncio.gather(*(
                client.start_activity(
                    "job", str(number % KEYS), id=f"job-{number}", task_queue="jobs", start_to_close_timeout=START_TO_CLOSE,
                    priority=Priority(fairness_key=str(number % KEYS)))
                for number in range(started, started + 50)))
            started += 50

    try:
        nodes.start()
        async with Balancer(nodes) as balancer, AsyncExitStack() as workers, asyncio.timeout(1200 if LONG else 300):
            await asyncio.to_thread(nodes.command, "upgrade", "--finalize")
            await asyncio.to_thread(queue, "limit", "--max-running", LIMIT, "--max-running-per-key", LIMIT_OF_KEY, "--allow-unknown")
            runtime = Runtime(telemetry=TelemetryConfig(), worker_heartbeat_interval=timedelta(seconds=1))
            clients = [await Client.connect(balancer.address, runtime=runtime) for _ in range(3)]
            await fill_backlog(clients[0], JOBS)
            for client in clients:
                await workers.enter_async_context(Worker(client, task_queue="jobs", activities=[ledger.job]))
            shares = []
            for turn in range(KILLS):
                if turn % 3 == 0:
                    done(await asyncio.to_thread(nodes.command, "split-shard", str(turn // 3 + 1)))
                # The workers go on during a split, however long it takes.
                await fill_backlog(clients[0], BACKLOG_AT_KILL)
                server = nodes.servers[turn % 3]
                server.kill()
                await asyncio.to_thread(server.start, 120)
                # A leaked permit would keep it from filling up.
                await ledger.until_full()
                shares.append(await ledger.use_during(5))
            print("permits in use after each failover:", [f"{share:.0%}" for share in shares])
            for server in nodes.servers:
                direct = await Client.connect(server.address)
                listed = await direct.workflow_service.list_workers(ListWorkersRequest(namespace="default"))
                assert len(listed.workers) == len(clients)

            async def is_done() -> bool:
                try:
                    return (await clients[0].count_activities("ExecutionStatus = 'Completed'")).count == started
                except RPCError:
                    return False

            await eventually(is_done, within_s=600)
            assert (ledger.most, ledger.most_of_key <= LIMIT_OF_KEY) == (LIMIT, True)

            async def is_idle() -> bool:
                return (await asyncio.to_thread(queue, "describe"))["running"] == 0

            await eventually(is_idle)
    finally:
        nodes.kill()
