"""Filters with numbers below zero, with values that cannot be, and with more groups than one answer has."""

import asyncio
import time
from pathlib import Path

import pytest
from support import Server
from support.long_suite import in_turn
from temporalio.api.common.v1 import WorkflowType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from workflows import Greeting

pytestmark = pytest.mark.usefixtures("worker")


async def test_numbers_may_be_negative(client: Client, task_queue: str, workflow_id: str) -> None:
    await client.execute_workflow(Greeting.run, "Ada", id=workflow_id, task_queue=task_queue)
    mine = f"WorkflowId = '{workflow_id}'"
    for filter, found in {"HistoryLength > -1.5": 1, "HistoryLength IN (-2.5, -1)": 0, "HistoryLength BETWEEN -0.5 AND 1e3": 1}.items():
        assert (await client.count_workflows(f"{mine} AND {filter}")).count == found, filter
        assert len([run async for run in client.list_workflows(f"{mine} AND {filter}")]) == found, filter


@pytest.mark.parametrize("filter,why", {
    "HistoryLength = 'x'": 'invalid value type for search attribute HistoryLength of type Int: "x" (type: string)',
    "CustomKeywordField = 5": "invalid value type for search attribute CustomKeywordField of type Keyword: 5 (type: int64)",
    "StartTime = true": "invalid value type for search attribute StartTime of type Datetime: true (type: bool)",
    "ExecutionStatus = 77": "invalid ExecutionStatus value 77",
    "ReportAmount > -1.5": "column name 'ReportAmount' is not a valid search attribute",
}.items())
async def test_what_cannot_be_is_refused(client: Client, filter: str, why: str) -> None:
    for call in (client.count_workflows(filter), anext(client.list_workflows(filter))):
        with pytest.raises(RPCError) as refused:
            await call
        assert refused.value.status == RPCStatusCode.INVALID_ARGUMENT
        assert refused.value.message == f"invalid query: invalid expression: {why}"


@in_turn(0, one_in=4)
async def test_a_count_of_too_many_groups_is_refused_at_once(tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "server.log") as server:
        client, calls = await Client.connect(server.address), asyncio.Semaphore(200)

        async def start(number: int) -> None:
            async with calls:
                await client.workflow_service.start_workflow_execution(StartWorkflowExecutionRequest(
                    namespace="default", workflow_id=f"w-{number}", request_id=f"r-{number}",
                    workflow_type=WorkflowType(name=f"T-{number}"), task_queue=TaskQueue(name="q")))
        await asyncio.gather(*(start(number) for number in range(10_001)))
        began = time.monotonic()
        with pytest.raises(RPCError, match="more than 10000 groups") as refused:
            await client.count_workflows("GROUP BY WorkflowType")
        assert refused.value.status == RPCStatusCode.INVALID_ARGUMENT
        assert time.monotonic() - began < 5, "the SDK repeated it"
