"""Thousands of callers that wait for the result of one workflow, with raw gRPC over a few connections."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import grpc
from raw_calls import OPTIONS
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import EventType, HistoryEventFilterType
from temporalio.api.workflowservice.v1 import GetWorkflowExecutionHistoryRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import WorkflowHandle

PER_CONNECTION = 250
ANSWERED_WITHIN_S = 60.0


@asynccontextmanager
async def waiting(address: str, handle: WorkflowHandle, count: int) -> AsyncIterator[None]:
    """They wait during the block. Then the workflow is terminated, and each must learn that without having seen an error."""
    callers: list[asyncio.Task[str]] = []
    async with AsyncExitStack() as stack:
        try:
            for _ in range(count // PER_CONNECTION):
                stub = WorkflowServiceStub(await stack.enter_async_context(grpc.aio.insecure_channel(address, OPTIONS)))
                callers += [asyncio.create_task(_wait(stub, handle.id)) for _ in range(PER_CONNECTION)]
                # A ramp: the subject is calls that wait, and not a burst of new ones.
                await asyncio.sleep(0.25)
            yield
            await handle.terminate()
            outcomes = Counter(await asyncio.wait_for(asyncio.gather(*callers), ANSWERED_WITHIN_S))
            assert outcomes == {"EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED": count}, outcomes
        finally:
            for caller in callers:
                caller.cancel()


async def _wait(stub: WorkflowServiceStub, workflow_id: str) -> str:
    request = GetWorkflowExecutionHistoryRequest(
        namespace="default", execution=WorkflowExecution(workflow_id=workflow_id), wait_new_event=True,
        history_event_filter_type=HistoryEventFilterType.HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT)
    while True:
        try:
            page = await stub.GetWorkflowExecutionHistory(request, timeout=70)
        except grpc.aio.AioRpcError as error:
            return f"{error.code().name}: {error.details()}"
        if page.history.events:
            return EventType.Name(page.history.events[-1].event_type)
        if not page.next_page_token:
            return "the history ended without a result"
        request.next_page_token = page.next_page_token
