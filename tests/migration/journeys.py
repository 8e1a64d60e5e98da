"""Workflows that work on each of three servers in turn, the ledger of their steps, and the judgement of both.

A journey has three legs. Each leg runs a step, and leaves work pending that only the next leg can end.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import pairwise

from load import some_at_a_time
from support import eventually
from temporalio import activity, workflow
from temporalio import client as sdk
from temporalio.client import Client
from temporalio.common import RetryPolicy, SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import Replayer, Worker

QUEUE = "journeys"
KINDS = ["plain", "retry", "timer", "update", "parent", "continue"]
OPEN_RUNS_PER_ROUND = len(KINDS) + 2
"""One workflow of each kind, and the parent's two children."""
LAST_LEG = 2
CUSTOMER = SearchAttributeKey.for_keyword("Customer")
STEP_TIMEOUT = timedelta(seconds=30)
TIMEOUT_S = 900


@dataclass
class Ledger:
    """What has happened outside the servers. A step is named by its workflow's ID, so a repetition in another run counts too."""

    leg: int = 0
    steps: list[tuple[str, str, int]] = field(default_factory=list)
    """Workflow, step and leg of each attempt that has succeeded."""
    failures: Counter[tuple[str, str]] = field(default_factory=Counter)

    @activity.defn
    async def step(self) -> None:
        info = activity.info()
        self.steps.append((info.workflow_id, info.activity_id, self.leg))

    @activity.defn
    async def fail_until(self, leg: int) -> None:
        if self.leg < leg:
            info = activity.info()
            self.failures[info.workflow_id, info.activity_id] += 1
            raise ApplicationError("not yet", category=ApplicationErrorCategory.BENIGN)
        await self.step()


@dataclass
class Plan:
    kind: str
    period_s: float
    """Of its timers, and between its attempts."""
    leg: int = 0


async def run_step(name: str) -> None:
    await workflow.execute_activity("step", activity_id=name, start_to_close_timeout=STEP_TIMEOUT)


@workflow.defn(sandboxed=False)
class Journey:
    """Returns its first run's ID."""

    def __init__(self) -> None:
        self.leg = 0

    @workflow.signal
    def begin(self, leg: int) -> None:
        self.leg = leg

    @workflow.update
    async def await_leg(self, leg: int) -> int:
        await workflow.wait_condition(lambda: self.leg >= leg)
        await run_step(f"update {leg}")
        return leg

    @workflow.run
    async def run(self, plan: Plan) -> str:
        name = workflow.info().workflow_id
        if plan.kind == "parent":
            await workflow.start_child_workflow(Child.run, id=f"{name}/orphan")

        for leg in range(plan.leg, LAST_LEG):
            await run_step(f"leg {leg}")
            await self._cross_to(leg + 1, plan)

        await run_step(f"leg {LAST_LEG}")
        await workflow.wait_condition(workflow.all_handlers_finished)
        return workflow.info().first_execution_run_id

    async def _cross_to(self, leg: int, plan: Plan) -> None:
        async def begun() -> None:
            await workflow.wait_condition(lambda: self.leg >= leg, timeout=timedelta(days=1))

        period = timedelta(seconds=plan.period_s)
        if plan.kind == "retry":
            await workflow.execute_activity("fail_until", leg, activity_id=f"retry {leg}", start_to_close_timeout=STEP_TIMEOUT,
                                            retry_policy=RetryPolicy(period, 1))
        elif plan.kind == "timer":
            # One timer is always pending, and the next leg does not begin before it has fired.
            while self.leg < leg:
                await workflow.sleep(period)
        elif plan.kind == "parent":
            child = await workflow.start_child_workflow(Child.run, id=f"{workflow.info().workflow_id}/child {leg}")
            await begun()
            await child.signal(Child.end)
            await child

        await begun()
        if plan.kind == "continue":
            workflow.continue_as_new(Plan(plan.kind, plan.period_s, leg))


@workflow.defn(sandboxed=False)
class Child:
    def __init__(self) -> None:
        self.may_end = False

    @workflow.signal
    def end(self) -> None:
        self.may_end = True

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: self.may_end)
        await run_step("end")


@workflow.defn(sandboxed=False)
class Action:
    @workflow.run
    async def run(self) -> None:
        await run_step("action")


class Journeys:
    """At least `runs` workflows are open at each move. Two schedules act every `interval_s`: `every` always, `alone` only if its last run has ended."""

    def __init__(self, runs: int, period_s: float, interval_s: int) -> None:
        self.ledger = Ledger()
        self.kinds = {f"journey-{number}": KINDS[number % len(KINDS)] for number in range(-(-runs // OPEN_RUNS_PER_ROUND) * len(KINDS))}
        self._period_s, self._interval_s = period_s, interval_s
        self._first_runs: dict[str, str] = {}

    @asynccontextmanager
    async def workers(self, address: str, namespace: str) -> AsyncIterator[Client]:
        client = await Client.connect(address, namespace=namespace)
        worker = Worker(client, task_queue=QUEUE, workflows=[Journey, Child, Action], activities=[self.ledger.step, self.ledger.fail_until],
                        graceful_shutdown_timeout=STEP_TIMEOUT, max_cached_workflows=2 * len(self.kinds) + 100)
        async with worker, asyncio.timeout(TIMEOUT_S):
            yield client

    async def start(self, client: Client) -> None:
        async def start_one(name: str) -> None:
            customer = TypedSearchAttributes([SearchAttributePair(CUSTOMER, self.kinds[name])])
            handle = await client.start_workflow(Journey.run, Plan(self.kinds[name], self._period_s), id=name, task_queue=QUEUE,
                                                 search_attributes=customer, memo={"name": name})
            self._first_runs[name] = handle.result_run_id

        await some_at_a_time(map(start_one, self.kinds))
        await self._leave_work_pending(client)

        spec = sdk.ScheduleSpec(intervals=[sdk.ScheduleIntervalSpec(timedelta(seconds=self._interval_s))])
        for name, run, overlap in [("every", Action.run, sdk.ScheduleOverlapPolicy.ALLOW_ALL), ("alone", Child.run, sdk.ScheduleOverlapPolicy.SKIP)]:
            action = sdk.ScheduleActionStartWorkflow(run, id=name, task_queue=QUEUE)
            await client.create_schedule(name, sdk.Schedule(action, spec, sdk.SchedulePolicy(overlap)))
        await eventually(self._action_times, within_s=TIMEOUT_S)
        await eventually(lambda: self._runs_of(client, "alone"), within_s=TIMEOUT_S)

    async def go_on(self, client: Client) -> None:
        """Does the work of the leg that `ledger.leg` names."""
        leg, began = self.ledger.leg, time.time()
        await some_at_a_time(client.get_workflow_handle(name).signal(Journey.begin, leg) for name in self.kinds)
        await self._leave_work_pending(client)
        await eventually(self._action_times, lambda times: times[-1] > began, within_s=TIMEOUT_S)

        # The schedule still knows the run that it started on the server before.
        runs = await self._runs_of(client, "alone")
        assert len(runs) == leg, runs
        await client.get_workflow_handle(runs[-1]).signal(Child.end)
        await eventually(lambda: self._runs_of(client, "alone"), lambda runs: len(runs) == leg + 1, within_s=TIMEOUT_S)

    async def _leave_work_pending(self, client: Client) -> None:
        leg = self.ledger.leg
        expected = self._expected_steps(leg)
        await eventually(lambda: expected - set(self.ledger.steps), lambda missing: not missing, within_s=TIMEOUT_S, pause_max_s=2)
        if leg == LAST_LEG:
            return

        async def begin_update(name: str) -> None:
            await client.get_workflow_handle(name).start_update(Journey.await_leg, leg + 1, id=f"update {leg + 1}", wait_for_stage=sdk.WorkflowUpdateStage.ACCEPTED)

        await some_at_a_time(map(begin_update, self._of_kind("update")))
        await eventually(lambda: all(self.ledger.failures[name, f"retry {leg + 1}"] for name in self._of_kind("retry")), within_s=TIMEOUT_S)

        async def has_child(name: str) -> None:
            await eventually(client.get_workflow_handle(name).describe, lambda run: len(run.raw_description.pending_children) == 2, within_s=TIMEOUT_S)

        await some_at_a_time(map(has_child, self._of_kind("parent")))

    def _expected_steps(self, leg: int) -> set[tuple[str, str, int]]:
        steps = {(name, f"leg {leg}", leg) for name in self.kinds}
        if leg > 0:
            steps |= {(name, f"{kind} {leg}", leg) for kind in ("retry", "update") for name in self._of_kind(kind)}
            steps |= {(f"{name}/child {leg}", "end", leg) for name in self._of_kind("parent")}
        return steps

    async def check(self, client: Client) -> None:
        """After the last leg."""
        await some_at_a_time(self._check_journey(client, name) for name in self.kinds)
        await eventually(lambda: client.count_workflows("Customer = 'plain' AND ExecutionStatus = 'Completed'"),
                         lambda counted: counted.count == len(self._of_kind("plain")))

        # Each step ran once, on the server of its leg. That includes the step of each scheduled action.
        repeated = [step for step, count in Counter((name, step) for name, step, _ in self.ledger.steps).items() if count > 1]
        assert not repeated, f"{len(repeated)} steps ran twice: {repeated[:20]}"
        of_journeys = {step for step in self.ledger.steps if step[0].startswith("journey")}
        assert of_journeys == set().union(*map(self._expected_steps, range(LAST_LEG + 1)))

        # The schedule has left out no time, during the pauses or between them.
        await eventually(lambda: {later - earlier for earlier, later in pairwise(self._action_times())}, lambda gaps: gaps == {self._interval_s})

        histories = [await client.get_workflow_handle(name).fetch_history() for name in list(self.kinds)[:10 * len(KINDS)]]
        for history in histories:
            await Replayer(workflows=[Journey]).replay_workflow(history)

    async def _check_journey(self, client: Client, name: str) -> None:
        handle, kind = client.get_workflow_handle(name), self.kinds[name]
        assert await handle.result() == self._first_runs[name]

        if kind == "plain":
            assert await (await handle.describe()).memo() == {"name": name}
        elif kind == "update":
            assert [await handle.get_update_handle(f"update {leg}").result() for leg in (1, 2)] == [1, 2]
        elif kind == "parent":
            await eventually(client.get_workflow_handle(f"{name}/orphan").describe, lambda run: run.status.name == "TERMINATED", within_s=TIMEOUT_S)
        elif kind == "timer":
            events = (await handle.fetch_history()).events
            for fired in (event for event in events if event.HasField("timer_fired_event_attributes")):
                started = events[fired.timer_fired_event_attributes.started_event_id - 1]
                assert fired.event_time.ToMilliseconds() - started.event_time.ToMilliseconds() >= self._period_s * 1_000 - 1, f"{name} woke early"

    def _of_kind(self, kind: str) -> list[str]:
        return [name for name, own in self.kinds.items() if own == kind]

    def _action_times(self) -> list[float]:
        """The times that the schedule `every` has acted for, by the ledger."""
        return sorted(datetime.fromisoformat(name.removeprefix("every-")).timestamp() for name, step, _ in list(self.ledger.steps) if step == "action")

    async def _runs_of(self, client: Client, schedule: str) -> list[str]:
        return sorted([run.id async for run in client.list_workflows(f"TemporalScheduledById = '{schedule}'")])
