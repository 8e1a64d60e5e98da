"""What an activity and a timer cost on a single node whose workers send a rate with their polls, as those of Go's SDK always do."""

import re
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from support import Server, free_port, until
from temporalio.api.command.v1 import Command, ScheduleActivityTaskCommandAttributes, StartTimerCommandAttributes
from temporalio.api.common.v1 import ActivityType, WorkflowType
from temporalio.api.enums.v1 import CommandType, EventType, TaskQueueKind, TaskQueueType
from temporalio.api.taskqueue.v1 import StickyExecutionAttributes, TaskQueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

GO_DEFAULT = 100_000.0
WITHIN_S = 60


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def stub(port: int) -> Iterator[WorkflowServiceStub]:
    with Server("--metrics-port", str(port)) as server, grpc.insecure_channel(server.address) as channel:
        yield WorkflowServiceStub(channel)


def entries(port: int) -> int:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=WITHIN_S) as answer:
        return int(re.search(r"^mainstay_raft_proposals_total\S* (\d+)", answer.read().decode(), re.M)[1])


def workflow_task_and_waiting_poll(stub: WorkflowServiceStub, rate: float) -> tuple[api.PollWorkflowTaskQueueResponse, grpc.Future]:
    queue = TaskQueue(name=str(uuid.uuid4()))
    start = api.StartWorkflowExecutionRequest(namespace="default", workflow_id=queue.name, request_id=queue.name, task_queue=queue,
                                              workflow_type=WorkflowType(name="Any"), workflow_task_timeout={"seconds": WITHIN_S})
    stub.StartWorkflowExecution(start, timeout=WITHIN_S)
    task = stub.PollWorkflowTaskQueue(api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue), timeout=WITHIN_S)
    asked = api.PollActivityTaskQueueRequest(namespace="default", task_queue=queue, identity="worker",
                                             task_queue_metadata={"max_tasks_per_second": {"value": rate}})
    poll = stub.PollActivityTaskQueue.future(asked, timeout=WITHIN_S)
    describe = api.DescribeTaskQueueRequest(namespace="default", task_queue=queue, task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY)
    until(lambda: stub.DescribeTaskQueue(describe, timeout=WITHIN_S).pollers)
    return task, poll


def schedule(stub: WorkflowServiceStub, task: api.PollWorkflowTaskQueueResponse, eager: bool) -> api.RespondWorkflowTaskCompletedResponse:
    activity = ScheduleActivityTaskCommandAttributes(
        activity_id="a", activity_type=ActivityType(name="Any"), task_queue=TaskQueue(name=task.workflow_execution.workflow_id),
        start_to_close_timeout={"seconds": 3600}, request_eager_execution=eager)
    command = Command(command_type=CommandType.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK, schedule_activity_task_command_attributes=activity)
    request = api.RespondWorkflowTaskCompletedRequest(namespace="default", task_token=task.task_token, commands=[command])
    return stub.RespondWorkflowTaskCompleted(request, timeout=WITHIN_S)


@pytest.mark.parametrize("rate", [GO_DEFAULT, 1.0])
def test_one_entry_schedules_and_starts_an_activity(stub: WorkflowServiceStub, port: int, rate: float) -> None:
    task, poll = workflow_task_and_waiting_poll(stub, rate)
    before = entries(port)
    schedule(stub, task, eager=False)
    assert poll.result().activity_id == "a"
    assert entries(port) - before == 1


@pytest.mark.parametrize(("rate", "eager"), [(GO_DEFAULT, 1), (10.0, 0)])
def test_only_a_real_limit_rules_out_eager_activities(stub: WorkflowServiceStub, rate: float, eager: int) -> None:
    task, poll = workflow_task_and_waiting_poll(stub, rate)
    assert len(schedule(stub, task, eager=True).activity_tasks) == eager
    poll.cancel()


def sleep_and_waiting_poll(stub: WorkflowServiceStub, is_sticky: bool) -> tuple[api.RespondWorkflowTaskCompletedRequest, grpc.Future]:
    """The completion that sets a new workflow's timer, and the poll that waits for the task after it."""
    task, activity_poll = workflow_task_and_waiting_poll(stub, GO_DEFAULT)
    activity_poll.cancel()
    normal = task.workflow_execution.workflow_id
    queue = TaskQueue(name=f"sticky-{normal}", kind=TaskQueueKind.TASK_QUEUE_KIND_STICKY, normal_name=normal) if is_sticky else TaskQueue(name=normal)
    poll = stub.PollWorkflowTaskQueue.future(api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue, identity="waiting"), timeout=WITHIN_S)
    describe = api.DescribeTaskQueueRequest(namespace="default", task_queue=queue, task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW)
    until(lambda: "waiting" in [poller.identity for poller in stub.DescribeTaskQueue(describe, timeout=WITHIN_S).pollers])

    timer = StartTimerCommandAttributes(timer_id="t", start_to_fire_timeout={"nanos": 100_000_000})
    completion = api.RespondWorkflowTaskCompletedRequest(
        namespace="default", task_token=task.task_token, sticky_attributes=StickyExecutionAttributes(worker_task_queue=queue) if is_sticky else None,
        commands=[Command(command_type=CommandType.COMMAND_TYPE_START_TIMER, start_timer_command_attributes=timer)])
    return completion, poll


@pytest.mark.parametrize("is_sticky", [True, False])
def test_one_entry_fires_a_timer_and_starts_the_workflow_task(stub: WorkflowServiceStub, port: int, is_sticky: bool) -> None:
    completion, poll = sleep_and_waiting_poll(stub, is_sticky)
    before = entries(port)
    stub.RespondWorkflowTaskCompleted(completion, timeout=WITHIN_S)

    assert [event.event_type for event in poll.result().history.events[-3:]] == [
        EventType.EVENT_TYPE_TIMER_FIRED, EventType.EVENT_TYPE_WORKFLOW_TASK_SCHEDULED, EventType.EVENT_TYPE_WORKFLOW_TASK_STARTED]
    assert entries(port) - before == 2, "the completion, and the timer with the start of its task"


def test_task_after_a_timer_suggests_continue_as_new_by_the_limit_of_its_namespace(tmp_path: Path) -> None:
    settings = tmp_path / "dynamic.yaml"
    settings.write_text("limit.historyCount.suggestContinueAsNew: [{value: 5, constraints: {namespace: default}}]")

    with Server("--dynamic-config-file", str(settings)) as server, grpc.insecure_channel(server.address) as channel:
        stub = WorkflowServiceStub(channel)
        completion, poll = sleep_and_waiting_poll(stub, is_sticky=False)
        stub.RespondWorkflowTaskCompleted(completion, timeout=WITHIN_S)
        events = poll.result().history.events

    starts = [event.workflow_task_started_event_attributes for event in events if event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_STARTED]
    assert [start.suggest_continue_as_new for start in starts] == [False, True]
