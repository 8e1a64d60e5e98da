"""A worker of the Python SDK, with its default limits and no sandbox, for the load program's workflow `Steps`. Arguments: the addresses to poll."""

import asyncio
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker


@activity.defn(name="Nothing")
async def nothing() -> None:
    pass


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, activities: int) -> int:
        completed = 0
        for _ in range(activities):
            await workflow.execute_activity(nothing, start_to_close_timeout=timedelta(minutes=1))
            completed += 1
        return completed


async def main(addresses: list[str]) -> None:
    clients = [await Client.connect(address) for address in addresses]
    workers = [Worker(one, task_queue="compare", workflows=[Steps], activities=[nothing], workflow_runner=UnsandboxedWorkflowRunner()) for one in clients]
    print("begin", flush=True)
    await asyncio.gather(*(worker.run() for worker in workers))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
