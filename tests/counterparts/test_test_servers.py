"""The same programs on `start-test` and on Temporal's Java test server."""

import asyncio
import shutil
import subprocess
from collections.abc import AsyncIterator
from datetime import timedelta
from functools import cache
from pathlib import Path

import pytest
from support import binary, until
from temporalio import activity, workflow
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy, SearchAttributeKey
from temporalio.exceptions import TimeoutError as WorkflowTimeoutError
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "tests"
DAY = timedelta(days=1)


@activity.defn
async def third_attempt() -> None:
    assert activity.info().attempt == 3


@workflow.defn
class Program:
    @workflow.run
    async def run(self, step: str) -> int:
        began = workflow.now()
        if step == "sleep":
            await workflow.sleep(30 * DAY)
        elif step == "retry":
            await workflow.execute_activity(third_attempt, start_to_close_timeout=DAY, retry_policy=RetryPolicy(initial_interval=DAY))
        elif step == "wait":
            await workflow.wait_condition(lambda: False)
        else:
            workflow.upsert_search_attributes([SearchAttributeKey.for_keyword(step).value_set("a")])
        return (workflow.now() - began).days


@cache
def java_test_server(folder: Path) -> str:
    if not shutil.which("mvn"):
        pytest.skip("there is no Maven here")
    script, classpath = folder / "test-server", folder / "classpath"
    command = ["mvn", "-q", "-B", "dependency:build-classpath", f"-Dmdep.outputFile={classpath}"]
    subprocess.run(command, cwd=Path(__file__).parents[1] / "java", check=True, timeout=600)
    script.write_text(f'#!/bin/sh\nexec java -XX:TieredStopAtLevel=1 -cp "{classpath.read_text()}" io.temporal.testserver.TestServer "$@"\n')
    script.chmod(0o755)
    return str(script)


def worker(client: Client) -> Worker:
    return Worker(client, task_queue=QUEUE, workflows=[Program], activities=[third_attempt], workflow_runner=UnsandboxedWorkflowRunner())


async def run(client: Client, step: str) -> int:
    return await asyncio.wait_for(client.execute_workflow(Program.run, step, id=step, task_queue=QUEUE), 30)


@pytest.fixture
async def client(kind: str, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Client]:
    path = binary() if kind == "mainstay" else java_test_server(tmp_path_factory.getbasetemp())
    async with await WorkflowEnvironment.start_time_skipping(test_server_existing_path=path) as env, worker(env.client):
        yield env.client


async def test_timers_and_backoffs_are_skipped(client: Client) -> None:
    assert [await run(client, "sleep"), await run(client, "retry")] == [30, 3]


@pytest.mark.parametrize("kind", ["mainstay"])
async def test_two_results_are_awaited_at_once(client: Client) -> None:
    """On Temporal's, the second unlock lets time skip during a task, which then fails now and then."""
    handles = [await client.start_workflow(Program.run, step, id=step, task_queue=QUEUE) for step in ("sleep", "retry")]
    assert await asyncio.gather(*[handle.result() for handle in handles]) == [30, 3]


async def test_search_attributes_are_in_every_namespace(client: Client) -> None:
    await client.operator_service.add_search_attributes(AddSearchAttributesRequest(search_attributes={"Own": IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD}))
    async with worker(other := Client(client.service_client, namespace="other")):
        assert [await run(one, name) for one in (client, other) for name in ("CustomKeywordField", "Own")] == [0] * 4


async def test_workflow_that_waits_for_ever_times_out(client: Client) -> None:
    with pytest.raises(WorkflowFailureError) as failed:
        await run(client, "wait")
    assert isinstance(failed.value.cause, WorkflowTimeoutError)


async def test_log_names_what_holds_the_clock(capfd: pytest.CaptureFixture[str]) -> None:
    async with await WorkflowEnvironment.start_time_skipping(test_server_existing_path=binary()) as env:
        result = asyncio.create_task(run(env.client, "sleep"))
        line = await asyncio.to_thread(until, lambda: capfd.readouterr().err, lambda text: "time does not skip" in text)
        assert QUEUE in line and "sleep" in line
        async with worker(env.client):
            assert await result == 30
