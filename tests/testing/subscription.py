"""A worker with the change that its argument names."""

import asyncio
import os
import sys
from dataclasses import make_dataclass
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

CHANGE, TIMEOUT = sys.argv[-1], timedelta(minutes=5)
Quote = make_dataclass("Quote", [("price", int)] + [("currency", str)] * (CHANGE == "field"))


@activity.defn
async def quote() -> Quote:
    return Quote(20)


@activity.defn
async def bill() -> None:
    if activity.info().workflow_id == "billing":
        activity.raise_complete_async()


@workflow.defn(sandboxed=False)
class Subscription:
    price, has_ended = 0, False

    @workflow.run
    async def run(self) -> None:
        self.price = (await workflow.execute_activity(quote, start_to_close_timeout=TIMEOUT)).price + (CHANGE == "state")
        await workflow.execute_activity(bill, start_to_close_timeout=TIMEOUT)
        await workflow.wait_condition(lambda: self.has_ended)

    @workflow.signal(name="stop" if CHANGE == "signal" else "end")
    def end(self) -> None:
        self.has_ended = True

    @workflow.query
    def cost(self) -> int:
        return self.price


def worker(client: Client) -> Worker:
    return Worker(client, task_queue="q", workflows=[Subscription], activities=[quote] + [bill] * (CHANGE != "activity"))


async def main() -> None:
    await worker(await Client.connect(os.environ["TEMPORAL_ADDRESS"])).run()


if __name__ == "__main__":
    asyncio.run(main())
