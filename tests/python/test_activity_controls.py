"""Stuck activities, lost workers, pushed cancellations and paged completions. The conformance suite has standalone activities and rules."""

import asyncio
import os
import sys
import uuid
from collections.abc import Iterator
from datetime import timedelta

import pytest
from support import Server, eventually
from temporalio import activity, workflow
from temporalio.api.command.v1 import Command, RecordMarkerCommandAttributes
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.api.enums.v1 import CommandType, WorkflowTaskFailedCause
from temporalio.api.namespace.v1 import UpdateNamespaceInfo
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest,
    TriggerWorkflowRuleRequest,
    UpdateNamespaceRequest,
)
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

HOUR = timedelta(hours=1)
SOON = RetryPolicy(initial_interval=timedelta(milliseconds=20), backoff_coefficient=1)
SWITCHES = ["history.enableWorkflowTaskCompletionPagination=true", "system.transactionSizeLimit=8000000", "frontend.WorkerCommandsEnabled=true"]

DOOMED_WORKER = """
import asyncio, sys
from datetime import timedelta
from temporalio import activity
from temporalio.client import Client
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.worker import Worker

@activity.defn
async def attempt():
    print("started", flush=True)
    await asyncio.sleep(3600)

async def main():
    runtime = Runtime(telemetry=TelemetryConfig(), worker_heartbeat_interval=timedelta(seconds=1))
    client = await Client.connect(sys.argv[1], namespace="watched", runtime=runtime)
    await Worker(client, task_queue="doomed", activities=[attempt]).run()

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def switched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    flags = [word for switch in SWITCHES for word in ("--dynamic-config-value", switch)]
    with Server("--namespace", "watched", *flags, log=tmp_path_factory.mktemp("controls") / "log") as server:
        yield server


@workflow.defn(sandboxed=False)
class Once:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity("step", start_to_close_timeout=HOUR, retry_policy=SOON)


async def test_a_filter_finds_what_keeps_failing_until_it_succeeds(switched: Server) -> None:
    client, is_broken = await Client.connect(switched.address), True

    @activity.defn
    async def step() -> None:
        if is_broken:
            raise ValueError("broken")

    async def stuck() -> list[str]:
        query = "MainstayActivityFailures >= 5"
        return [run.id async for run in client.list_workflows(query)] + [run.activity_id async for run in client.list_activities(query)]

    async def are_both_found() -> bool:
        return await stuck() == ["stuck", "alone"]

    async with Worker(client, task_queue="stuck", workflows=[Once], activities=[step]):
        run = await client.start_workflow(Once.run, id="stuck", task_queue="stuck")
        alone = await client.start_activity(step, id="alone", task_queue="stuck", start_to_close_timeout=HOUR, retry_policy=SOON)
        await eventually(are_both_found, within_s=30)
        is_broken = False
        await asyncio.gather(run.result(), alone.result())
    assert await stuck() == []


async def set_timeout(client: Client, text: str) -> None:
    info = UpdateNamespaceInfo(data={"mainstay.lostWorkerTimeout": text})
    await client.workflow_service.update_namespace(UpdateNamespaceRequest(namespace="watched", update_info=info))


async def test_the_attempt_of_a_killed_worker_is_retried_and_that_of_a_live_one_is_not(switched: Server) -> None:
    client = await Client.connect(switched.address, namespace="watched")
    await set_timeout(client, "5s")
    handle = await client.start_activity("attempt", id="job", task_queue="doomed", start_to_close_timeout=HOUR, retry_policy=SOON)
    doomed = await asyncio.create_subprocess_exec(sys.executable, "-c", DOOMED_WORKER, switched.address, stdout=asyncio.subprocess.PIPE, env=os.environ)
    try:
        assert await asyncio.wait_for(doomed.stdout.readline(), 60) == b"started\n"
        await asyncio.sleep(8)
        assert (await handle.describe()).attempt == 1
    finally:
        doomed.kill()
        await doomed.wait()

    @activity.defn
    async def attempt() -> int:
        return activity.info().attempt

    async with Worker(client, task_queue="doomed", activities=[attempt]):
        assert await asyncio.wait_for(handle.result(), 60) == 2


@pytest.mark.parametrize("text", ["30", "-5s", "5m", "soon"])
async def test_a_bad_timeout_is_refused(switched: Server, text: str) -> None:
    with pytest.raises(RPCError, match="must be between 1s and 4m"):
        await set_timeout(await Client.connect(switched.address), text)


async def test_a_cancellation_reaches_an_activity_that_sends_no_heartbeat(switched: Server) -> None:
    runtime = Runtime(telemetry=TelemetryConfig(), worker_heartbeat_interval=timedelta(seconds=1))
    client, started, canceled = await Client.connect(switched.address, runtime=runtime), asyncio.Event(), asyncio.Event()

    @activity.defn
    async def step() -> None:
        started.set()
        try:
            await asyncio.sleep(3600)
        finally:
            canceled.set()

    async with Worker(client, task_queue="pushed", workflows=[Once], activities=[step]), asyncio.timeout(60):
        handle = await client.start_workflow(Once.run, id="pushed", task_queue="pushed")
        await started.wait()
        await handle.cancel()
        await canceled.wait()


class PagedTask:
    """A workflow task that is completed in pages, each with a marker of 1.5 MB."""

    async def begin(self, server: Server) -> PagedTask:
        self.client, name = await Client.connect(server.address), str(uuid.uuid4())
        self.handle = await self.client.start_workflow("paged", id=name, task_queue=name, task_timeout=timedelta(minutes=1))
        poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=name))
        self.token = (await self.client.workflow_service.poll_workflow_task_queue(poll)).task_token
        return self

    async def send(self, number: int, is_last: bool = False) -> None:
        marker = RecordMarkerCommandAttributes(marker_name=str(number), details={"data": Payloads(payloads=[Payload(data=bytes(1_500_000))])})
        command = Command(command_type=CommandType.COMMAND_TYPE_RECORD_MARKER, record_marker_command_attributes=marker)
        await self.client.workflow_service.respond_workflow_task_completed(RespondWorkflowTaskCompletedRequest(
            namespace="default", task_token=self.token, commands=[command], page_number=number, intermediate_page=not is_last))

    async def attributes(self, name: str) -> list:
        return [getattr(event, name) async for event in self.handle.fetch_history_events() if event.HasField(name)]


async def test_pages_make_one_completion_and_are_sent_again_if_one_is_lost(switched: Server) -> None:
    task = await PagedTask().begin(switched)
    await task.send(0)
    with pytest.raises(RPCError) as lost:
        await task.send(3, is_last=True)
    assert lost.value.status == RPCStatusCode.ABORTED
    assert lost.value.grpc_status.details[0].type_url.endswith("WorkflowTaskCompletionBufferLostFailure")
    for number in (2, 0, 1):
        await task.send(number)
    assert await task.attributes("marker_recorded_event_attributes") == []
    await task.send(3, is_last=True)
    assert [marker.marker_name for marker in await task.attributes("marker_recorded_event_attributes")] == list("0123")


async def test_pages_beyond_the_limit_fail_the_task(switched: Server) -> None:
    task = await PagedTask().begin(switched)
    with pytest.raises(RPCError, match=r"over 8000000 bytes, which is the limit \(system\.transactionSizeLimit\)"):
        for number in range(6):
            await task.send(number)
    (failed,) = await task.attributes("workflow_task_failed_event_attributes")
    assert failed.cause == WorkflowTaskFailedCause.WORKFLOW_TASK_FAILED_CAUSE_REQUEST_TOO_LARGE


async def test_a_method_that_is_not_served_names_what_to_use(switched: Server) -> None:
    client = await Client.connect(switched.address)
    with pytest.raises(RPCError, match="Use CreateWorkflowRule"):
        await client.workflow_service.trigger_workflow_rule(TriggerWorkflowRuleRequest(namespace="default"))
