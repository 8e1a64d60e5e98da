"""Workflows with every kind of pending work, and the ledger of their activities."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

KINDS = ["retry", "token", "timer", "update", "parent", "continue", "plain", "plain"]
POLICIES = [workflow.ParentClosePolicy.TERMINATE, workflow.ParentClosePolicy.REQUEST_CANCEL, workflow.ParentClosePolicy.ABANDON]
TIMEOUT = timedelta(seconds=30)


@dataclass
class Ledger:
    """Outside both servers."""

    attempts: dict[tuple[str, str], list[tuple[int, list[int]]]] = field(default_factory=lambda: defaultdict(list))
    """By run and activity: the number of each, with the heartbeat details that it got."""
    tokens: dict[str, bytes] = field(default_factory=dict)
    has_moved: bool = False

    def _record(self) -> activity.Info:
        info = activity.info()
        self.attempts[info.workflow_run_id, info.activity_id].append((info.attempt, list(info.heartbeat_details)))
        return info

    @activity.defn
    async def charge(self) -> None:
        self._record()

    @activity.defn
    async def retry(self) -> None:
        attempt = self._record().attempt
        activity.heartbeat(attempt)
        if not self.has_moved:
            raise ApplicationError("not yet")

    @activity.defn
    async def token(self) -> None:
        info = self._record()
        self.tokens[info.workflow_id] = info.task_token
        activity.raise_complete_async()


@workflow.defn(sandboxed=False)
class Order:
    """Returns its first run's id, and the notes that it got."""

    def __init__(self) -> None:
        self.notes: list[str] = []

    @workflow.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @workflow.update
    async def await_end(self) -> str:
        await workflow.wait_condition(lambda: "end" in self.notes)
        return "updated"

    @workflow.run
    async def run(self, kind: str, notes: list[str]) -> list[str]:
        self.notes[:0] = notes
        name = workflow.info().workflow_id
        if kind == "tick":
            return []
        await workflow.execute_activity("charge", activity_id="before", start_to_close_timeout=TIMEOUT)
        if kind == "retry":
            policy = RetryPolicy(timedelta(seconds=1), 3, TIMEOUT)
            await workflow.execute_activity(kind, activity_id=kind, start_to_close_timeout=TIMEOUT, retry_policy=policy)
        elif kind == "token":
            await workflow.execute_activity(kind, activity_id=kind, start_to_close_timeout=timedelta(days=1))
        elif kind == "timer":
            await asyncio.sleep(10)
        elif kind == "continue":
            workflow.continue_as_new(args=["plain", self.notes])
        elif kind == "parent":
            for policy in POLICIES:
                await workflow.start_child_workflow(Order.run, args=["plain", []], id=f"{name}/{policy.name}", parent_close_policy=policy)
            await workflow.execute_child_workflow(Order.run, args=["token", ["end"]], id=f"{name}/awaited")
        await workflow.wait_condition(lambda: "end" in self.notes and workflow.all_handlers_finished(), timeout=timedelta(days=1))
        await workflow.execute_activity("charge", activity_id="after", start_to_close_timeout=TIMEOUT)
        return [workflow.info().first_execution_run_id, *self.notes]
