"""`mainstay workflow fork`."""

import asyncio
import re
import subprocess
from collections.abc import AsyncIterator
from unittest import mock

import changed
import pytest
from programs import mainstay
from support import Server
from support.long_suite import has_turn
from temporalio import workflow
from temporalio.api.enums.v1 import EventType
from temporalio.api.workflowservice.v1 import UnpauseWorkflowExecutionRequest
from temporalio.client import Client, WorkflowHandle, WorkflowHistory
from temporalio.exceptions import ChildWorkflowError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

ORIGINAL = "nothing-closed"


@pytest.fixture(scope="module")
async def history(source: Server) -> WorkflowHistory:
    client = await Client.connect(source.address)
    async with changed.worker(client):
        # The parent's signal then waits behind that task, so it stands later in the child's history than its time says.
        with mock.patch.object(changed.Shipment, "first_task_s", 0.5):
            await changed.order(client, "nothing", "closed")
    return await client.get_workflow_handle(ORIGINAL).fetch_history()


@pytest.fixture(scope="module")
async def target(source: Server) -> AsyncIterator[Client]:
    client = await Client.connect(source.address, namespace="forks")
    async with changed.worker(client):
        yield client


async def fork(source: Server, *flags: object) -> subprocess.CompletedProcess[str]:
    return await asyncio.to_thread(mainstay, "workflow", "fork", ORIGINAL, "--address", source.address, *flags)


def activities(history: WorkflowHistory) -> list[str]:
    scheduled = (event.activity_task_scheduled_event_attributes for event in history.events)
    return [attributes.activity_type.name for attributes in scheduled if attributes.activity_id]


def first(history: WorkflowHistory, kind: EventType.ValueType) -> int:
    return next(event.event_id for event in history.events if event.event_type == kind)


async def finish(run: WorkflowHandle, history: WorkflowHistory, event: int) -> str:
    """Signals are applied again, and an update is its caller's to repeat."""
    if event < first(history, EventType.EVENT_TYPE_WORKFLOW_EXECUTION_UPDATE_ACCEPTED):
        await run.execute_update("rate")
    return await asyncio.wait_for(run.result(), 60)


async def test_a_fork_at_every_event_ends_as_the_original_did(source: Server, history: WorkflowHistory, target: Client) -> None:
    sample = [event for event in history.events if has_turn(event.event_id, one_in=5)]
    assert sample

    for event in sample:
        ran = await fork(source, "--at", event.event_id, "--to-namespace", "forks", "--run", "--reapply")
        assert ran.returncode == 0, f"{event.event_id}: {ran.stderr}"
        kept = int(re.search(rf"^{ORIGINAL} goes on .* from event (\d+)", ran.stdout, re.M).group(1))
        assert kept == event.event_id or f"not from event {event.event_id}: " in ran.stdout
        run = target.get_workflow_handle(ORIGINAL)
        assert await finish(run, history, kept) == "rated", ran.stdout
        assert activities(await run.fetch_history()) == activities(history), ran.stdout
    assert await (await Client.connect(source.address)).get_workflow_handle(ORIGINAL).fetch_history() == history


@workflow.defn
class Recall:
    @workflow.run
    async def run(self) -> str:
        child = await workflow.start_child_workflow(changed.Shipment.run, id="recalled")
        await workflow.sleep(0.1)
        await workflow.get_external_workflow_handle(child.id).cancel()
        try:
            return await child
        except ChildWorkflowError as error:
            return type(error.cause).__name__


async def test_a_child_keeps_a_cancel_request_that_waited_behind_its_task(source: Server) -> None:
    def worker(client: Client) -> Worker:
        return Worker(client, task_queue="recalls", workflows=[Recall, changed.Shipment], workflow_runner=UnsandboxedWorkflowRunner())

    client, target = [await Client.connect(source.address, namespace=namespace) for namespace in ("default", "forks")]
    with mock.patch.object(changed.Shipment, "first_task_s", 1):
        async with worker(client):
            original = await client.start_workflow(Recall.run, id="recall", task_queue="recalls")
            assert await original.result() == "CancelledError"
    at = first(await original.fetch_history(), EventType.EVENT_TYPE_EXTERNAL_WORKFLOW_EXECUTION_CANCEL_REQUESTED)
    ran = await asyncio.to_thread(mainstay, "workflow", "fork", "recall", "--address", source.address, "--at", at, "--to-namespace", "forks", "--run")
    assert ran.returncode == 0, ran.stderr
    async with worker(target):
        assert await asyncio.wait_for(target.get_workflow_handle("recall").result(), 20) == "CancelledError"


async def test_a_fork_on_another_server_waits_until_it_is_unpaused(source: Server, history: WorkflowHistory) -> None:
    at = first(history, EventType.EVENT_TYPE_ACTIVITY_TASK_SCHEDULED)
    with Server() as other:
        client = await Client.connect(other.address)
        async with changed.worker(client):
            ran = await fork(source, "--at", at, "--to", other.address, "--reapply")
            assert ran.returncode == 0 and "activities that run again: reserve" in ran.stdout, ran.stdout + ran.stderr
            assert f"temporal workflow unpause -w {ORIGINAL} -n default --address {other.address}" in ran.stdout
            run = client.get_workflow_handle(ORIGINAL)
            await asyncio.sleep(0.5)
            assert first(await run.fetch_history(), EventType.EVENT_TYPE_WORKFLOW_EXECUTION_PAUSED) > at
            assert activities(await run.fetch_history()) == ["reserve"]
            again = await fork(source, "--at", at, "--to", other.address)
            assert again.returncode == 1 and ORIGINAL in again.stderr, "an open workflow is never replaced"
            await client.workflow_service.unpause_workflow_execution(UnpauseWorkflowExecutionRequest(namespace="default", workflow_id=ORIGINAL))
            assert await finish(run, history, at) == "rated"


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--at", 4], "--repeat-effects"),
        (["--at", 4, "--as", "copy"], "--repeat-effects"),
        (["--at", 999, "--to-namespace", "forks"], "there is no event 999"),
        (["--at", 4, "--to-namespace", "missing"], "missing"),
    ],
)
async def test_a_refusal_says_why(source: Server, history: WorkflowHistory, flags: list[object], message: str) -> None:
    ran = await fork(source, *flags)
    assert ran.returncode == 1 and message in ran.stderr, ran.stderr
