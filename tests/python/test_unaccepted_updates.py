"""An update that no worker has accepted is carried by the next task or run, unless it is itself why tasks fail.

The worker is played by hand, so that each task ends exactly as the test needs it.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

import grpc
import pytest
from google.protobuf.any_pb2 import Any
from support import Server, succeeds, until
from temporalio.api.command.v1 import Command
from temporalio.api.enums.v1 import CommandType, EventType
from temporalio.api.protocol.v1 import Message
from temporalio.api.update.v1 import Acceptance, Response
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

Task = api.PollWorkflowTaskQueueResponse

WITHIN_S = 30
CONTINUE_AS_NEW = Command(command_type=CommandType.COMMAND_TYPE_CONTINUE_AS_NEW_WORKFLOW_EXECUTION,
                          continue_as_new_workflow_execution_command_attributes={})
BAD_COMMAND = Command(command_type=CommandType.COMMAND_TYPE_CANCEL_TIMER, cancel_timer_command_attributes={"timer_id": "unknown"})
BAD_ANSWER = Command(command_type=CommandType.COMMAND_TYPE_PROTOCOL_MESSAGE, protocol_message_command_attributes={"message_id": "absent"})


def packed(body: Acceptance | Response) -> Any:
    wrapped = Any()
    wrapped.Pack(body)
    return wrapped


def carried(task: Task) -> list[str]:
    return [message.protocol_instance_id for message in task.messages]


def code_of(call: Callable[[], object]) -> grpc.StatusCode:
    with pytest.raises(grpc.RpcError) as refused:
        call()
    return refused.value.code()


@dataclass
class Workflow:
    """The calls of one workflow's clients and of its worker. Its ID is also the name of its task queue."""

    stub: WorkflowServiceStub
    id: str

    @property
    def execution(self) -> dict:
        return {"workflow_id": self.id}

    def start(self, task_timeout_s: int = 10) -> None:
        self.stub.StartWorkflowExecution(api.StartWorkflowExecutionRequest(
            namespace="default", workflow_id=self.id, request_id=self.id, workflow_type={"name": "Any"}, task_queue={"name": self.id},
            workflow_task_timeout={"seconds": task_timeout_s}), timeout=WITHIN_S)

    def signal(self) -> None:
        self.begin_signal().result()

    def begin_signal(self) -> grpc.Future:
        request = api.SignalWorkflowExecutionRequest(namespace="default", workflow_execution=self.execution, signal_name="any")
        return self.stub.SignalWorkflowExecution.future(request, timeout=WITHIN_S)

    def send(self, update_id: str, run_id: str = "") -> grpc.Future:
        """Returns the future of the call."""
        request = api.UpdateWorkflowExecutionRequest(
            namespace="default", workflow_execution=self.execution | {"run_id": run_id},
            request={"meta": {"update_id": update_id}, "input": {"name": "any"}})
        return self.stub.UpdateWorkflowExecution.future(request, timeout=WITHIN_S)

    def update(self, update_id: str) -> grpc.Future:
        """As `send`, but returns only when the current run has admitted the update."""
        call = self.send(update_id)
        self.await_admission(update_id, call)
        return call

    def await_admission(self, update_id: str, call: grpc.Future) -> None:
        request = api.PollWorkflowExecutionUpdateRequest(
            namespace="default", update_ref={"workflow_execution": self.execution, "update_id": update_id})
        until(lambda: call.done() or self.stub.PollWorkflowExecutionUpdate(request, timeout=WITHIN_S), succeeds, ignoring=grpc.RpcError)
        assert not call.done(), call.exception()

    def poll(self) -> Task:
        return self.begin_poll().result()

    def begin_poll(self) -> grpc.Future:
        request = api.PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": self.id})
        return self.stub.PollWorkflowTaskQueue.future(request, timeout=WITHIN_S)

    def has_task(self) -> bool:
        request = api.DescribeWorkflowExecutionRequest(namespace="default", execution=self.execution)
        return self.stub.DescribeWorkflowExecution(request, timeout=WITHIN_S).HasField("pending_workflow_task")

    def poll_with(self, update_id: str, call: grpc.Future) -> Task:
        """Takes a task once the update has reached the current run."""
        self.await_admission(update_id, call)
        task = self.poll()
        assert carried(task) == [update_id]
        return task

    def complete(self, task: Task, *commands: Command) -> None:
        """Accepts and completes the task's updates, and then sends the commands."""
        messages = []
        for update_id in carried(task):
            for step, body in enumerate((Acceptance(), Response(meta={"update_id": update_id}, outcome={"success": {}}))):
                messages.append(Message(id=f"{update_id}/{step}", protocol_instance_id=update_id, body=packed(body)))
        answers = [Command(command_type=CommandType.COMMAND_TYPE_PROTOCOL_MESSAGE, protocol_message_command_attributes={"message_id": message.id})
                   for message in messages]
        self.stub.RespondWorkflowTaskCompleted(api.RespondWorkflowTaskCompletedRequest(
            namespace="default", task_token=task.task_token, commands=[*answers, *commands], messages=messages), timeout=WITHIN_S)

    def complete_in_vain(self, task: Task, command: Command) -> None:
        assert code_of(lambda: self.complete(task, command)) == grpc.StatusCode.INVALID_ARGUMENT

    def fail(self, task: Task) -> None:
        self.stub.RespondWorkflowTaskFailed(api.RespondWorkflowTaskFailedRequest(namespace="default", task_token=task.task_token), timeout=WITHIN_S)

    def acceptances(self) -> int:
        """Of the current run."""
        request = api.GetWorkflowExecutionHistoryRequest(namespace="default", execution=self.execution)
        events = self.stub.GetWorkflowExecutionHistory(request, timeout=WITHIN_S).history.events
        return sum(event.event_type == EventType.EVENT_TYPE_WORKFLOW_EXECUTION_UPDATE_ACCEPTED for event in events)


def has_succeeded(call: grpc.Future) -> bool:
    return call.result().outcome.HasField("success")


@pytest.fixture
def flow(server: Server, workflow_id: str) -> Iterator[Workflow]:
    with grpc.insecure_channel(server.address) as channel:
        yield Workflow(WorkflowServiceStub(channel), workflow_id)


@pytest.mark.parametrize("first", ["signal", "update"])
def test_a_signal_that_is_being_stored_voids_no_task_that_a_worker_gets(flow: Workflow, first: str) -> None:
    rounds = 20
    flow.start()
    flow.complete(flow.poll())

    refusals = []
    for number in range(rounds):
        # In either order, the update's task and a poll meet just behind the signal.
        if first == "signal":
            poll = flow.begin_poll()
            signal = flow.begin_signal()
            call = flow.send(f"u{number}")
        else:
            call = flow.update(f"u{number}")
            signal = flow.begin_signal()
            poll = flow.begin_poll()

        signal.result()
        try:
            flow.complete(poll.result())
        except grpc.RpcError as refusal:
            refusals.append(refusal.details())

        # The next round needs a run without a task.
        while not call.done() or flow.has_task():
            if flow.has_task():
                flow.complete(flow.poll())
        assert has_succeeded(call)

    assert not refusals, f"{len(refusals)} of {rounds} completions were refused: {set(refusals)}"


def test_a_signal_overtakes_the_task_that_continues_as_new(flow: Workflow) -> None:
    flow.start()
    call = flow.update("poll")
    task = flow.poll()
    flow.signal()
    flow.complete_in_vain(task, CONTINUE_AS_NEW)

    second = flow.poll()
    assert carried(second) == ["poll"]
    flow.complete(second, CONTINUE_AS_NEW)
    assert has_succeeded(call)
    assert carried(flow.poll()) == [], "the next run would do it again"


def test_updates_that_keep_arriving_do_not_keep_a_run_from_continuing_as_new(flow: Workflow) -> None:
    flow.start()
    task = flow.poll()
    flow.signal()
    flow.complete_in_vain(task, CONTINUE_AS_NEW)

    second = flow.poll()
    call = flow.update("poll")
    assert code_of(flow.signal) == grpc.StatusCode.RESOURCE_EXHAUSTED
    flow.complete(second, CONTINUE_AS_NEW)

    of_next_run = flow.poll_with("poll", call)
    flow.complete(of_next_run)
    assert has_succeeded(call)
    assert call.result().update_ref.workflow_execution.run_id == of_next_run.workflow_execution.run_id != second.workflow_execution.run_id


def test_an_update_does_not_drive_a_workflow_from_run_to_run(flow: Workflow) -> None:
    flow.start()
    call = flow.update("ignored")
    for _ in range(4):
        task = flow.poll_with("ignored", call)
        del task.messages[:]
        flow.complete(task, CONTINUE_AS_NEW)

    assert code_of(call.result) == grpc.StatusCode.RESOURCE_EXHAUSTED


def test_an_update_id_counts_in_one_run(flow: Workflow) -> None:
    flow.start()
    call = flow.update("u")
    first = flow.poll()
    flow.complete(first, CONTINUE_AS_NEW)
    assert has_succeeded(call)

    # A retry that names the run is safe.
    first_run_id = first.workflow_execution.run_id
    assert has_succeeded(flow.send("u", first_run_id))
    assert code_of(flow.send("other", first_run_id).result) == grpc.StatusCode.NOT_FOUND

    # As on Temporal, the next run takes the same ID for a new update.
    again = flow.send("u")
    flow.complete(flow.poll_with("u", again))
    assert has_succeeded(again)
    assert again.result().update_ref.workflow_execution.run_id != first_run_id


def test_an_update_outlives_one_bad_command(flow: Workflow) -> None:
    flow.start()
    call = flow.update("u")
    flow.complete_in_vain(flow.poll(), BAD_COMMAND)

    flow.complete(flow.poll())
    assert has_succeeded(call)
    assert flow.acceptances() == 1


def test_an_update_is_not_blamed_for_a_bad_answer_in_an_earlier_task(flow: Workflow) -> None:
    flow.start(task_timeout_s=3)
    flow.complete_in_vain(flow.poll(), BAD_ANSWER)

    # The failure of a second attempt is not stored. That task is left to time out.
    call = flow.update("u")
    flow.complete_in_vain(flow.poll(), BAD_COMMAND)

    flow.complete(flow.poll())
    assert has_succeeded(call)


def test_a_bad_answer_ends_a_lone_update_in_a_second_attempt_too(flow: Workflow) -> None:
    flow.start()
    flow.complete_in_vain(flow.poll(), BAD_COMMAND)

    call = flow.update("u")
    flow.complete_in_vain(flow.poll(), BAD_ANSWER)

    assert code_of(call.result) == grpc.StatusCode.FAILED_PRECONDITION


def test_an_update_that_causes_a_bad_command_fails_alone(flow: Workflow) -> None:
    flow.start(task_timeout_s=3)
    calls = {update_id: flow.update(update_id) for update_id in ("before", "poison", "after")}

    # This ends only if the poison is not carried for ever.
    tasks = []
    while not tasks or tasks[-1] != ["after"]:
        assert len(tasks) < 8, tasks
        task = flow.poll()
        tasks.append(carried(task))
        if "poison" in carried(task):
            flow.complete_in_vain(task, BAD_COMMAND)
        else:
            flow.complete(task)

    assert has_succeeded(calls["before"]) and has_succeeded(calls["after"])
    assert code_of(calls["poison"].result) == grpc.StatusCode.FAILED_PRECONDITION
    assert flow.acceptances() == 2


def test_an_update_that_fails_each_task_is_carried_while_its_caller_waits(flow: Workflow) -> None:
    flow.start()
    call = flow.update("poison")
    for _ in range(6):
        task = flow.poll()
        assert carried(task) == ["poison"]
        flow.fail(task)
    assert code_of(flow.send("other").result) == grpc.StatusCode.FAILED_PRECONDITION, "as on Temporal, while tasks keep failing"

    call.cancel()

    def fail_next_task() -> list[str]:
        task = flow.poll()
        flow.fail(task)
        return carried(task)

    until(fail_next_task, lambda updates: updates == [], within_s=10)


def test_an_update_waits_for_a_task_that_times_out_again_and_again(flow: Workflow) -> None:
    flow.start(task_timeout_s=1)
    first = flow.update("first")
    for _ in range(2):
        assert carried(flow.poll()) == ["first"]

    def attempt() -> int:
        request = api.DescribeWorkflowExecutionRequest(namespace="default", execution=flow.execution)
        return flow.stub.DescribeWorkflowExecution(request, timeout=WITHIN_S).pending_workflow_task.attempt

    until(attempt, lambda number: number == 3)
    second = flow.update("second")

    # On a busy machine this attempt may time out too.
    until(lambda: flow.complete(flow.poll()), succeeds, ignoring=grpc.RpcError)
    assert has_succeeded(first) and has_succeeded(second)


def test_an_update_follows_a_reset(flow: Workflow) -> None:
    flow.start()
    flow.complete(flow.poll())
    call = flow.update("u")

    reset = flow.stub.ResetWorkflowExecution(api.ResetWorkflowExecutionRequest(
        namespace="default", workflow_execution=flow.execution, workflow_task_finish_event_id=4, request_id="reset"), timeout=WITHIN_S)
    flow.complete(flow.poll_with("u", call))

    assert has_succeeded(call)
    assert call.result().update_ref.workflow_execution.run_id == reset.run_id
    assert flow.acceptances() == 1


def test_an_update_does_not_follow_a_start_that_terminates_its_workflow(flow: Workflow) -> None:
    flow.start()
    call = flow.update("u")

    flow.stub.StartWorkflowExecution(api.StartWorkflowExecutionRequest(
        namespace="default", workflow_id=flow.id, request_id="again", workflow_type={"name": "Any"}, task_queue={"name": flow.id},
        workflow_id_conflict_policy="WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING"), timeout=WITHIN_S)

    assert code_of(call.result) == grpc.StatusCode.NOT_FOUND
