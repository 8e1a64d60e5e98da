"""Fills a namespace, and judges what has become of it."""

import asyncio
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path

import pytest
from cluster import go_worker
from clusters import WITHIN_S
from orders import KINDS, POLICIES, TIMEOUT, Ledger, Order
from support import eventually
from temporalio import client as sdk
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion, WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError
from temporalio.worker import Replayer, Worker, WorkerDeploymentConfig

QUEUE = "orders"
RUNNING = "ExecutionStatus = 'Running'"


async def some_at_a_time(calls: Iterable[Awaitable]) -> None:
    async def take_turns() -> None:
        for call in calls:
            await call

    await asyncio.gather(*(take_turns() for _ in range(8)))


async def connect(address: str) -> Client:
    return await Client.connect(address)


class Load:
    """It has at least `runs` open runs."""

    def __init__(self, runs: int, folder: Path) -> None:
        self.ledger, self._folder = Ledger(), folder
        # Each parent has four children.
        self.kinds = {f"order-{number}": KINDS[number % len(KINDS)] for number in range(-(-runs // 12) * len(KINDS))}
        self.results: dict[str, list[str]] = {}
        self._of_go: dict[str, str] = {}
        self._program: Path | None = None

    def worker(self, client: Client, queue: str = QUEUE, **options: object) -> Worker:
        activities = [self.ledger.charge, self.ledger.retry, self.ledger.token]
        return Worker(client, task_queue=queue, workflows=[Order], activities=activities, graceful_shutdown_timeout=TIMEOUT, max_cached_workflows=3_000, **options)

    @asynccontextmanager
    async def workers(self, address: str) -> AsyncIterator[Client]:
        client = await connect(address)
        async with AsyncExitStack() as stack, asyncio.timeout(2 * WITHIN_S):
            await stack.enter_async_context(self.worker(client))
            for build in "12":
                config = WorkerDeploymentConfig(WorkerDeploymentVersion("shop", build), True, VersioningBehavior.PINNED)
                await stack.enter_async_context(self.worker(client, "versioned", deployment_config=config))
            if go_worker.is_possible():
                self._program = self._program or await go_worker.build(self._folder)
                await stack.enter_async_context(go_worker.GoWorker(self._program, address, "go", self._folder / "ledger"))
            yield client

    async def start(self, client: Client, name: str, kind: str, queue: str = QUEUE, **options: object) -> None:
        handle = await client.start_workflow(Order.run, args=[kind, []], id=name, task_queue=queue, **options)
        self.results[name] = [handle.result_run_id]
        if kind == "update":
            await handle.start_update(Order.await_end, id="u", wait_for_stage=sdk.WorkflowUpdateStage.ACCEPTED)

    async def signal(self, client: Client, text: str, every: int = 1) -> None:
        async def send(name: str) -> None:
            await client.get_workflow_handle(name).signal(Order.note, text)
            self.results[name].append(text)

        await some_at_a_time(map(send, list(self.results)[::every]))

    async def fill(self, client: Client) -> None:
        service, deployment = client.workflow_service, {"namespace": "default", "deployment_name": "shop", "identity": "test", "ignore_missing_task_queues": True}
        await eventually(lambda: service.set_worker_deployment_current_version(api.SetWorkerDeploymentCurrentVersionRequest(build_id="1", **deployment)), ignoring=RPCError)
        ramp = api.SetWorkerDeploymentRampingVersionRequest(build_id="2", percentage=50, **deployment)
        await eventually(lambda: service.set_worker_deployment_ramping_version(ramp), ignoring=RPCError)
        await some_at_a_time(self.start(client, f"versioned-{number}", "plain", "versioned") for number in range(4))
        await client.execute_workflow(Order.run, args=["tick", []], id="closed", task_queue=QUEUE)
        await some_at_a_time(self.start(client, name, kind) for name, kind in self.kinds.items())
        await eventually(lambda: len(self.ledger.tokens) == 2 * len(self.kinds) // len(KINDS), within_s=WITHIN_S)

    async def start_clocks(self, client: Client) -> None:
        """Work that goes on by itself, just before the cutover."""
        await client.start_workflow(Order.run, args=["tick", []], id="cron", task_queue=QUEUE, cron_schedule="@every 3s")
        await self.start(client, "delayed", "plain", start_delay=timedelta(seconds=12))
        await self.start(client, "sleeping", "timer")
        for name, kind, overlap in [("tick", "tick", sdk.ScheduleOverlapPolicy.ALLOW_ALL), ("alone", "plain", sdk.ScheduleOverlapPolicy.SKIP)]:
            action = sdk.ScheduleActionStartWorkflow(Order.run, args=[kind, []], id=name, task_queue=QUEUE)
            spec = sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(timedelta(seconds=2))])
            await client.create_schedule(name, sdk.Schedule(action, spec, sdk.SchedulePolicy(overlap)))
        for number in range(2 + len(self.kinds) // 40 if self._program else 0):
            handle = await client.start_workflow("Steps", {"pauses_s": [0.5, 10, 0.5]}, id=f"go-{number}", task_queue="go")
            self._of_go[handle.id] = handle.result_run_id
        await eventually(lambda: self._scheduled(client, "alone"), within_s=WITHIN_S)

    async def _scheduled(self, client: Client, name: str) -> list[str]:
        return sorted([run.id async for run in client.list_workflows(f"TemporalScheduledById = '{name}'")])

    async def check(self, client: Client, abandoned: Client | None = None) -> None:
        """`abandoned` is a target that was open before an abort, and has taken the actions of schedules meanwhile."""
        self.ledger.has_moved, moved_at = True, time.time()
        await some_at_a_time(client.get_async_activity_handle(task_token=token).complete() for token in list(self.ledger.tokens.values()))
        await self._check_clocks(client, moved_at, abandoned)
        await self.signal(client, "end")
        await some_at_a_time(self._check_order(client, name) for name in self.results)
        with pytest.raises(WorkflowAlreadyStartedError):
            await self.start(client, "closed", "tick", id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE)
        described = await client.workflow_service.describe_worker_deployment(api.DescribeWorkerDeploymentRequest(namespace="default", deployment_name="shop"))
        routing = described.worker_deployment_info.routing_config
        assert (routing.current_version, routing.ramping_version, routing.ramping_version_percentage) == ("shop.1", "shop.2", 50)
        for (run, name), attempts in self.ledger.attempts.items():
            continues = len(attempts) > 1 and all(later > earlier and details == [earlier] for (earlier, _), (later, details) in pairwise(attempts))
            assert continues if name == "retry" else len(attempts) == 1, (run, name, attempts)
        await Replayer(workflows=[Order]).replay_workflows(client.list_workflows("WorkflowType = 'Order' AND ExecutionStatus != 'Running' AND HistoryLength > 3").map_histories())
        await self._check_go(client)

    async def _check_order(self, client: Client, name: str) -> None:
        handle = client.get_workflow_handle(name)
        assert await handle.result() == self.results[name]
        if self.kinds.get(name) == "update":
            assert await handle.get_update_handle("u").result() == "updated"
        if name.startswith("versioned"):
            tasks = [event.workflow_task_completed_event_attributes for event in (await handle.fetch_history()).events]
            assert len({task.deployment_version.build_id for task in tasks} - {""}) == 1, "it is pinned"
        if self.kinds.get(name) == "parent":
            async def statuses() -> list[str]:
                return [(await client.get_workflow_handle(f"{name}/{policy.name}").describe()).status.name for policy in POLICIES]

            await eventually(statuses, lambda found: found == ["TERMINATED", "CANCELED", "RUNNING"], within_s=WITHIN_S)

    async def _check_clocks(self, client: Client, moved_at: float, abandoned: Client | None) -> None:
        async def ticks() -> list[str]:
            # A run that was only copied has the same run ID on both sides. An action that both have taken is there twice.
            sides = [client, abandoned] if abandoned else [client]
            runs = {(run.id, run.run_id) for side in sides async for run in side.list_workflows("TemporalScheduledById = 'tick'")}
            return sorted(name for name, _ in runs)

        def is_gapless(ids: list[str]) -> bool:
            times = [datetime.fromisoformat(name.removeprefix("tick-")).timestamp() for name in ids]
            return times[-1] > moved_at and {later - earlier for earlier, later in pairwise(times)} == {2}

        await eventually(ticks, is_gapless, within_s=120)
        [running] = await self._scheduled(client, "alone")
        await client.get_workflow_handle(running).signal(Order.note, "end")
        await eventually(lambda: self._scheduled(client, "alone"), lambda ids: len(ids) == 2, within_s=120)
        await eventually(client.get_workflow_handle("cron").describe, lambda run: run.start_time.timestamp() > moved_at, within_s=120)

    async def _check_go(self, client: Client) -> None:
        if not self._program:
            return
        attempts_of_history = {}
        for name, run in self._of_go.items():
            handle = client.get_workflow_handle(name, run_id=run)
            first, _, last = await handle.result()
            assert (first, last) == (f"{name}/0", f"{name}/2")
            starts = [event.activity_task_started_event_attributes for event in (await handle.fetch_history()).events]
            attempts_of_history |= {(run, str(it.scheduled_event_id)): it.attempt for it in starts}
        lines = map(json.loads, (self._folder / "ledger").read_text().splitlines())
        for (run, name, attempt), count in Counter((it["run_id"], it["activity_id"], it["attempt"]) for it in lines).items():
            assert count == 1 and attempt <= attempts_of_history[run, name]
        assert not await go_worker.replay(self._program, client.service_client.config.target_host, list(self._of_go))
