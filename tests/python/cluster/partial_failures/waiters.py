"""Thousands of callers that wait for the result of one workflow, with raw gRPC over a few connections.

They are in processes of their own in the node's namespace, so that they delay neither the test's probes nor its port forwarding.
"""

import asyncio
import gc
import json
import os
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import grpc
from raw_calls import OPTIONS
from support import eventually
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import EventType, HistoryEventFilterType
from temporalio.api.workflowservice.v1 import GetWorkflowExecutionHistoryRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import WorkflowHandle

from .network import inside
from .nodes import NamespacedNodes

PROCESSES = 2
PER_CONNECTION = 250
RAMP_S = 20.0
"""The subject is calls that wait, and not a burst of new ones. A ramp as long as a long poll spreads their renewals evenly."""
ANSWERED_WITHIN_S = 120.0


@asynccontextmanager
async def waiting(nodes: NamespacedNodes, number: int, handle: WorkflowHandle, count: int) -> AsyncIterator[None]:
    """They wait during the block. Then the workflow is terminated, and each must learn that without having seen an error."""
    command = [*inside(nodes.network.namespaces[number]), sys.executable, "-m", __name__, nodes.servers[number].address, handle.id,
               str(count // PROCESSES)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    processes: list[asyncio.subprocess.Process] = []
    try:
        for _ in range(PROCESSES):
            processes.append(await asyncio.create_subprocess_exec(*command, env=environment, stdout=asyncio.subprocess.PIPE))
        # At any moment a few are between two polls.
        await eventually(lambda: sum(nodes.metric(number, "service_pending_requests", "GetWorkflowExecutionHistory")),
                         lambda pending: pending >= 0.95 * count, what=f"{count} calls wait", within_s=ANSWERED_WITHIN_S)
        yield
        await handle.terminate()
        outputs = await asyncio.wait_for(asyncio.gather(*(process.communicate() for process in processes)), ANSWERED_WITHIN_S)
        outcomes = sum((Counter(json.loads(output)) for output, _ in outputs), Counter())
        assert outcomes == {"EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED": count}, outcomes
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.wait()


async def _wait_all(address: str, workflow_id: str, count: int) -> Counter[str]:
    callers: list[asyncio.Task[str]] = []
    async with AsyncExitStack() as stack:
        for _ in range(count // PER_CONNECTION):
            stub = WorkflowServiceStub(await stack.enter_async_context(grpc.aio.insecure_channel(address, OPTIONS)))
            callers += [asyncio.create_task(_wait(stub, workflow_id)) for _ in range(PER_CONNECTION)]
            await asyncio.sleep(RAMP_S * PER_CONNECTION / count)
        return Counter(await asyncio.gather(*callers))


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


if __name__ == "__main__":
    # Full collections of so many live calls would take more time than the calls.
    gc.set_threshold(100_000)
    print(json.dumps(asyncio.run(_wait_all(sys.argv[1], sys.argv[2], int(sys.argv[3])))))
