"""Requests that a protobuf library would not build, encoded by hand, and the calls of a worker that sends them."""

import uuid

import grpc
from temporalio.api.common.v1 import WorkflowType
from temporalio.api.enums.v1 import CommandType
from temporalio.api.failure.v1 import Failure
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

SERVICE = "/temporal.api.workflowservice.v1.WorkflowService/"
OPTIONS = [("grpc.max_send_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]


def varint(number: int) -> bytes:
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*out, number])


def head(number: int, length: int) -> bytes:
    return varint(number << 3 | 2) + varint(length)


def field(number: int, content: bytes) -> bytes:
    """A string, bytes or a message."""
    return head(number, len(content)) + content


def chain(depth: int) -> bytes:
    """A `Failure` with so many links. The outermost one says "link", and the innermost one "root"."""
    parts = [field(1, b"root")]
    length = len(parts[0])
    for _ in range(depth - 1):
        parts.append(field(1, b"link") + head(4, length))
        length += len(parts[-1])
    return b"".join(reversed(parts))


def messages(failure: Failure) -> list[str]:
    """Of a failure and its causes."""
    return [failure.message, *(messages(failure.cause) if failure.HasField("cause") else [])]


def shortened(depth: int) -> list[str]:
    """The messages that are left of a long `chain`."""
    return [*["link"] * 62, f"{depth - 63} causes omitted by the server", "root"]


def take_task(channel: grpc.Channel, workflow_id: str) -> bytes:
    """Starts a workflow, and returns the token of its first task."""
    stub, queue = WorkflowServiceStub(channel), TaskQueue(name=f"queue-{uuid.uuid4()}")
    start = api.StartWorkflowExecutionRequest(
        namespace="default", workflow_id=workflow_id, request_id=str(uuid.uuid4()), workflow_type=WorkflowType(name="Any"), task_queue=queue
    )
    stub.StartWorkflowExecution(start, timeout=20)
    return stub.PollWorkflowTaskQueue(api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue), timeout=20).task_token


def fail_workflow(channel: grpc.Channel, token: bytes, depth: int, timeout_s: float = 20) -> None:
    command = varint(1 << 3) + varint(CommandType.COMMAND_TYPE_FAIL_WORKFLOW_EXECUTION) + field(5, field(1, chain(depth)))
    request = api.RespondWorkflowTaskCompletedRequest(namespace="default", task_token=token).SerializeToString()
    channel.unary_unary(SERVICE + "RespondWorkflowTaskCompleted")(request + field(2, command), timeout=timeout_s)
