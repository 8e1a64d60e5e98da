"""Four orders, of which the third goes wrong if its activity runs twice.

With `endless.py retries` that activity then fails for ever. With `endless.py counts` the test fails, and the run after the second such
failure hangs.
"""

import asyncio
import os
import sys
from collections import Counter
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

calls: Counter[int] = Counter()


@activity.defn
async def reserve(seat: int) -> None:
    calls[seat] += 1
    if sys.argv[1] == "retries" and seat == 3 and calls[seat] > 1:
        raise RuntimeError("seat 3 is taken")


@workflow.defn
class Order:
    @workflow.run
    async def run(self, seat: int) -> None:
        await workflow.execute_activity(reserve, seat, start_to_close_timeout=timedelta(seconds=10))


async def orders() -> None:
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    async with Worker(client, task_queue="q", workflows=[Order], activities=[reserve], workflow_runner=UnsandboxedWorkflowRunner()):
        await asyncio.gather(*(client.execute_workflow(Order.run, seat, id=f"order-{seat}", task_queue="q") for seat in range(1, 5)))


if __name__ == "__main__":
    past = Path("past")
    past.touch()
    if past.read_text() == "failed failed ":
        past.write_text("hung ")
        asyncio.run(asyncio.Event().wait())

    asyncio.run(orders())
    has_failed = calls[3] > 1
    if has_failed:
        past.write_text(past.read_text() + "failed ")
    # The SDK's threads now and then crash an interpreter that shuts down.
    os._exit(int(has_failed))
