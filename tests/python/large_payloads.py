"""Workflows that carry payloads near the highest limit on every way that a payload can take."""

import hashlib
import random
from datetime import timedelta

from support import eventually
from temporalio import activity, workflow
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleSpec, WorkflowHandle
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

MIB = 1 << 20
LARGEST = 16 * MIB - 1_024
"""Just within the limit, also for an update, where the SDK counts the whole message that accepts it."""
RAISED = ["--dynamic-config-value", "limit.blobSize.error=16MiB", "--dynamic-config-value", "limit.historySize.error=256MiB"]
QUEUE = "large"
PATIENT = timedelta(seconds=60)


def blob(seed: int, size: int = LARGEST) -> bytes:
    """Bytes that nothing can compress."""
    return random.Random(seed).randbytes(size)


def digest(data: bytes) -> str:
    """Compared instead of the bytes, which a failed assertion would print."""
    return hashlib.sha256(data).hexdigest()


@activity.defn
async def reverse(data: bytes) -> bytes:
    return data[::-1]


@activity.defn
async def resume(data: bytes) -> str:
    """Its second attempt gets the input and the heartbeat of the first in one task."""
    if not activity.info().heartbeat_details:
        activity.heartbeat(data[::-1])
        raise ApplicationError("again")
    return digest(data + activity.info().heartbeat_details[0])


@workflow.defn
class Reverse:
    @workflow.run
    async def run(self, data: bytes) -> bytes:
        return await workflow.execute_activity(reverse, data, start_to_close_timeout=PATIENT)


@workflow.defn
class Echo:
    @workflow.run
    async def run(self, data: bytes) -> bytes:
        return data


@workflow.defn
class Keeper:
    """Keeps what it is sent. Then it passes that through an activity and a child, and on to its next run."""

    def __init__(self) -> None:
        self.kept, self.may_end = b"", False

    @workflow.run
    async def run(self, data: bytes, digests: list[str]) -> list[str]:
        if digests:
            return [*digests, digest(data)]
        await workflow.wait_condition(lambda: self.may_end)
        soon = RetryPolicy(initial_interval=timedelta(milliseconds=10))
        resumed = await workflow.execute_activity(resume, self.kept, start_to_close_timeout=PATIENT, retry_policy=soon)
        echoed = await workflow.execute_child_workflow(Echo.run, data, task_timeout=PATIENT)
        workflow.continue_as_new(args=[echoed, [resumed]])

    @workflow.signal
    def keep(self, data: bytes) -> None:
        self.kept = data

    @workflow.update
    def swap(self, data: bytes) -> bytes:
        data, self.kept = self.kept, data
        return data

    @workflow.query
    def show(self) -> bytes:
        return self.kept

    @workflow.signal
    def end(self) -> None:
        self.may_end = True


def worker(client: Client) -> Worker:
    # `debug_mode`: copying so many bytes on a busy machine is no deadlock.
    return Worker(client, task_queue=QUEUE, workflows=[Reverse, Echo, Keeper], activities=[reverse, resume],
                  workflow_runner=UnsandboxedWorkflowRunner(), debug_mode=True)


async def begin_keeper(client: Client) -> None:
    """Input, signal, update and query."""
    keeper = await client.start_workflow(Keeper.run, args=[blob(1), []], id="keeper", task_queue=QUEUE, task_timeout=PATIENT)
    await keeper.signal(Keeper.keep, blob(2))
    assert digest(await keeper.execute_update(Keeper.swap, blob(3))) == digest(blob(2))
    assert digest(await keeper.query(Keeper.show)) == digest(blob(3))


async def end_keeper(client: Client) -> None:
    """Activity input, heartbeat, child and continue-as-new."""
    keeper = client.get_workflow_handle("keeper")
    await keeper.signal(Keeper.end)
    assert await keeper.result() == [digest(blob(3) + blob(3)[::-1]), digest(blob(1))]


async def run_schedule(client: Client) -> None:
    """The first event of its second run has the input and the result of the first run."""
    action = ScheduleActionStartWorkflow(Echo.run, blob(4), id="scheduled", task_queue=QUEUE, task_timeout=PATIENT)
    schedule = await client.create_schedule("large", Schedule(action, ScheduleSpec()))
    for count in (1, 2):
        await schedule.trigger()
        described = await eventually(
            schedule.describe, lambda seen, count=count: len(seen.info.recent_actions) == count and not seen.info.running_actions, within_s=600
        )
    last = client.get_workflow_handle(described.info.recent_actions[-1].action.workflow_id)
    started = (await last.fetch_history()).events[0].workflow_execution_started_event_attributes
    found = [started.input.payloads[0].data, started.last_completion_result.payloads[0].data, await last.result()]
    assert [digest(data) for data in found] == [digest(blob(4))] * 3


async def history_digest(handle: WorkflowHandle) -> str:
    events = (await handle.fetch_history()).events
    return digest(b"".join(event.SerializeToString(deterministic=True) for event in events))
