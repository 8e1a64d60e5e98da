"""What standalone activities cost a server.

    MAINSTAY_BIN=release/mainstay PYTHONPATH=tests tests/venv python tests/python/activity_cost.py [COUNT [waiting]]

Without a count: CPU of a standalone activity and of a workflow with one activity, side by side on one server. With a count: memory while so
many are started, run and listed, each with a fairness key of its own in a queue with limits. With `waiting` no worker takes them.
"""

import asyncio
import statistics
import subprocess
import sys
import tempfile
import uuid
from datetime import timedelta
from pathlib import Path

import grpc
from support import Server, binary
from temporalio import activity, workflow
from temporalio.api.workflowservice import v1 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

ROUNDS, CALLERS, CALLS = 7, 32, 30
KINDS = ("standalone", "limited standalone", "workflow", "workflow, eager")
MINUTE = timedelta(minutes=1)
LANES, AT_ONCE = 16, 50


@activity.defn
async def price(count: int) -> int:
    return 3 * count


@workflow.defn
class Single:
    @workflow.run
    async def run(self, queue: str) -> int:
        return await workflow.execute_activity(price, 1, task_queue=queue, start_to_close_timeout=MINUTE)


def limit(server: Server, queue: str) -> None:
    words = ["task-queue", "limit", "-t", queue, "--max-running", "1000", "--max-running-per-key", "1000", "--allow-unknown"]
    subprocess.run([binary(), *words, "--address", server.address], check=True, stdout=subprocess.DEVNULL)


async def cpu(server: Server) -> None:
    client, costs = await Client.connect(server.address), {kind: [] for kind in KINDS}
    limit(server, "limited")

    async def call(kind: str) -> None:
        for _ in range(CALLS):
            if kind.endswith("standalone"):
                queue = "prices" if kind == "standalone" else "limited"
                await client.execute_activity(price, 1, id=str(uuid.uuid4()), task_queue=queue, start_to_close_timeout=MINUTE)
            else:
                await client.execute_workflow(Single.run, "prices" if kind == "workflow" else "shop", id=str(uuid.uuid4()), task_queue="shop")

    shop = Worker(client, task_queue="shop", workflows=[Single], activities=[price], workflow_runner=UnsandboxedWorkflowRunner())
    async with shop, Worker(client, task_queue="prices", activities=[price]), Worker(client, task_queue="limited", activities=[price]):
        for kind in KINDS * ROUNDS:
            before = server.cpu_s()
            await asyncio.gather(*(call(kind) for _ in range(CALLERS)))
            costs[kind].append(1000 * (server.cpu_s() - before) / (CALLERS * CALLS))
    for kind, each in costs.items():
        print(f"{kind:20} {statistics.median(each):.2f} ms, from {min(each):.2f} to {max(each):.2f}")


def resident_mib(server: Server) -> int:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split("VmRSS:")[1].split()[0]) >> 10


def memory(server: Server, count: int, has_worker: bool) -> None:
    """Over raw gRPC, since the SDK would take several times as long."""
    limit(server, "jobs")
    stub, ids = WorkflowServiceStub(grpc.insecure_channel(server.address)), {"namespace": "default", "task_queue": {"name": "jobs"}}
    poll, step = api.PollActivityTaskQueueRequest(**ids), LANES * AT_ONCE

    def start(number: int) -> api.StartActivityExecutionRequest:
        return api.StartActivityExecutionRequest(
            **ids, activity_id=str(number), activity_type={"name": "job"}, start_to_close_timeout={"seconds": 600}, priority={"fairness_key": str(number)})

    for first in range(0, count, step):
        numbers = range(first, min(count, first + step))
        for started in [stub.StartActivityExecution.future(start(number), timeout=60) for number in numbers]:
            started.result()
        tasks = [task.result() for task in [stub.PollActivityTaskQueue.future(poll, timeout=60) for _ in numbers if has_worker]]
        requests = (api.RespondActivityTaskCompletedRequest(task_token=task.task_token) for task in tasks)
        for completed in [stub.RespondActivityTaskCompleted.future(request, timeout=60) for request in requests]:
            completed.result()
        if numbers.stop * 10 // count > first * 10 // count:
            print(f"{numbers.stop:9} {'run' if has_worker else 'wait'}: {resident_mib(server)} MiB", flush=True)
    if not has_worker:
        return
    request, listed = api.ListActivityExecutionsRequest(namespace="default", page_size=1000, query="ExecutionStatus = 'Completed'"), 0
    while listed == 0 or request.next_page_token:
        page = stub.ListActivityExecutions(request, timeout=60)
        listed, request.next_page_token = listed + len(page.executions), page.next_page_token
    counted = stub.CountActivityExecutions(api.CountActivityExecutionsRequest(namespace="default"), timeout=60).count
    print(f"{listed:9} listed, {counted} counted: {resident_mib(server)} MiB")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, Server(data_dir=Path(folder) / "data") as started_server:
        if sys.argv[1:]:
            memory(started_server, int(sys.argv[1]), sys.argv[2:] != ["waiting"])
        else:
            asyncio.run(cpu(started_server))
