"""A worker that is stopped while there is work: its polls end at once, and no task is lost with them."""

import asyncio
import time
from datetime import timedelta

from conftest import a_worker
from support import eventually
from temporalio import activity, workflow
from temporalio.api.enums.v1 import EventType
from temporalio.api.workflowservice.v1 import (
    DescribeNamespaceRequest,
    DescribeTaskQueueRequest,
    PollActivityTaskQueueRequest,
    ShutdownWorkerRequest,
)
from temporalio.client import Client

LOST = (EventType.EVENT_TYPE_WORKFLOW_TASK_TIMED_OUT, EventType.EVENT_TYPE_WORKFLOW_TASK_FAILED, EventType.EVENT_TYPE_ACTIVITY_TASK_TIMED_OUT)
TASK_TIMEOUT = timedelta(minutes=2)
"""Longer than the test. A task that is on its way while the Python SDK stops may stay started until its time-out, with Temporal too."""


@activity.defn
async def nothing() -> None:
    pass


@workflow.defn(sandboxed=False)
class Busy:
    @workflow.run
    async def run(self) -> None:
        while not workflow.info().is_continue_as_new_suggested():
            await workflow.execute_activity(nothing, start_to_close_timeout=TASK_TIMEOUT)


async def test_a_worker_stops_at_once_and_loses_nothing(client: Client, task_queue: str, workflow_id: str) -> None:
    described = await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace="default"))
    assert described.namespace_info.capabilities.worker_poll_complete_on_shutdown
    handles = [await client.start_workflow(Busy.run, id=f"{workflow_id}-{n}", task_queue=task_queue, task_timeout=TASK_TIMEOUT) for n in range(5)]
    for _ in range(4):
        async with a_worker(client, task_queue, workflows=[Busy], activities=[nothing]):
            await asyncio.sleep(1)
            for handle in handles:
                await eventually(handle.describe, lambda described: described.history_length > 20)
            begun = time.monotonic()
        assert time.monotonic() - begun < 5
    for handle in handles:
        events = (await handle.fetch_history()).events
        assert len(events) > 20
        assert not [event for event in events if event.event_type in LOST]
        await handle.terminate()


async def test_an_idle_worker_stops_at_once(client: Client, task_queue: str) -> None:
    async with a_worker(client, task_queue, workflows=[Busy], activities=[nothing]):
        for kind in "TASK_QUEUE_TYPE_WORKFLOW", "TASK_QUEUE_TYPE_ACTIVITY":
            request = DescribeTaskQueueRequest(namespace="default", task_queue={"name": task_queue}, task_queue_type=kind)
            await eventually(lambda request=request: client.workflow_service.describe_task_queue(request), lambda seen: seen.pollers)
        begun = time.monotonic()
    assert time.monotonic() - begun < 5


async def test_a_long_instance_key_and_a_large_last_heartbeat_are_taken_as_by_earlier_releases(client: Client, task_queue: str) -> None:
    await client.start_activity("nothing", id=task_queue, task_queue=task_queue, start_to_close_timeout=timedelta(seconds=5))
    poll = PollActivityTaskQueueRequest(namespace="default", task_queue={"name": task_queue}, worker_instance_key="k" * 5_000)
    assert (await client.workflow_service.poll_activity_task_queue(poll)).activity_id == task_queue
    heartbeat = {"worker_instance_key": task_queue, "worker_identity": "w" * 100_000}
    await client.workflow_service.shutdown_worker(ShutdownWorkerRequest(namespace="default", worker_heartbeat=heartbeat))
