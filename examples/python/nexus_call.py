"""A workflow calls another team's service through a Nexus endpoint. It knows the endpoint's name, and not who serves it."""

import asyncio
import os
import time
from datetime import timedelta

import nexusrpc
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from temporalio import nexus, workflow
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker


@nexusrpc.service
class Billing:
    """The contract, which is all that the two teams share."""

    price: nexusrpc.Operation[str, int]
    charge: nexusrpc.Operation[int, str]


@workflow.defn
class Charge:
    @workflow.run
    async def run(self, amount: int) -> str:
        await workflow.sleep(1)
        return f"charged {amount}"


@service_handler(service=Billing)
class BillingHandler:
    @sync_operation
    async def price(self, _: StartOperationContext, item: str) -> int:
        return 6 * len(item)

    @nexus.workflow_run_operation
    async def charge(self, context: nexus.WorkflowRunOperationContext, amount: int) -> nexus.WorkflowHandle[str]:
        # A call may be repeated. Its request id stays the same, so it finds the same workflow.
        return await context.start_workflow(Charge.run, amount, id=f"charge-{context.request_id}")


@workflow.defn
class Order:
    @workflow.run
    async def run(self, item: str) -> list[str]:
        billing = workflow.create_nexus_client(service=Billing, endpoint="billing-example")
        price = await billing.execute_operation(Billing.price, item, schedule_to_close_timeout=timedelta(minutes=1))
        receipt = await billing.execute_operation(Billing.charge, price, schedule_to_close_timeout=timedelta(hours=1))
        return [f"the price is {price}", receipt]


async def create_endpoint(client: Client) -> None:
    """As `temporal operator nexus endpoint create` does."""
    target = EndpointTarget(worker=EndpointTarget.Worker(namespace=client.namespace, task_queue="billing"))
    try:
        await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=EndpointSpec(name="billing-example", target=target)))
    except RPCError as error:
        if error.status != RPCStatusCode.ALREADY_EXISTS:
            raise


async def main() -> None:
    client = await Client.connect(os.environ.get("TEMPORAL_ADDRESS", "localhost:7233"))
    await create_endpoint(client)
    async with (
        Worker(client, task_queue="billing", workflows=[Charge], nexus_service_handlers=[BillingHandler()]),
        Worker(client, task_queue="shop", workflows=[Order]),
    ):
        print(*await client.execute_workflow(Order.run, "a piano", id="order", task_queue="shop"), sep="\n")


if __name__ == "__main__":
    asyncio.run(main())
    # The SDK's native threads may still call into Python, and crash a process that exits at once.
    time.sleep(0.2)
