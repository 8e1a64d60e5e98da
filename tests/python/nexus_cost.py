"""Server CPU of a synchronous Nexus operation and of an activity, side by side on one server. Each includes the workflow task that follows.

    MAINSTAY_BIN=release/mainstay PYTHONPATH=tests tests/venv python tests/python/nexus_cost.py
"""

import asyncio
import statistics
import uuid
from datetime import timedelta

import billing
from support import Server
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

ROUNDS, WORKFLOWS, STEPS = 7, 32, 25
KINDS = ("activity", "eager activity", "operation")


@activity.defn
async def price(count: int) -> int:
    return 3 * count


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, kind: str) -> None:
        within = timedelta(minutes=1)
        service = workflow.create_nexus_client(service=billing.Billing, endpoint="billing")
        for step in range(STEPS):
            if kind == "operation":
                await service.execute_operation(billing.Billing.price, step, schedule_to_close_timeout=within)
            else:
                queue = "shop" if kind == "eager activity" else "prices"
                await workflow.execute_activity(price, step, task_queue=queue, schedule_to_close_timeout=within)


async def main() -> None:
    costs: dict[str, list[float]] = {kind: [] for kind in KINDS}
    with Server() as server:
        client = await Client.connect(server.address)
        await billing.create_endpoint(client, "billing")
        shop = Worker(client, task_queue="shop", workflows=[Steps], activities=[price], workflow_runner=UnsandboxedWorkflowRunner())
        async with shop, Worker(client, task_queue="prices", activities=[price]), billing.handler(client):
            for kind in KINDS * ROUNDS:
                before = server.cpu_s()
                runs = [client.execute_workflow(Steps.run, kind, id=str(uuid.uuid4()), task_queue="shop") for _ in range(WORKFLOWS)]
                await asyncio.gather(*runs)
                costs[kind].append(1000 * (server.cpu_s() - before) / (WORKFLOWS * STEPS))
    for kind, each in costs.items():
        print(f"{kind:15} {statistics.median(each):.2f} ms, from {min(each):.2f} to {max(each):.2f}")


if __name__ == "__main__":
    asyncio.run(main())
