"""Workflows that depend on every message between them, and a worker for them that speaks plain gRPC.

A parent starts children and signals receivers. It ends when it was told to finish and has the results of all its children. A receiver ends
when it has as many signals as it was told to expect. So each lost message leaves a workflow open.
"""

import threading
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import grpc
from temporalio.api.command.v1 import Command
from temporalio.api.enums.v1 import CommandType, EventType
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflowservice import v1 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

NAMESPACE = "fan-out"
IDENTITY = "recorder"
QUEUE = "fan-out"
CALL_TIMEOUT_S = 60.0
POLL_TIMEOUT_S = 3.0


def start_child(workflow_id: str) -> Command:
    child = {"workflow_id": workflow_id, "workflow_type": {"name": "Child"}, "task_queue": {"name": QUEUE}}
    return Command(command_type=CommandType.COMMAND_TYPE_START_CHILD_WORKFLOW_EXECUTION, start_child_workflow_execution_command_attributes=child)


def send_item(workflow_id: str, item: str) -> Command:
    signal = {"execution": {"workflow_id": workflow_id}, "signal_name": "item", "input": {"payloads": [{"data": item.encode()}]}}
    return Command(command_type=CommandType.COMMAND_TYPE_SIGNAL_EXTERNAL_WORKFLOW_EXECUTION, signal_external_workflow_execution_command_attributes=signal)


def complete() -> Command:
    return Command(command_type=CommandType.COMMAND_TYPE_COMPLETE_WORKFLOW_EXECUTION, complete_workflow_execution_command_attributes={})


def signals(events: list[HistoryEvent], name: str) -> list[str]:
    """The inputs of the signals with this name."""
    received = (event.workflow_execution_signaled_event_attributes for event in events)
    return [signal.input.payloads[0].data.decode() for signal in received if signal.signal_name == name]


def is_done(workflow_type: str, events: list[HistoryEvent]) -> bool:
    if workflow_type == "Parent":
        counts = Counter(event.event_type for event in events)
        children = counts[EventType.EVENT_TYPE_START_CHILD_WORKFLOW_EXECUTION_INITIATED]
        return bool(signals(events, "finish")) and counts[EventType.EVENT_TYPE_CHILD_WORKFLOW_EXECUTION_COMPLETED] == children
    if workflow_type == "Receiver":
        return signals(events, "expect") == [str(len(signals(events, "item")))]
    return True


class FanOut:
    """A client of the namespace."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.service = WorkflowServiceStub(channel)

    def start(self, workflow_type: str, workflow_id: str, is_eager: bool = False) -> bytes:
        """Returns the token of the first workflow task, if the start is eager."""
        request = api.StartWorkflowExecutionRequest(
            namespace=NAMESPACE,
            workflow_id=workflow_id,
            workflow_type={"name": workflow_type},
            task_queue={"name": QUEUE},
            workflow_task_timeout={"seconds": 60},
            identity=IDENTITY,
            request_id=str(uuid.uuid4()),
            request_eager_execution=is_eager,
        )
        return self.service.StartWorkflowExecution(request, timeout=CALL_TIMEOUT_S).eager_workflow_task.task_token

    def signal(self, workflow_id: str, name: str, text: str = "") -> None:
        request = api.SignalWorkflowExecutionRequest(
            namespace=NAMESPACE,
            workflow_execution={"workflow_id": workflow_id},
            signal_name=name,
            input={"payloads": [{"data": text.encode()}]},
            identity=IDENTITY,
        )
        self.service.SignalWorkflowExecution(request, timeout=CALL_TIMEOUT_S)

    def respond(self, token: bytes, commands: list[Command], wants_next: bool = False) -> bytes:
        """Completes a workflow task. Returns the token of the next one, if that is wanted."""
        request = api.RespondWorkflowTaskCompletedRequest(
            namespace=NAMESPACE,
            task_token=token,
            commands=commands,
            identity=IDENTITY,
            force_create_new_workflow_task=wants_next,
            return_new_workflow_task=wants_next,
        )
        return self.service.RespondWorkflowTaskCompleted(request, timeout=CALL_TIMEOUT_S).workflow_task.task_token

    def history(self, workflow_id: str) -> list[HistoryEvent]:
        request = api.GetWorkflowExecutionHistoryRequest(namespace=NAMESPACE, execution={"workflow_id": workflow_id})
        events: list[HistoryEvent] = []
        while True:
            page = self.service.GetWorkflowExecutionHistory(request, timeout=CALL_TIMEOUT_S)
            events += page.history.events
            if not page.next_page_token:
                return events
            request.next_page_token = page.next_page_token

    def open_workflows(self) -> list[str]:
        request = api.ListWorkflowExecutionsRequest(namespace=NAMESPACE, query='ExecutionStatus = "Running"', page_size=1000)
        listed = self.service.ListWorkflowExecutions(request, timeout=CALL_TIMEOUT_S)
        return sorted(info.execution.workflow_id for info in listed.executions)

    def work_once(self) -> bool:
        """Carries out one workflow task. Returns whether there was one."""
        request = api.PollWorkflowTaskQueueRequest(namespace=NAMESPACE, task_queue={"name": QUEUE}, identity=IDENTITY)
        try:
            task = self.service.PollWorkflowTaskQueue(request, timeout=POLL_TIMEOUT_S)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.DEADLINE_EXCEEDED:
                raise
            return False
        if not task.task_token:
            return False

        events = self.history(task.workflow_execution.workflow_id) if task.next_page_token else list(task.history.events)
        try:
            self.respond(task.task_token, [complete()] if is_done(task.workflow_type.name, events) else [])
        except grpc.RpcError as error:
            # The workflow gets another task if an event has arrived meanwhile, or if this is its first response after a restore.
            if "UnhandledCommand" not in error.details() and error.code() != grpc.StatusCode.NOT_FOUND:
                raise
        return True

    @contextmanager
    def worker(self) -> Iterator[None]:
        has_ended = threading.Event()

        def work() -> None:
            while not has_ended.is_set():
                self.work_once()

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()
