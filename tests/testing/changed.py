"""One workflow under many type names. With CHANGED=1 each name makes the change to the code that it says. SHIPMENT=patched or
SHIPMENT=unpatched adds an activity to a task that had no commands.

`changed.py` is the worker. `changed.py record` makes an open and a closed run of each type, and `changed.py replayer` prints for each type how
many of them the SDK's own replayer refuses.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RawValue
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner, Worker

QUEUE = "changed"
TIMEOUT = timedelta(seconds=10)
CHANGES = """activity_added activity_removed activity_renamed activities_swapped activities_in_parallel activity_made_local
local_activity_made_remote local_activity_removed timer_added timer_removed timer_made_activity child_renamed child_removed child_id_changed
child_signal_removed patch_removed patch_renamed memo_removed update_adds_activity update_drops_activity timer_not_cancelled completes_early
activity_added_before_wait activity_added_before_end continues_as_new nothing""".split()  # noqa: SIM905


def makes(change: str) -> bool:
    return os.environ.get("CHANGED") == "1" and workflow.info().workflow_type == change


@activity.defn(dynamic=True)
async def step(_arguments: Sequence[RawValue]) -> None:
    if witness := os.environ.get("ACTIVITY_WITNESS"):
        await asyncio.to_thread(Path(witness).write_text, activity.info().activity_type)


async def remote(name: str) -> None:
    await workflow.execute_activity(name, start_to_close_timeout=TIMEOUT)


async def local(name: str) -> None:
    await workflow.execute_local_activity(name, start_to_close_timeout=TIMEOUT)


@workflow.defn
class Shipment:
    is_due = False
    first_task_s = 0.0

    @workflow.run
    async def run(self) -> None:
        time.sleep(self.first_task_s)  # noqa: ASYNC251
        if (added := os.environ.get("SHIPMENT")) and (added == "unpatched" or workflow.patched("weigh")):
            await remote("weigh")
        await workflow.wait_condition(lambda: self.is_due)

    @workflow.signal
    def go(self) -> None:
        self.is_due = True


@workflow.defn(dynamic=True)
class Order:
    stage = "new"
    is_closed = False

    @workflow.run
    async def run(self, _arguments: Sequence[RawValue]) -> str:
        if makes("activity_added"):
            await remote("audit")
        if not makes("activity_removed"):
            await remote("hold" if makes("activity_renamed") else "reserve")
        self.stage = "reserved"
        if makes("activities_in_parallel"):
            await asyncio.gather(remote("charge"), remote("pack"))
        else:
            for name in ["pack", "charge"] if makes("activities_swapped") else ["charge", "pack"]:
                await (local if makes("activity_made_local") else remote)(name)
        self.stage = "packed"
        if not makes("local_activity_removed"):
            await (remote if makes("local_activity_made_remote") else local)("label")
        for _ in range(2 if makes("timer_added") else 0 if makes("timer_removed") else 1):
            await (remote("wait") if makes("timer_made_activity") else workflow.sleep(0.01))
        await self.ship()
        if not makes("patch_removed") and workflow.patched("other" if makes("patch_renamed") else "notify"):
            await remote("notify")
        if not makes("memo_removed"):
            workflow.upsert_memo({"stage": "shipped"})
        await remote("report")
        self.stage = "shipped"
        if makes("completes_early"):
            return self.stage
        await self.await_close()
        if makes("activity_added_before_end"):
            await remote("audit")
        if makes("continues_as_new"):
            workflow.continue_as_new()
        return self.stage

    async def ship(self) -> None:
        if not makes("child_removed"):
            child_id = workflow.info().workflow_id + ("/parcel" if makes("child_id_changed") else "/shipment")
            child = await workflow.start_child_workflow("Parcel" if makes("child_renamed") else "Shipment", id=child_id)
            if not makes("child_signal_removed"):
                await child.signal("go")
            await child

    async def await_close(self) -> None:
        deadline = asyncio.create_task(workflow.sleep(3600))
        await workflow.wait_condition(lambda: self.stage == "rated")
        if makes("activity_added_before_wait"):
            await remote("audit")
        await workflow.wait_condition(lambda: self.is_closed)
        if not makes("timer_not_cancelled"):
            deadline.cancel()
        await remote("archive")

    @workflow.update
    async def rate(self) -> None:
        await workflow.wait_condition(lambda: self.stage == "shipped")
        for _ in range(2 if makes("update_adds_activity") else 0 if makes("update_drops_activity") else 1):
            await remote("thank")
        self.stage = "rated"

    @workflow.signal
    def close(self) -> None:
        self.is_closed = True

    @workflow.query
    def status(self) -> str:
        return self.stage


def worker(client: Client) -> Worker:
    runner, cached = UnsandboxedWorkflowRunner(), int(os.environ.get("CACHED_WORKFLOWS", "1000"))
    return Worker(client, task_queue=QUEUE, workflows=[Order, Shipment], activities=[step], workflow_runner=runner, max_cached_workflows=cached)


async def order(client: Client, change: str, state: str) -> None:
    run = await client.start_workflow(change, id=f"{change}-{state}", task_queue=QUEUE)
    await run.execute_update("rate")
    if state == "closed":
        await run.signal("close")
        await run.result()


async def main(task: str = "work") -> None:
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], namespace=os.environ.get("TEMPORAL_NAMESPACE", "default"))
    if task == "record":
        async with worker(client):
            await asyncio.gather(*(order(client, change, state) for change in CHANGES for state in ("open", "closed")))
    elif task == "replayer":
        replayer, refused = Replayer(workflows=[Order], workflow_runner=UnsandboxedWorkflowRunner()), dict.fromkeys(CHANGES, 0)
        for change in CHANGES:
            for state in ("open", "closed"):
                history = await client.get_workflow_handle(f"{change}-{state}").fetch_history()
                refused[change] += (await replayer.replay_workflow(history, raise_on_replay_failure=False)).replay_failure is not None
        print(json.dumps(refused), flush=True)
    else:
        await worker(client).run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
    # The SDK's threads now and then crash an interpreter that shuts down.
    os._exit(0)
