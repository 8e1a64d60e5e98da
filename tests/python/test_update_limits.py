"""The limits of a run's updates are settings, for the whole server and for each namespace."""

import asyncio
from collections.abc import Iterator

import pytest
from conftest import a_worker
from support import Server
from temporalio import workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import UpdateWorkflowExecutionRequest
from temporalio.client import Client, WorkflowUpdateHandle, WorkflowUpdateStage
from temporalio.service import RPCError, RPCStatusCode

CALLERS = 25
SETTINGS = """
history.maxInFlightUpdates:
  - value: 100
  - value: 2
    constraints: {namespace: narrow}
history.maxTotalUpdates:
  - value: 5
    constraints: {namespace: narrow}
"""


@workflow.defn(sandboxed=False)
class Lock:
    def __init__(self) -> None:
        self.is_held = False

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.update
    async def take(self) -> None:
        while self.is_held:
            await workflow.wait_condition(lambda: not self.is_held)
        self.is_held = True

    @workflow.update
    def release(self) -> None:
        self.is_held = False


@pytest.fixture(scope="module")
def configured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    scratch = tmp_path_factory.mktemp("update-limits")
    (scratch / "dynamic.yaml").write_text(SETTINGS)
    with Server("--namespace", "narrow", "--dynamic-config-file", str(scratch / "dynamic.yaml"), log=scratch / "server.log") as server:
        yield server


async def refusal_of_one_more(client: Client, workflow_id: str) -> RPCError:
    """Without the SDK's retries."""
    request = UpdateWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=WorkflowExecution(workflow_id=workflow_id),
                                             request={"meta": {"update_id": "more"}, "input": {"name": "release"}})
    with pytest.raises(RPCError) as refused:
        await client.workflow_service.update_workflow_execution(request, retry=False)
    return refused.value


async def test_25_callers_take_and_release_a_lock(configured: Server, task_queue: str, workflow_id: str) -> None:
    """With the default of ten, the callers that wait fill all places, and the release is refused."""
    client = await Client.connect(configured.address)
    async with a_worker(client, task_queue, workflows=[Lock]):
        lock = await client.start_workflow(Lock.run, id=workflow_id, task_queue=task_queue)
        await lock.execute_update(Lock.take)
        starts = [lock.start_update(Lock.take, wait_for_stage=WorkflowUpdateStage.ACCEPTED) for _ in range(CALLERS)]
        waiting = await asyncio.wait_for(asyncio.gather(*starts), 30)

        async def hold_and_release(taking: WorkflowUpdateHandle) -> None:
            await taking.result()
            await lock.execute_update(Lock.release)

        await lock.execute_update(Lock.release)
        await asyncio.wait_for(asyncio.gather(*map(hold_and_release, waiting)), 60)


async def test_a_namespace_has_its_own_limit_of_updates_in_flight(configured: Server, task_queue: str, workflow_id: str) -> None:
    client = await Client.connect(configured.address, namespace="narrow")
    async with a_worker(client, task_queue, workflows=[Lock]):
        lock = await client.start_workflow(Lock.run, id=workflow_id, task_queue=task_queue)
        await lock.execute_update(Lock.take)
        for _ in range(2):
            await lock.start_update(Lock.take, wait_for_stage=WorkflowUpdateStage.ACCEPTED)

        refusal = await refusal_of_one_more(client, workflow_id)
        assert refusal.status == RPCStatusCode.RESOURCE_EXHAUSTED
        assert "in-flight updates has been reached (2)" in refusal.message


async def test_a_namespace_has_its_own_limit_of_all_updates(configured: Server, task_queue: str, workflow_id: str) -> None:
    client = await Client.connect(configured.address, namespace="narrow")
    async with a_worker(client, task_queue, workflows=[Lock]):
        lock = await client.start_workflow(Lock.run, id=workflow_id, task_queue=task_queue)
        for _ in range(5):
            await lock.execute_update(Lock.release)

        refusal = await refusal_of_one_more(client, workflow_id)
        assert refusal.status == RPCStatusCode.FAILED_PRECONDITION
        assert "total updates has been reached (5)" in refusal.message

    # With a workflow task on its way, the run may be about to continue as new. So SDKs are told to retry.
    await lock.signal("wake")
    refusal = await refusal_of_one_more(client, workflow_id)
    assert refusal.status == RPCStatusCode.RESOURCE_EXHAUSTED
    assert "total updates has been reached (5)" in refusal.message
