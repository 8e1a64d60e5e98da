"""The last 16 bytes of activities' task tokens rise. The simulator checks that through changes of leaders, splits and restores."""

from datetime import timedelta
from itertools import pairwise
from pathlib import Path

from support import Server
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

tokens: list[bytes] = []


@activity.defn
async def write() -> None:
    tokens.append(activity.info().task_token[-16:])
    assert activity.info().attempt == 2


@workflow.defn
class Writer:
    @workflow.run
    async def run(self) -> None:
        policy = RetryPolicy(initial_interval=timedelta(milliseconds=1))
        await workflow.execute_activity(write, start_to_close_timeout=timedelta(seconds=10), retry_policy=policy)


async def test_tokens_rise_through_retries_resets_and_restarts(tmp_path: Path) -> None:
    for life in ["first", "second"]:
        with Server(data_dir=tmp_path / "data") as server:
            client = await Client.connect(server.address)
            async with Worker(client, task_queue="q", workflows=[Writer], activities=[write], workflow_runner=UnsandboxedWorkflowRunner()):
                await client.execute_workflow(Writer.run, id="writer", task_queue="q")
                execution = WorkflowExecution(workflow_id="writer")
                reset = ResetWorkflowExecutionRequest(namespace="default", workflow_execution=execution, workflow_task_finish_event_id=4, request_id=life)
                await client.workflow_service.reset_workflow_execution(reset)
                await client.get_workflow_handle("writer").result()
    assert len(tokens) == 8 and all(earlier < later for earlier, later in pairwise(tokens))
