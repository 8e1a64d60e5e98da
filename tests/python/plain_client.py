"""A client and worker without an SDK, and so without its retries and size checks."""

import os
import urllib.request
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path

import grpc
from google.protobuf.message import Message
from support import Server
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1), ("grpc.max_reconnect_backoff_ms", 500)]
HOUR = {"seconds": 3_600}


def payloads(size: int) -> dict:
    """Incompressible."""
    return {"payloads": [{"data": os.urandom(size)}]}


def size_mib(directory: Path) -> float:
    """Raises FileNotFoundError if a compaction deletes a file meanwhile."""
    return sum(file.stat().st_size for file in directory.rglob("*")) / (1 << 20)


def metric(port: int, name: str, label: str = "") -> float:
    """The sum of the series that have `label` in their line."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as response:
        lines = [line for line in response.read().decode().splitlines() if line.startswith((f"{name}{{", f"{name} ")) and label in line]
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines)


def is_refused(call: Callable[[], object], text: str = "disk is full", retries: int = 3) -> bool:
    try:
        call()
    except grpc.RpcError as error:
        # A leader whose disk fills hands its shard over, perhaps during the call. SDKs retry that.
        if error.code() == grpc.StatusCode.UNAVAILABLE and "an earlier attempt may have taken effect" in error.details() and retries:
            return is_refused(call, text, retries - 1)
        assert error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED and text in error.details(), error
        return True
    return False


class PlainClient:
    def __init__(self, server: Server, namespace: str = "default") -> None:
        self.stub, self.namespace = WorkflowServiceStub(grpc.insecure_channel(server.address, OPTIONS)), namespace

    def call(self, method: str, timeout_s: float = 60, **fields: object) -> Message:
        request = getattr(api, f"{method}Request")(namespace=self.namespace, **fields)
        if hasattr(request, "request_id") and not request.request_id:
            request.request_id = str(uuid.uuid4())
        return getattr(self.stub, method)(request, timeout=timeout_s, wait_for_ready=True, metadata=[("temporal-namespace", self.namespace)])

    def start(self, workflow_id: str = "", size: int = 1, queue: str = "nobody", kind: str = "Any", request_id: str = "") -> None:
        self.call("StartWorkflowExecution", workflow_id=workflow_id or str(uuid.uuid4()), workflow_type={"name": kind}, task_queue={"name": queue},
                  input=payloads(size), request_id=request_id)

    def history(self, workflow_id: str) -> Sequence[Message]:
        return self.call("GetWorkflowExecutionHistory", execution={"workflow_id": workflow_id}).history.events

    def delete(self, workflow_id: str) -> None:
        self.call("DeleteWorkflowExecution", workflow_execution={"workflow_id": workflow_id})

    def count(self, kind: str) -> int:
        return self.call("CountWorkflowExecutions", query=f"WorkflowType = '{kind}'").count

    def schedule_activity(self, name: str, given: dict, *, standalone: bool = False) -> None:
        """The activity, its queue and its workflow have this name."""
        activity = {"activity_id": name, "activity_type": {"name": "Any"}, "task_queue": {"name": name}, "input": given, "start_to_close_timeout": HOUR}
        if standalone:
            self.call("StartActivityExecution", **activity)
            return
        self.start(name, queue=name)
        token = self.call("PollWorkflowTaskQueue", task_queue={"name": name}).task_token
        command = {"command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK", "schedule_activity_task_command_attributes": activity}
        self.call("RespondWorkflowTaskCompleted", task_token=token, commands=[command])

    def poll_activity(self, name: str, timeout_s: float = 60) -> Message:
        return self.call("PollActivityTaskQueue", timeout_s, task_queue={"name": name})

    def create_schedule(self, name: str, size: int, backfilled: int = 0) -> None:
        """Starts workflows of the type `name` side by side: for so many past seconds, or else every second."""
        workflow = {"workflow_id": name, "workflow_type": {"name": name}, "task_queue": {"name": "nobody"}, "input": payloads(size)}
        schedule = {"spec": {"interval": [{"interval": {"seconds": 1}}]}, "action": {"start_workflow": workflow},
                    "policies": {"overlap_policy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL"}, "state": {"paused": bool(backfilled)}}
        backfills = [{"start_time": {"seconds": 10**9 + 1}, "end_time": {"seconds": 10**9 + backfilled}}] if backfilled else []
        self.call("CreateSchedule", schedule_id=name, schedule=schedule, initial_patch={"backfill_request": backfills})
