"""Workflows with mistakes on their error paths. Only the saga's test asserts anything, so comparisons must find the others.

`mistakes.py MISTAKE IDS` tests one, and `mistakes.py fixed IDS` all without their mistake. IDS is a key of `IDS`.
"""

import asyncio
import os
import random
import string
import sys
import uuid
from collections.abc import Callable
from contextlib import nullcontext, suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle, WorkflowUpdateStage
from temporalio.exceptions import ActivityError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

IDS = {
    "uuid": lambda: str(uuid.uuid4()),
    "nanoid": lambda: "".join(random.choices(string.ascii_letters + string.digits + "-_", k=21)),
    "short": lambda: "".join(random.choices(string.ascii_lowercase + string.digits, k=6)),
}
QUEUE, IS_FIXED = str(uuid.uuid4()), sys.argv[1] == "fixed"
booked, cancelled, charges = set(), set(), {}


async def call(function: Callable, *arguments: str) -> int:
    return await workflow.execute_activity(function, args=arguments, start_to_close_timeout=timedelta(seconds=10))


async def start(client: Client, kind: type) -> WorkflowHandle:
    new_id = IDS[sys.argv[2]]
    return await client.start_workflow(kind.run, new_id(), id=f"order-{new_id()}", task_queue=QUEUE)


@activity.defn
async def price(item: str) -> int:
    return len(item)


@activity.defn
async def add_up() -> int:
    first, total = activity.info().heartbeat_details or (1, 0)
    for number in range(first, 5):
        total += number
        activity.heartbeat(number + 1, total if IS_FIXED else 0)
        await asyncio.sleep(0.02)
    return total


@activity.defn
async def book(item: str) -> None:
    booked.add(item)


@activity.defn
async def cancel(item: str) -> None:
    cancelled.add(item)


@activity.defn
async def charge() -> int:
    charges[activity.info().activity_id if IS_FIXED else uuid.uuid4()] = 20
    return sum(charges.values())


@workflow.defn
class Account:
    def __init__(self) -> None:
        self.total, self.lock, self.is_closed = 0, asyncio.Lock(), False

    @workflow.run
    async def run(self, customer: str) -> dict:
        await workflow.wait_condition(lambda: self.is_closed and workflow.all_handlers_finished())
        return {"customer": customer, "total": self.total}

    @workflow.query
    def with_fee(self) -> int:
        self.total += not IS_FIXED
        return self.total + IS_FIXED

    @workflow.update
    async def buy(self, item: str) -> None:
        async with self.lock if IS_FIXED else nullcontext():
            self.total += await call(price, item)

    @workflow.update
    async def pay(self) -> int:
        return await call(charge)

    @workflow.signal
    def close(self) -> None:
        self.is_closed = True


@workflow.defn
class Sum:
    @workflow.run
    async def run(self, _customer: str) -> int:
        return await call(add_up)


@workflow.defn
class Trip:
    @workflow.run
    async def run(self, _customer: str) -> None:
        begun, done = [], []
        try:
            for item in "flight", "hotel":
                begun.append(item)
                await call(book, item)
                done.append(item)
        except ActivityError:
            for item in begun if IS_FIXED else done:
                await call(cancel, item)
            raise


@workflow.defn
class Approval:
    answer, is_closed = "none", False

    @workflow.run
    async def run(self, _customer: str) -> str:
        if not IS_FIXED:
            self.answer = "none"
        await workflow.wait_condition(lambda: self.is_closed)
        return self.answer

    @workflow.signal
    def approve(self) -> None:
        self.answer, self.is_closed = "yes", True


@workflow.defn
class Basket:
    @workflow.run
    async def run(self, _customer: str) -> dict[str, int]:
        items = {"tea", "milk", "bread", "butter", "mustard", "lemonade"}
        return {item: await call(price, item) for item in (sorted(items) if IS_FIXED else items)}


async def close(account: WorkflowHandle) -> None:
    await account.signal("close")
    await account.result()


async def query_changes_state(client: Client) -> None:
    account = await start(client, Account)
    await account.execute_update("buy", "tea")
    await account.query("with_fee")
    await close(account)


async def heartbeat_loses_sum(client: Client) -> None:
    await (await start(client, Sum)).result()


async def updates_without_lock(client: Client) -> None:
    account = await start(client, Account)
    await account.start_update("buy", "tea", wait_for_stage=WorkflowUpdateStage.ACCEPTED)
    await asyncio.sleep(0.2)
    await account.execute_update("buy", "milk")
    await close(account)


async def update_charges_twice(client: Client) -> None:
    await (await start(client, Account)).execute_update("pay")


async def compensation_registered_late(client: Client) -> None:
    wanted = set()
    with suppress(WorkflowFailureError):
        await (await start(client, Trip)).result()
        wanted = {"flight", "hotel"}
    assert booked - cancelled == wanted


async def early_signal_overwritten(client: Client) -> None:
    approval = await start(client, Approval)
    await asyncio.sleep(1)
    await approval.signal("approve")
    await approval.result()


async def query_before_signal(client: Client) -> None:
    """No mistake: a first task that is kept from the workers must not make a query fail."""
    approval = await start(client, Approval)
    await asyncio.sleep(0.25)
    await approval.query("__stack_trace")
    await approval.signal("approve")
    await approval.result()


async def set_order(client: Client) -> None:
    await (await start(client, Basket)).result()


async def main(mistake: str, _ids: str, *only: str) -> None:
    client, runner = await Client.connect(os.environ["TEMPORAL_ADDRESS"]), UnsandboxedWorkflowRunner()
    tests = [query_changes_state, heartbeat_loses_sum, updates_without_lock, update_charges_twice, compensation_registered_late]
    tests += [early_signal_overwritten, query_before_signal, set_order]
    workflows, activities = [Account, Sum, Trip, Approval, Basket], [price, add_up, book, cancel, charge]
    async with Worker(client, task_queue=QUEUE, workflows=workflows, activities=activities, workflow_runner=runner):
        for test in tests:
            if test.__name__ in (mistake, *only) or (IS_FIXED and not only):
                await test(client)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
    # The SDK's threads now and then crash an interpreter that shuts down.
    os._exit(0)
