"""The work that a recorded server had when it was killed: some closed, most in the middle, of every kind that is stored.

Workers on a later server finish it. So workflows here never change: their recorded histories are replayed by this code.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from support import eventually
from temporalio import activity, workflow
from temporalio.api.batch.v1 import BatchOperationSignal
from temporalio.api.common.v1 import Payload, Payloads, WorkflowExecution
from temporalio.api.enums.v1 import BatchOperationState, IndexedValueType
from temporalio.api.namespace.v1 import NamespaceConfig
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeBatchOperationRequest,
    DescribeWorkflowExecutionRequest,
    PauseActivityRequest,
    PollActivityTaskQueueRequest,
    PollWorkflowTaskQueueRequest,
    RecordActivityTaskHeartbeatRequest,
    RegisterNamespaceRequest,
    ResetWorkflowExecutionRequest,
    StartBatchOperationRequest,
    UpdateNamespaceRequest,
)
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    ScheduleState,
    WorkflowHandle,
    WorkflowUpdateStage,
)
from temporalio.common import RetryPolicy, SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE, SLOW_QUEUE = "released", "released-slow"
ORDERS, SHORTS = 12, 30
CENTURY = timedelta(days=36_500)
"""Longer than any recording is judged: what closed stays, and what waits for a time still waits."""
CITY, COUNT, NOTE = SearchAttributeKey.for_keyword("City"), SearchAttributeKey.for_int("Count"), SearchAttributeKey.for_text("Note")
SOON = timedelta(seconds=10)
COUNTED = 7
"""What an activity had reported when its server was killed."""


@dataclass
class Activities:
    """Those of the recording leave work open for those that come later."""

    is_recording: bool = False

    @activity.defn
    async def step(self, name: str) -> str:
        return f"did {name}"

    @activity.defn
    async def picky(self, name: str) -> str:
        """Fails until a later server is there, so that a retry with its pause is stored."""
        if self.is_recording:
            raise ApplicationError(f"not yet, {name}")
        return f"at last {name}"

    @activity.defn
    async def count(self, name: str) -> str:
        """Goes on from what its first attempt had reported."""
        return f"{name} went on from {activity.info().heartbeat_details[0]}"


@workflow.defn
class Order:
    """Waits for a child, an activity between its attempts, and signals."""

    def __init__(self) -> None:
        self.items: list[str] = []
        self.is_paid = False

    @workflow.run
    async def run(self, name: str) -> list[str]:
        self.items.append(await workflow.execute_activity("step", name, result_type=str, start_to_close_timeout=SOON))
        child = await workflow.start_child_workflow(Waiting.run, name, id=f"{name}-child")
        pause = RetryPolicy(initial_interval=timedelta(seconds=1), maximum_interval=timedelta(seconds=1))
        late = workflow.start_activity("picky", name, result_type=str, start_to_close_timeout=SOON, retry_policy=pause)
        await workflow.sleep(1)
        await workflow.wait_condition(lambda: self.is_paid)
        return [*self.items, await late, await child]

    @workflow.signal
    def add(self, item: str) -> None:
        self.items.append(item)

    @workflow.signal
    def finish(self) -> None:
        self.is_paid = True

    @workflow.update
    async def put(self, item: str) -> int:
        self.items.append(item)
        return len(self.items)

    @workflow.update
    async def receipt(self) -> str:
        """Accepted by the recorded server, answered by a later one."""
        await workflow.wait_condition(lambda: self.is_paid)
        return "paid"


@workflow.defn
class Waiting:
    def __init__(self) -> None:
        self.may_end = False

    @workflow.run
    async def run(self, name: str) -> str:
        await workflow.wait_condition(lambda: self.may_end)
        return f"child of {name}"

    @workflow.signal
    def finish(self) -> None:
        self.may_end = True


@workflow.defn
class Short:
    """Ends at once: well, with a failure, or after it has continued as new."""

    @workflow.run
    async def run(self, number: int) -> str:
        if number == 13:
            raise ApplicationError("unlucky")
        if number and number % 5 == 0 and workflow.info().continued_run_id is None:
            workflow.continue_as_new(number)
        return await workflow.execute_activity("step", str(number), result_type=str, start_to_close_timeout=SOON)


@workflow.defn
class Counting:
    """Has an activity that is at work when its server is killed."""

    @workflow.run
    async def run(self, name: str) -> str:
        return await workflow.execute_activity(
            "count", name, result_type=str, task_queue=SLOW_QUEUE, start_to_close_timeout=timedelta(minutes=5), heartbeat_timeout=timedelta(seconds=5)
        )


WORKFLOWS = [Order, Waiting, Short, Counting]


def worker(client: Client, activities: Activities, queue: str = QUEUE) -> Worker:
    methods = [activities.step, activities.picky, activities.count]
    return Worker(client, task_queue=queue, workflows=WORKFLOWS, activities=methods, workflow_runner=UnsandboxedWorkflowRunner())


async def prepare(client: Client) -> None:
    """Namespaces and attributes. What closes in `brief` is long gone when a recording is opened."""
    await client.workflow_service.update_namespace(
        UpdateNamespaceRequest(namespace="default", config=NamespaceConfig(workflow_execution_retention_ttl=CENTURY))
    )
    for name, kept in [("second", timedelta(days=400)), ("brief", timedelta(hours=1))]:
        request = RegisterNamespaceRequest(namespace=name, description="kept", workflow_execution_retention_period=kept)
        await client.workflow_service.register_namespace(request)
    types = IndexedValueType
    attributes = {"City": types.INDEXED_VALUE_TYPE_KEYWORD, "Count": types.INDEXED_VALUE_TYPE_INT, "Note": types.INDEXED_VALUE_TYPE_TEXT}
    await client.operator_service.add_search_attributes(AddSearchAttributesRequest(namespace="default", search_attributes=attributes))


async def leave_closed(client: Client) -> None:
    """Runs that ended in each way."""
    async with worker(client, Activities(is_recording=True)):
        handles = [await start(client, Short.run, number, f"short-{number}") for number in range(SHORTS)]
        await asyncio.gather(*(handle.result() for handle in handles), return_exceptions=True)
        again = ResetWorkflowExecutionRequest(
            namespace="default", workflow_execution=WorkflowExecution(workflow_id="short-1"), reason="kept", workflow_task_finish_event_id=4, request_id="reset"
        )
        await client.workflow_service.reset_workflow_execution(again)
        await client.get_workflow_handle("short-1").result()
        terminated = await start(client, Waiting.run, "x", "terminated")
        await terminated.terminate("kept", reason="kept")
    brief = await Client.connect(client.service_client.config.target_host, namespace="brief", identity=client.identity)
    async with worker(brief, Activities(is_recording=True)):
        await brief.execute_workflow(Short.run, 1, id="gone", task_queue=QUEUE)


async def leave_open(client: Client) -> None:
    """Runs, jobs and schedules in the middle. No worker is there at the end."""
    async with worker(client, Activities(is_recording=True)):
        orders = [await start(client, Order.run, f"order-{number}", f"order-{number}", number) for number in range(ORDERS)]
        for order in orders:
            await order.signal(Order.add, "apple")
            await order.execute_update(Order.put, "pear")
        await orders[7].start_update(Order.receipt, id="receipt", wait_for_stage=WorkflowUpdateStage.ACCEPTED)
        for order in orders:
            await eventually(lambda order=order: has_retried(client, order))
        await client.start_workflow(Counting.run, "counting", id="counting", task_queue=QUEUE)
        await start_heartbeat(client)
        await leave_schedule_and_job(client)
        await client.start_workflow(Short.run, 2, id="cron", task_queue=QUEUE, cron_schedule="0 0 1 1 *")
        await asyncio.sleep(1.5)
    for order in orders[:5]:
        await order.signal(Order.add, "late")
    await orders[5].cancel()
    pause = PauseActivityRequest(namespace="default", execution=WorkflowExecution(workflow_id="order-6"), type="picky", identity="recorder")
    await client.workflow_service.pause_activity(pause)
    await client.start_workflow(Short.run, 3, id="delayed", task_queue=QUEUE, start_delay=CENTURY)
    await client.start_workflow(Short.run, 4, id="waits", task_queue=QUEUE)
    # One task is out when the server is killed; which of those that wait is all the same.
    queue = TaskQueue(name=QUEUE)
    await client.workflow_service.poll_workflow_task_queue(PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue, identity="recorder"))


async def start_heartbeat(client: Client) -> None:
    """An activity begins, reports, and is never heard of again."""
    poll = PollActivityTaskQueueRequest(namespace=client.namespace, task_queue=TaskQueue(name=SLOW_QUEUE), identity="recorder")
    task = await client.workflow_service.poll_activity_task_queue(poll)
    details = Payloads(payloads=[json_payload(str(COUNTED))])
    beat = RecordActivityTaskHeartbeatRequest(namespace=client.namespace, task_token=task.task_token, details=details)
    await client.workflow_service.record_activity_task_heartbeat(beat)


async def leave_schedule_and_job(client: Client) -> None:
    action = ScheduleActionStartWorkflow(Short.run, 1, id="scheduled", task_queue=QUEUE)
    hourly = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(hours=1))])
    schedule = Schedule(action=action, spec=hourly, state=ScheduleState(note="kept", paused=True))
    await client.create_schedule("every-hour", schedule, trigger_immediately=True)
    signal = BatchOperationSignal(signal="add", input=Payloads(payloads=[json_payload('"batch"')]))
    job = StartBatchOperationRequest(
        namespace="default", job_id="job", reason="kept", visibility_query="WorkflowType = 'Order'", signal_operation=signal
    )
    await client.workflow_service.start_batch_operation(job)

    async def is_done() -> bool:
        described = await client.workflow_service.describe_batch_operation(DescribeBatchOperationRequest(namespace="default", job_id="job"))
        return described.state == BatchOperationState.BATCH_OPERATION_STATE_COMPLETED

    await eventually(is_done)


async def finish(client: Client, number: int) -> list[str]:
    """Ends an order, and says what it gave. It is what people do who waited for the new server."""
    order = client.get_workflow_handle_for(Order.run, f"order-{number}")
    await client.get_workflow_handle(f"order-{number}-child").signal(Waiting.finish)
    await order.signal(Order.finish)
    return await order.result()


def expected(number: int) -> set[str]:
    """What an order gives at least."""
    name = f"order-{number}"
    given = {"apple", "pear", "batch", f"did {name}", f"at last {name}", f"child of {name}"}
    return given | {"late"} if number < 5 else given


async def start(client: Client, run: Callable, argument: object, workflow_id: str, number: int = 0) -> WorkflowHandle:
    number = argument if isinstance(argument, int) else number
    pairs = [SearchAttributePair(CITY, f"city-{number % 4}"), SearchAttributePair(COUNT, number), SearchAttributePair(NOTE, f"Größe {number}, kept")]
    attributes = TypedSearchAttributes(pairs)
    return await client.start_workflow(run, argument, id=workflow_id, task_queue=QUEUE, search_attributes=attributes, memo={"number": number})


async def has_retried(client: Client, order: WorkflowHandle) -> bool:
    request = DescribeWorkflowExecutionRequest(namespace="default", execution=WorkflowExecution(workflow_id=order.id))
    described = await client.workflow_service.describe_workflow_execution(request)
    return any(pending.attempt >= 2 for pending in described.pending_activities)


def json_payload(text: str) -> Payload:
    return Payload(metadata={"encoding": b"json/plain"}, data=text.encode())

