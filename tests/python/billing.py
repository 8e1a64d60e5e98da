"""A Nexus service, workflows that call it, and what an operator does for them.

Recordings in `tests/released` have open runs of these workflows, so a change must still replay them.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import timedelta

import nexusrpc
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from support import eventually
from temporalio import nexus, workflow
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "billing"
TASK_TIMEOUT = timedelta(seconds=3)
"""A task whose server was killed is handed out again after this."""
OUTCOMES = ("completed", "failed", "canceled", "timed_out")


@dataclass
class Bill:
    name: str
    amount: int
    waits: bool = False
    """Until the signal `approve`."""


@nexusrpc.service
class Billing:
    price: nexusrpc.Operation[int, int]
    charge: nexusrpc.Operation[Bill, str]


@workflow.defn
class Charge:
    def __init__(self) -> None:
        self.is_approved = False

    @workflow.signal
    def approve(self) -> None:
        self.is_approved = True

    @workflow.run
    async def run(self, bill: Bill) -> str:
        await workflow.wait_condition(lambda: self.is_approved or not bill.waits)
        if bill.amount < 0:
            raise ApplicationError("no refunds", type="Refund")
        return f"charged {bill.amount}"


@service_handler(service=Billing)
class BillingHandler:
    @sync_operation
    async def price(self, _: StartOperationContext, count: int) -> int:
        return 3 * count

    @nexus.workflow_run_operation
    async def charge(self, context: nexus.WorkflowRunOperationContext, bill: Bill) -> nexus.WorkflowHandle[str]:
        # A second workflow for one bill is refused, so a repeated call must be recognised by its request id.
        return await context.start_workflow(
            Charge.run,
            bill,
            id=f"charge-{bill.name}",
            task_timeout=TASK_TIMEOUT,
            id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
            id_conflict_policy=WorkflowIDConflictPolicy.FAIL,
        )


@workflow.defn
class Purchase:
    """A synchronous operation, then an asynchronous one."""

    @workflow.run
    async def run(self, endpoint: str, bill: Bill) -> str:
        billing = workflow.create_nexus_client(service=Billing, endpoint=endpoint)
        bill.amount = await billing.execute_operation(Billing.price, bill.amount)
        return await billing.execute_operation(Billing.charge, bill)


def handler(client: Client) -> Worker:
    runner = UnsandboxedWorkflowRunner()
    return Worker(client, task_queue=QUEUE, workflows=[Charge], nexus_service_handlers=[BillingHandler()], workflow_runner=runner)


def caller(client: Client) -> Worker:
    return Worker(client, task_queue="shop", workflows=[Purchase], workflow_runner=UnsandboxedWorkflowRunner())


async def purchase(client: Client, endpoint: str, bill: Bill) -> WorkflowHandle:
    return await client.start_workflow(
        Purchase.run, args=[endpoint, bill], id=f"purchase-{bill.name}", task_queue="shop", task_timeout=TASK_TIMEOUT
    )


async def create_endpoint(client: Client, name: str, *, namespace: str = "default", queue: str = QUEUE, url: str = "") -> str:
    """Returns the path at which other servers call it."""
    target = EndpointTarget(worker=EndpointTarget.Worker(namespace=namespace, task_queue=queue))
    if url:
        target = EndpointTarget(external=EndpointTarget.External(url=url))
    created = await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=EndpointSpec(name=name, target=target)))
    return created.endpoint.url_prefix


async def until_started(handle: WorkflowHandle, within_s: float = 60) -> None:
    """Until the handler's workflow runs, and the caller knows it."""
    await eventually(
        handle.describe, lambda seen: any(it.operation_token for it in seen.raw_description.pending_nexus_operations), within_s=within_s
    )


async def outcomes(handle: WorkflowHandle) -> list[int]:
    """For each operation in the history, how many outcomes it has."""
    events = (await handle.fetch_history()).events
    fields = [f"nexus_operation_{outcome}_event_attributes" for outcome in OUTCOMES]
    ended = Counter(getattr(event, field).scheduled_event_id for event in events for field in fields if event.HasField(field))
    return [ended[event.event_id] for event in events if event.HasField("nexus_operation_scheduled_event_attributes")]
