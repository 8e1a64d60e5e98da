"""What users of such servers have reported for years: small programs whose answer is right here."""

import asyncio
import time
import uuid
from collections.abc import AsyncIterator
from datetime import timedelta

import pytest
from conftest import a_worker
from support import eventually
from temporalio import activity, workflow
from temporalio.api.batch.v1 import BatchOperationSignal
from temporalio.api.common.v1 import Header, Payload, WorkflowExecution, WorkflowType
from temporalio.api.enums.v1 import EventType, UpdateWorkflowExecutionLifecycleStage, WorkflowIdConflictPolicy
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.update.v1 import Input, Meta, Request, WaitPolicy
from temporalio.api.workflowservice.v1 import (
    ExecuteMultiOperationRequest,
    RequestCancelWorkflowExecutionRequest,
    ResetWorkflowExecutionRequest,
    SignalWithStartWorkflowExecutionRequest,
    SignalWorkflowExecutionRequest,
    StartBatchOperationRequest,
    StartWorkflowExecutionRequest,
    UpdateWorkflowExecutionRequest,
)
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.workflow import ParentClosePolicy

MEGABYTE = 1_000_000


@activity.defn
async def much(n: int) -> bytes:
    await asyncio.sleep(0.5)
    return bytes([n]) * MEGABYTE


@workflow.defn(sandboxed=False)
class Busy:
    """Is busy with one step while its activities finish."""

    @workflow.run
    async def run(self, count: int) -> int:
        results = [workflow.start_activity(much, n, start_to_close_timeout=timedelta(seconds=20)) for n in range(count)]
        await asyncio.sleep(0.1)
        time.sleep(1.4)  # noqa: ASYNC251 (nothing else may run)
        return sum([len(await result) for result in results])


@workflow.defn(sandboxed=False)
class Told:
    """Ends when it is told to, and answers all that it was told."""

    def __init__(self) -> None:
        self.told: list[str] = []

    @workflow.run
    async def run(self) -> list[str]:
        await workflow.wait_condition(lambda: "end" in self.told)
        return self.told

    @workflow.signal
    def tell(self, text: str) -> None:
        self.told.append(text)

    @workflow.update
    def count(self) -> int:
        return len(self.told)


@workflow.defn(sandboxed=False)
class LastWords:
    """Starts a child and signals another workflow in its last step."""

    @workflow.run
    async def run(self, other: str) -> str:
        child = f"{workflow.info().workflow_id}/child"
        asyncio.create_task(workflow.start_child_workflow(Told.run, id=child, parent_close_policy=ParentClosePolicy.ABANDON))  # noqa: RUF006 (the workflow ends first)
        asyncio.create_task(workflow.get_external_workflow_handle(other).signal("tell", "end"))  # noqa: RUF006 (the same)
        await asyncio.sleep(0)
        return child


@workflow.defn(sandboxed=False)
class Waiter:
    """Waits for its child for a while, and ends without it."""

    @workflow.run
    async def run(self) -> str:
        child = await workflow.start_child_workflow(Told.run, id=f"{workflow.info().workflow_id}/child",
                                                    parent_close_policy=ParentClosePolicy.ABANDON)
        ended, _ = await workflow.wait([child], timeout=1)
        return str(await child) if ended else "gave up"


@pytest.fixture
async def workers(client: Client, task_queue: str) -> AsyncIterator[None]:
    async with a_worker(client, task_queue, workflows=[Busy, Told, LastWords, Waiter], activities=[much]):
        yield


async def test_results_of_any_size_may_come_while_the_worker_is_busy(client: Client, workers: None, task_queue: str, workflow_id: str) -> None:
    total = await client.execute_workflow(Busy.run, 8, id=workflow_id, task_queue=task_queue)
    assert total == 8 * MEGABYTE


async def test_what_is_sent_in_the_last_step_arrives(client: Client, workers: None, task_queue: str, workflow_id: str) -> None:
    other = await client.start_workflow(Told.run, id=f"{workflow_id}/other", task_queue=task_queue)
    child = await client.execute_workflow(LastWords.run, other.id, id=workflow_id, task_queue=task_queue)
    assert await asyncio.wait_for(other.result(), 10) == ["end"]
    handle = client.get_workflow_handle(child)
    async def runs():
        try:
            return (await handle.describe()).status == WorkflowExecutionStatus.RUNNING
        except Exception:
            return False
    await eventually(runs)
    await handle.signal(Told.tell, "end")
    assert await asyncio.wait_for(handle.result(), 10) == ["end"]


async def test_a_reset_parent_learns_how_its_child_ended(client: Client, workers: None, task_queue: str, workflow_id: str) -> None:
    parent = await client.start_workflow(Waiter.run, id=workflow_id, task_queue=task_queue)
    assert await parent.result() == "gave up"
    child = client.get_workflow_handle(f"{workflow_id}/child")
    await child.signal(Told.tell, "end")
    await child.result()
    events = (await parent.fetch_history()).events
    completed = [e.event_id for e in events if e.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED]
    # The second task began with the child's start and armed the timer.
    reset = await client.workflow_service.reset_workflow_execution(ResetWorkflowExecutionRequest(
        namespace=client.namespace, workflow_execution=WorkflowExecution(workflow_id=workflow_id), reason="again",
        request_id=str(uuid.uuid4()), workflow_task_finish_event_id=completed[1]))
    again = client.get_workflow_handle(workflow_id, run_id=reset.run_id)
    assert await asyncio.wait_for(again.result(), 10) == "['end']"


async def test_a_batch_of_signals_carries_its_headers(client: Client, task_queue: str, workflow_id: str) -> None:
    handle = await client.start_workflow("Nobody", id=workflow_id, task_queue=task_queue)
    header = Header(fields={"trace": Payload(data=b"id")})
    await client.workflow_service.start_batch_operation(StartBatchOperationRequest(
        namespace=client.namespace, job_id=str(uuid.uuid4()), reason="hear", visibility_query=f"WorkflowId = '{workflow_id}'",
        signal_operation=BatchOperationSignal(signal="heard", identity="test", header=header)))

    async def heard():
        events = (await handle.fetch_history()).events
        return [e.workflow_execution_signaled_event_attributes for e in events
                if e.event_type == EventType.EVENT_TYPE_WORKFLOW_EXECUTION_SIGNALED]
    assert (await eventually(heard))[0].header == header
    await handle.terminate()


async def test_a_repeated_call_has_its_effect_once(client: Client, workers: None, task_queue: str, workflow_id: str) -> None:
    """The answer to each call is lost, and the workflow ends before it is repeated."""
    service, execution = client.workflow_service, WorkflowExecution(workflow_id=workflow_id)
    common = dict(namespace=client.namespace, identity="test")
    begin = dict(common, workflow_id=workflow_id, workflow_type=WorkflowType(name="Told"), task_queue=TaskQueue(name=task_queue))
    tell = [(await client.data_converter.encode(["end"]))[0]]

    def a_signal_with_start():
        request = SignalWithStartWorkflowExecutionRequest(**begin, request_id="with start", signal_name="tell")
        request.signal_input.payloads.extend(tell)
        return service.signal_with_start_workflow_execution(request)

    def a_start():
        return service.start_workflow_execution(StartWorkflowExecutionRequest(**begin, request_id="start"))

    def a_signal():
        request = SignalWorkflowExecutionRequest(**common, workflow_execution=execution, request_id="signal", signal_name="tell")
        request.input.payloads.extend(tell)
        return service.signal_workflow_execution(request)

    def a_cancel():
        request = RequestCancelWorkflowExecutionRequest(**common, workflow_execution=execution, request_id="cancel")
        return service.request_cancel_workflow_execution(request)

    first = (await a_signal_with_start()).run_id
    await client.get_workflow_handle(workflow_id, run_id=first).result()
    assert (await a_signal_with_start()).run_id == first
    second = (await a_start()).run_id
    assert second != first
    await a_signal()
    await client.get_workflow_handle(workflow_id, run_id=second).result()
    third = await client.start_workflow(Told.run, id=workflow_id, task_queue=task_queue)
    await a_cancel()
    await third.terminate()
    last = await client.start_workflow(Told.run, id=workflow_id, task_queue=task_queue)
    assert (await a_signal_with_start()).run_id == first
    assert (await a_start()).run_id == second
    await a_signal()
    await a_cancel()
    events = [e.event_type for e in (await last.fetch_history()).events]
    assert EventType.EVENT_TYPE_WORKFLOW_EXECUTION_SIGNALED not in events
    assert EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CANCEL_REQUESTED not in events
    assert (await last.describe()).run_id == last.first_execution_run_id
    await last.terminate()


async def test_a_repeated_update_with_start_answers_what_it_did(client: Client, workers: None, task_queue: str, workflow_id: str) -> None:
    """The answer is lost, the workflow ends, and another one is there when the call is repeated."""
    execution = WorkflowExecution(workflow_id=workflow_id)
    begin = StartWorkflowExecutionRequest(
        namespace=client.namespace, workflow_id=workflow_id, workflow_type=WorkflowType(name="Told"), request_id="start",
        task_queue=TaskQueue(name=task_queue),
        workflow_id_conflict_policy=WorkflowIdConflictPolicy.WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING)
    update = UpdateWorkflowExecutionRequest(
        namespace=client.namespace, workflow_execution=execution,
        request=Request(meta=Meta(update_id="update"), input=Input(name="count")),
        wait_policy=WaitPolicy(
            lifecycle_stage=UpdateWorkflowExecutionLifecycleStage.UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_COMPLETED))
    operation = ExecuteMultiOperationRequest.Operation

    async def call():
        answer = await client.workflow_service.execute_multi_operation(ExecuteMultiOperationRequest(
            namespace=client.namespace, operations=[operation(start_workflow=begin), operation(update_workflow=update)]))
        return answer.responses[0].start_workflow.run_id, answer.responses[1].update_workflow.outcome

    first = await call()
    await client.get_workflow_handle(workflow_id).signal("tell", "end")
    await client.get_workflow_handle(workflow_id, run_id=first[0]).result()
    assert await call() == first
    last = await client.start_workflow(Told.run, id=workflow_id, task_queue=task_queue)
    assert await call() == first
    await last.terminate()
