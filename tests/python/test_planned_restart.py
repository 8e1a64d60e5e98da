"""A server that is stopped in order and started again shows no error to a client that waits in a long poll."""

import asyncio
from pathlib import Path

from conftest import a_worker
from support import Server, eventually
from temporalio import workflow
from temporalio.client import Client, WithStartWorkflowOperation, WorkflowHandle, WorkflowUpdateStage
from temporalio.common import WorkflowIDConflictPolicy


@workflow.defn(sandboxed=False)
class Gate:
    def __init__(self) -> None:
        self.is_open = False

    @workflow.run
    async def run(self) -> str:
        await workflow.wait_condition(lambda: self.is_open and workflow.all_handlers_finished())
        return "ended"

    @workflow.signal
    def open(self) -> None:
        self.is_open = True

    @workflow.update
    async def enter(self) -> str:
        await workflow.wait_condition(lambda: self.is_open)
        return "entered"


async def has_accepted_an_update(handle: WorkflowHandle) -> bool:
    return any(event.HasField("workflow_execution_update_accepted_event_attributes") for event in (await handle.fetch_history()).events)


async def test_results_are_waited_for_across_a_restart(tmp_path: Path, task_queue: str) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        async with a_worker(client, task_queue, [Gate], []):
            handle = await client.start_workflow(Gate.run, id="gate", task_queue=task_queue)
            update = await handle.start_update(Gate.enter, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
            results = asyncio.gather(client.get_workflow_handle("gate").result(), handle.result(), update.result(),
                                     handle.execute_update(Gate.enter))
            # Its queue has no worker until after the restart.
            start = WithStartWorkflowOperation(Gate.run, id="late", task_queue=f"{task_queue}-late", id_conflict_policy=WorkflowIDConflictPolicy.FAIL)
            with_start = asyncio.create_task(client.execute_update_with_start_workflow(Gate.enter, start_workflow_operation=start))
            # The SDK retries an error only within 10 seconds of a call's beginning.
            await asyncio.sleep(11)
            await asyncio.to_thread(server.stop)
            await asyncio.to_thread(server.start, 30)
            await handle.signal(Gate.open)
            assert await asyncio.wait_for(results, 60) == ["ended", "ended", "entered", "entered"]
        async with a_worker(client, f"{task_queue}-late", [Gate], []):
            late = await asyncio.wait_for(start.workflow_handle(), 60)
            await eventually(lambda: has_accepted_an_update(late), within_s=10)
            await late.signal(Gate.open)
            assert await asyncio.wait_for(with_start, 60) == "entered"
