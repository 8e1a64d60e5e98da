"""The binary as the server of the SDK's time-skipping environment, and the clock of each workflow."""

import asyncio
import uuid
from collections.abc import AsyncIterator
from datetime import timedelta

import nexusrpc
import pytest
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from support import binary
from temporalio import activity, workflow
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleIntervalSpec, ScheduleSpec
from temporalio.common import RetryPolicy, SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "time"
DAY = timedelta(days=1)


@activity.defn
async def third_attempt() -> None:
    # Time must not skip while it runs.
    await asyncio.sleep(0.2)
    assert activity.info().attempt == 3


@workflow.defn
class Days:
    @workflow.run
    async def run(self, days: int) -> int:
        began = workflow.now()
        for _ in range(days):
            await workflow.sleep(DAY)
        return (workflow.now() - began).days


@workflow.defn
class Retries:
    @workflow.run
    async def run(self) -> int:
        began, policy = workflow.now(), RetryPolicy(initial_interval=DAY, maximum_attempts=3)
        await workflow.execute_activity(third_attempt, start_to_close_timeout=timedelta(minutes=1), retry_policy=policy)
        return (workflow.now() - began).days


def worker(client: Client) -> Worker:
    return Worker(client, task_queue=QUEUE, workflows=[Days, Retries], activities=[third_attempt], workflow_runner=UnsandboxedWorkflowRunner())


@pytest.fixture
async def env() -> AsyncIterator[WorkflowEnvironment]:
    async with await WorkflowEnvironment.start_time_skipping(test_server_existing_path=binary()) as env, worker(env.client):
        yield env


async def test_a_year_of_daily_timers(env: WorkflowEnvironment) -> None:
    began = await env.get_current_time()
    assert await env.client.execute_workflow(Days.run, 365, id="year", task_queue=QUEUE) == 365
    assert (await env.get_current_time() - began).days == 365


async def test_back_offs_are_skipped_and_attempts_are_not(env: WorkflowEnvironment) -> None:
    assert await env.client.execute_workflow(Retries.run, id="retries", task_queue=QUEUE) == 3


async def test_an_activity_sleeps_in_skipped_time() -> None:
    async with await WorkflowEnvironment.start_time_skipping(test_server_existing_path=binary()) as env:

        @activity.defn(name="third_attempt")
        async def sleeps() -> None:
            await env.sleep(30)

        began = await env.get_current_time()
        async with Worker(env.client, task_queue=QUEUE, workflows=[Retries], activities=[sleeps], workflow_runner=UnsandboxedWorkflowRunner()):
            assert await env.client.execute_workflow(Retries.run, id="sleeps", task_queue=QUEUE) == 0
        assert await env.get_current_time() - began >= timedelta(seconds=30)


async def test_lists_and_search_attributes_follow_the_clock(env: WorkflowEnvironment) -> None:
    attributes = {"Plan": IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD}
    await env.client.operator_service.add_search_attributes(AddSearchAttributesRequest(namespace="default", search_attributes=attributes))
    trial = TypedSearchAttributes([SearchAttributePair(SearchAttributeKey.for_keyword("Plan"), "trial")])
    runs = [await env.client.start_workflow(Days.run, days, id=f"days-{days}", task_queue=QUEUE, search_attributes=trial) for days in (3, 30)]
    await env.sleep(10 * DAY)
    assert [run.id async for run in env.client.list_workflows("Plan = 'trial' AND ExecutionStatus = 'Running'")] == ["days-30"]
    await env.sleep(400 * DAY)
    assert await runs[0].result() == 3, "no retention has erased it"


async def test_a_schedule_starts_its_workflows(env: WorkflowEnvironment) -> None:
    action = ScheduleActionStartWorkflow(Days.run, 0, id="daily", task_queue=QUEUE)
    await env.client.create_schedule("daily", Schedule(action, ScheduleSpec(intervals=[ScheduleIntervalSpec(every=DAY)])))
    await env.sleep(7 * DAY)
    assert (await env.client.count_workflows("TemporalScheduledById = 'daily'")).count == 7


async def test_each_workflow_has_a_clock_of_its_own() -> None:
    async with await WorkflowEnvironment.start_time_skipping_v2(dev_server_existing_path=binary()) as env, worker(env.client):
        runs = [env.client.execute_workflow(Days.run, days, id=str(uuid.uuid4()), task_queue=QUEUE) for days in (2, 40)]
        assert await asyncio.gather(*runs, env.client.execute_workflow(Retries.run, id="retries", task_queue=QUEUE)) == [2, 40, 3]


@nexusrpc.service
class Deadlines:
    told: nexusrpc.Operation[None, str]


@service_handler(service=Deadlines)
class DeadlinesHandler:
    @sync_operation
    async def told(self, context: StartOperationContext, _: None) -> str:
        return context.headers["operation-timeout"]


@workflow.defn
class LateCall:
    @workflow.run
    async def run(self) -> str:
        await workflow.sleep(30 * DAY)
        deadlines = workflow.create_nexus_client(service=Deadlines, endpoint="deadlines")
        return await deadlines.execute_operation(Deadlines.told, None, schedule_to_close_timeout=timedelta(minutes=1))


async def test_a_nexus_handler_is_not_given_the_time_that_its_caller_skipped() -> None:
    async with await WorkflowEnvironment.start_time_skipping_v2(dev_server_existing_path=binary()) as env:
        await env.create_nexus_endpoint("deadlines", QUEUE)
        runner, handlers = UnsandboxedWorkflowRunner(), [DeadlinesHandler()]
        async with Worker(env.client, task_queue=QUEUE, workflows=[LateCall], nexus_service_handlers=handlers, workflow_runner=runner):
            told = await env.client.execute_workflow(LateCall.run, id="late-call", task_queue=QUEUE)
        assert 0 < float(told.removesuffix("ms")) <= 60_000
