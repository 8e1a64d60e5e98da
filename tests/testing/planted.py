"""Workflows with a bug that a server without faults does not show, and their tests.

`planted.py BUG` tests the workflow with that bug, and `planted.py fixed` all workflows without theirs. `planted.py work` is only the worker.
"""

import asyncio
import os
import sys
import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "planted"
TIMEOUT = timedelta(seconds=10)
charges: dict[str, int] = {}


@activity.defn
async def charge(amount: int, is_fixed: bool) -> int:
    info = activity.info()
    charges[f"{info.workflow_run_id}/{info.activity_id}" if is_fixed else str(uuid.uuid4())] = amount
    return sum(charges.values())


@activity.defn
async def square(number: int) -> int:
    return number * number


@workflow.defn
class Order:
    @workflow.run
    async def run(self, is_fixed: bool) -> dict[str, int]:
        return {"charged": await workflow.execute_activity(charge, args=[20, is_fixed], start_to_close_timeout=TIMEOUT)}


@workflow.defn
class Mailbox:
    """One run for each letter."""

    def __init__(self) -> None:
        self.inbox: list[str] = []
        self.is_closed = False

    @workflow.run
    async def run(self, read: list[str], is_fixed: bool) -> list[str]:
        await workflow.wait_condition(lambda: bool(self.inbox) or self.is_closed)
        read += self.inbox if is_fixed else self.inbox[:1]
        if not self.is_closed:
            workflow.continue_as_new(args=[read, is_fixed])
        return read

    @workflow.signal
    def letter(self, text: str) -> None:
        self.inbox.append(text)

    @workflow.signal
    def close(self) -> None:
        self.is_closed = True

    @workflow.query
    def unread(self) -> int:
        return len(self.inbox)


@workflow.defn
class Squares:
    @workflow.run
    async def run(self, first: int, total: int, is_fixed: bool) -> int:
        for number in range(first, 5):
            total += await workflow.execute_activity(square, number, start_to_close_timeout=TIMEOUT)
            if workflow.info().is_continue_as_new_suggested():
                workflow.continue_as_new(args=[number + 1, total if is_fixed else 0, is_fixed])
        return total


async def activity_not_idempotent(client: Client, is_fixed: bool) -> None:
    assert await client.execute_workflow(Order.run, is_fixed, id=f"order-{uuid.uuid4()}", task_queue=QUEUE) == {"charged": 20}


async def signal_lost_at_continue_as_new(client: Client, is_fixed: bool) -> None:
    mailbox = await client.start_workflow(Mailbox.run, args=[[], is_fixed], id=f"mailbox-{uuid.uuid4()}", task_queue=QUEUE)
    await mailbox.query(Mailbox.unread)
    await mailbox.signal(Mailbox.letter, "first")
    await asyncio.sleep(0.2)
    await mailbox.signal(Mailbox.letter, "second")
    await mailbox.signal(Mailbox.close)
    assert await mailbox.result() == ["first", "second"]


async def state_not_carried_over(client: Client, is_fixed: bool) -> None:
    assert await client.execute_workflow(Squares.run, args=[1, 0, is_fixed], id=f"squares-{uuid.uuid4()}", task_queue=QUEUE) == 30


async def main(bug: str) -> None:
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    tests = [activity_not_idempotent, signal_lost_at_continue_as_new, state_not_carried_over]
    runner = UnsandboxedWorkflowRunner()
    async with Worker(client, task_queue=QUEUE, workflows=[Order, Mailbox, Squares], activities=[charge, square], workflow_runner=runner):
        if bug == "work":
            await asyncio.Event().wait()
        await asyncio.gather(*(test(client, bug == "fixed") for test in tests if bug in ("fixed", test.__name__)))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
    # The SDK's threads now and then crash an interpreter that shuts down.
    os._exit(0)
