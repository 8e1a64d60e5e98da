"""A backlog of a million tasks, drained while a node is killed. MAINSTAY_BACKLOG sets another size, in thousands.

The full size needs a release build: a server with assertions is too slow to drain it in time.
"""

import asyncio
import os
from pathlib import Path

import grpc
from plain_client import OPTIONS, PlainClient, api
from support import Server
from support.long_suite import long
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from .nodes import Nodes

EACH = 100
TASKS = 1_000 * int(os.environ.get("MAINSTAY_BACKLOG", "1000"))
MEMORY_MIB, POLLERS = 1_024, 200
QUEUE = {"name": "backlog"}


def fill(client: PlainClient) -> None:
    for first in range(0, TASKS, EACH):
        client.start(queue="parents")
        activities = ({"activity_id": str(first + at), "activity_type": {"name": "Any"}, "task_queue": QUEUE, "start_to_close_timeout": {"seconds": 60}}
                      for at in range(EACH))
        commands = [{"command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK", "schedule_activity_task_command_attributes": it} for it in activities]
        token = client.call("PollWorkflowTaskQueue", task_queue={"name": "parents"}).task_token
        client.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands)


async def work(stub: WorkflowServiceStub, done: set[str]) -> None:
    poll, task = api.PollActivityTaskQueueRequest(namespace="default", task_queue=QUEUE), None
    while len(done) < TASKS:
        try:
            task = task or await stub.PollActivityTaskQueue(poll, timeout=20, wait_for_ready=True)
            if task.task_token:
                assert task.activity_id not in done, "it runs again after its worker has reported success"
                await stub.RespondActivityTaskCompleted(api.RespondActivityTaskCompletedRequest(task_token=task.task_token), timeout=20, wait_for_ready=True)
        except grpc.RpcError as error:
            # A poll that has waited for its node may arrive with little of its deadline left.
            assert error.code().name in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "NOT_FOUND") or "timeout is too short" in error.details(), error
            # The kill has taken the response to an earlier try.
            if error.code().name != "NOT_FOUND":
                continue
        done.update([task.activity_id] if task.task_token else [])
        task = None


async def kill_each(servers: list[Server], done: set[str], peaks: list[int]) -> None:
    """One of them owns the queue."""
    for quarter, server in enumerate(servers, 1):
        while len(done) < TASKS * quarter // 4:  # noqa: ASYNC110
            await asyncio.sleep(0.5)
        peaks.append(server.peak_memory_mib())
        server.kill()
        await asyncio.sleep(10)
        await asyncio.to_thread(server.start, 120)


@long
async def test_backlog_is_drained_through_failovers_within_the_memory_budget(tmp_path: Path) -> None:
    nodes, done, peaks = Nodes(3, tmp_path), set(), []
    for server in nodes.servers:
        server._command += ["--memory-budget", f"{MEMORY_MIB}MiB"]
    try:
        nodes.start()
        fill(PlainClient(nodes.servers[0]))
        stubs = [WorkflowServiceStub(grpc.aio.insecure_channel(server.address, OPTIONS)) for server in nodes.servers]
        await asyncio.wait_for(asyncio.gather(kill_each(nodes.servers, done, peaks), *(work(stubs[at % 3], done) for at in range(POLLERS))), 3_000)
        peaks += [server.peak_memory_mib() for server in nodes.servers]
        print(f"{len(done)} tasks, peaks of memory {peaks} MiB")
        assert max(peaks) < MEMORY_MIB
        assert not PlainClient(nodes.servers[0]).poll_activity("backlog", timeout_s=5).task_token
    finally:
        nodes.kill()
