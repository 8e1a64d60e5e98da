"""What a recorded server has from feature level 4 on: a migrated namespace, a large input in a row of its own, the start requests of a
standalone activity, and a split.

It is in a namespace of its own. Workers on a later server finish it, so the workflow here must replay these histories.
"""

import asyncio
import json
from datetime import timedelta

import work
from answers import Answers, lasting, plain
from support import Server, eventually
from temporalio import workflow
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleIntervalSpec, ScheduleSpec, ScheduleState
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from test_backups import done, mainstay

NAMESPACE, QUEUE, ACTIVITY_QUEUE, SCHEDULE = "fourth", "fourth", "fourth-activities", "migrated-schedule"
LARGE = "x" * 100_000
"""The input of an activity has a row of its own above 4 KiB."""
OPEN_WORKFLOWS = {"migrated": "small", "migrated-large": LARGE, "large": LARGE}
"""Their inputs, by workflow id."""
START_REQUESTS = ["first", "second"]
"""Each has started a run of the same standalone activity."""


@workflow.defn
class Delegating:
    """Waits for an activity that has no worker until a later server is there."""

    @workflow.run
    async def run(self, name: str) -> str:
        return await workflow.execute_activity("step", name, result_type=str, task_queue=ACTIVITY_QUEUE, start_to_close_timeout=work.SOON)


def worker(client: Client) -> Worker:
    return Worker(client, task_queue=QUEUE, workflows=[Delegating], workflow_runner=UnsandboxedWorkflowRunner())


def in_namespace(client: Client) -> Client:
    return Client(**client.config() | {"namespace": NAMESPACE})


async def command(client: Client, *words: object) -> str:
    return done(await asyncio.to_thread(mainstay, *words, "--address", client.service_client.config.target_host))


async def leave_waiting(client: Client, name: str) -> None:
    async with worker(client):
        handle = await client.start_workflow(Delegating.run, OPEN_WORKFLOWS[name], id=name, task_queue=QUEUE)
        await eventually(handle.describe, lambda described: described.raw_description.pending_activities)


async def start_standalone(client: Client, request_id: str) -> str:
    """Returns the run id. A request that is repeated gets the run that it has started."""
    request = api.StartActivityExecutionRequest(
        namespace=NAMESPACE, activity_id="reused", request_id=request_id, activity_type={"name": "step"}, task_queue={"name": "nobody"},
        start_to_close_timeout=work.SOON, identity="recorder",
    )
    return (await client.workflow_service.start_activity_execution(request)).run_id


async def leave_migrated(client: Client) -> None:
    """The namespace comes from another server, with a closed run, two open ones and a schedule."""
    with Server() as server:
        source = await Client.connect(server.address, namespace=NAMESPACE, identity=client.identity)
        registration = api.RegisterNamespaceRequest(namespace=NAMESPACE, workflow_execution_retention_period=work.CENTURY)
        await source.workflow_service.register_namespace(registration)

        await (await source.start_workflow(Delegating.run, "x", id="migrated-closed", task_queue="nobody")).terminate()
        await leave_waiting(source, "migrated")
        await leave_waiting(source, "migrated-large")

        action = ScheduleActionStartWorkflow(Delegating.run, "x", id="scheduled", task_queue=QUEUE)
        hourly = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(hours=1))])
        await source.create_schedule(SCHEDULE, Schedule(action=action, spec=hourly, state=ScheduleState(note="kept", paused=True)))

        await command(client, "migrate", "--from", server.address, "--namespace", NAMESPACE, "--yes", "--watch", "0s")


async def leave_open(client: Client) -> None:
    client = in_namespace(client)
    await leave_waiting(client, "large")

    for request_id in START_REQUESTS:
        await start_standalone(client, request_id)
        await client.get_activity_handle("reused").terminate(reason="kept")

    await command(client, "cluster", "split-shard", 1)


async def read(client: Client) -> Answers:
    client, service = in_namespace(client), client.workflow_service
    answers: Answers = {"histories": {}, "runs": {}}

    async for run in client.list_workflows(""):
        handle = client.get_workflow_handle(run.id)
        answers["histories"][run.id] = [plain(event) for event in (await handle.fetch_history()).events]
        answers["runs"][run.id] = lasting(plain((await handle.describe()).raw_description))

    answers["started runs"] = {request_id: await start_standalone(client, request_id) for request_id in START_REQUESTS}

    status = json.loads(await command(client, "cluster", "status", "-o", "json"))
    answers["settings"] = {
        "namespace": plain(await service.describe_namespace(api.DescribeNamespaceRequest(namespace=NAMESPACE))),
        "schedule": plain(await service.describe_schedule(api.DescribeScheduleRequest(namespace=NAMESPACE, schedule_id=SCHEDULE))),
        "shards": status["shards"],
        "splits": status["splits"],
    }
    return answers


async def finish(client: Client) -> None:
    """Completes all open workflows, and checks that their activities got their inputs."""
    client = in_namespace(client)
    async with worker(client), work.worker(client, work.Activities(), ACTIVITY_QUEUE):
        for name, given in OPEN_WORKFLOWS.items():
            assert await client.get_workflow_handle(name).result() == f"did {given}", name
