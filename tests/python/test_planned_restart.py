"""A server that is stopped in order and started again shows no error to a client that waits in a long poll."""

import asyncio
from pathlib import Path

from conftest import a_worker
from support import Server
from temporalio import workflow
from temporalio.client import Client, WorkflowUpdateStage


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


async def test_results_are_waited_for_across_a_restart(tmp_path: Path, task_queue: str) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        async with a_worker(client, task_queue, [Gate], []):
            handle = await client.start_workflow(Gate.run, id="gate", task_queue=task_queue)
            update = await handle.start_update(Gate.enter, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
            results = asyncio.gather(client.get_workflow_handle("gate").result(), handle.result(), update.result(),
                                     handle.execute_update(Gate.enter))
            # The SDK retries an error only within 10 seconds of a call's beginning.
            await asyncio.sleep(11)
            await asyncio.to_thread(server.stop)
            await asyncio.to_thread(server.start, 30)
            await handle.signal(Gate.open)
            assert await asyncio.wait_for(results, 60) == ["ended", "ended", "entered", "entered"]
