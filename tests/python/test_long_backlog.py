"""A backlog that is longer than the windows which shards keep in memory is counted, ordered and delivered as a short one is."""

from pathlib import Path

import grpc
import pytest
from support import Server, until
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.workflowservice import v1 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

COUNT, AT_ONCE = 5_000, 200
QUEUE = {"namespace": "default", "task_queue": {"name": "jobs"}}


def start(name: str, **priority: object) -> api.StartActivityExecutionRequest:
    return api.StartActivityExecutionRequest(
        **QUEUE, activity_id=name, activity_type={"name": "job"}, start_to_close_timeout={"seconds": 600}, priority=priority)


def await_backlog(stub: WorkflowServiceStub, count: int) -> None:
    request = api.DescribeTaskQueueRequest(**QUEUE, task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY, report_stats=True)
    until(lambda: stub.DescribeTaskQueue(request, timeout=20).stats.approximate_backlog_count, lambda seen: seen == count,
          what=f"a backlog of {count}")


def take(stub: WorkflowServiceStub, count: int) -> set[str]:
    polls = [stub.PollActivityTaskQueue.future(api.PollActivityTaskQueueRequest(**QUEUE), timeout=30) for _ in range(count)]
    return {poll.result().activity_id for poll in polls}


@pytest.mark.parametrize("key", ["", "bulk"])
def test_a_long_backlog_through_a_restart(tmp_path: Path, key: str) -> None:
    server = Server(data_dir=tmp_path / "data")
    with server, grpc.insecure_channel(server.address) as channel:
        stub = WorkflowServiceStub(channel)
        for first in range(0, COUNT, AT_ONCE):
            for started in [stub.StartActivityExecution.future(start(str(n), fairness_key=key), timeout=30) for n in range(first, first + AT_ONCE)]:
                started.result()
        stub.StartActivityExecution(start("other key", fairness_key=key and "other"), timeout=30)
        stub.StartActivityExecution(start("urgent", priority_key=1), timeout=30)
        await_backlog(stub, COUNT + 2)
    with server, grpc.insecure_channel(server.address) as channel:
        stub = WorkflowServiceStub(channel)
        await_backlog(stub, COUNT + 2)
        assert take(stub, 1) == {"urgent"}
        taken = take(stub, 2)
        assert "other key" in taken or not key
        for first in range(0, COUNT, AT_ONCE):
            taken |= take(stub, AT_ONCE - (first == 0))
            # Tasks with a key take their turns in the order in which the shards offer them.
            assert key or taken >= set(map(str, range(first + AT_ONCE)))
        assert taken == {"other key", *map(str, range(COUNT))}
        await_backlog(stub, 0)
