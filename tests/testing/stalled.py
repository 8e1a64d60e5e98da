"""`stalled.py N` runs a workflow whose first N attempts block their thread for longer than the SDK's deadlock detector allows."""

import asyncio
import os
import sys
import time

from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

stalls_s = [5] * int(sys.argv[1])


@workflow.defn
class Stalled:
    @workflow.run
    async def run(self) -> None:
        time.sleep(stalls_s.pop() if stalls_s else 0)  # noqa: ASYNC251


async def main() -> None:
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"])
    async with Worker(client, task_queue="stalled", workflows=[Stalled], workflow_runner=UnsandboxedWorkflowRunner()):
        await client.execute_workflow(Stalled.run, id="stalled", task_queue="stalled")


if __name__ == "__main__":
    asyncio.run(main())
    # The SDK's threads now and then crash an interpreter that shuts down.
    os._exit(0)
