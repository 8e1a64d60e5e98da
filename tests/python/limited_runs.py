"""A namespace whose limits a test sets, and a client that is also its worker."""

import itertools
import json
import signal
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from google.protobuf.any_pb2 import Any
from google.protobuf.message import Message
from plain_client import HOUR, PlainClient
from support import Server, until
from support.server import KEEPS_CONNECTIONS
from temporalio.api.enums.v1 import WorkflowExecutionStatus
from temporalio.api.update.v1 import Acceptance
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest

NOBODY = {"name": "nobody"}


def command(kind: str, **attributes: object) -> dict:
    return {"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": attributes}


def activity(name: str = "a", **more: object) -> dict:
    usual = {"activity_id": name, "activity_type": {"name": "Any"}, "task_queue": NOBODY, "start_to_close_timeout": HOUR}
    return command("schedule_activity_task", **usual | more)


def child(name: str = "child", **more: object) -> dict:
    return command("start_child_workflow_execution", **{"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": NOBODY} | more)


def signal_to(workflow_id: str = "nobody", signal_name: str = "s", **more: object) -> dict:
    return command("signal_external_workflow_execution", execution={"workflow_id": workflow_id}, signal_name=signal_name, **more)


def cancel(workflow_id: str) -> dict:
    return command("request_cancel_external_workflow_execution", workflow_id=workflow_id)


def timer(name: str) -> dict:
    return command("start_timer", timer_id=name, start_to_fire_timeout=HOUR)


def marker(name: str = "m", **more: object) -> dict:
    return command("record_marker", marker_name=name, **more)


def continue_as_new(**attributes: object) -> dict:
    return command("continue_as_new_workflow_execution", **attributes)


def acceptance(update_id: str) -> dict:
    """Of an update that no leader remembers, as after a failover."""
    body = Any()
    body.Pack(Acceptance(accepted_request={"meta": {"update_id": update_id}, "input": {"name": "u"}}))
    return {"id": update_id, "protocol_instance_id": update_id, "body": body}


def fields(size: int, name: str = "a") -> dict:
    """A memo or a header with about so many bytes."""
    return {"fields": {name: {"data": bytes(size)}}}


def refusal(call: Callable[[], object], code: grpc.StatusCode = grpc.StatusCode.INVALID_ARGUMENT) -> str:
    with pytest.raises(grpc.RpcError) as refused:
        call()
    assert refused.value.code() == code, refused.value
    return refused.value.details()


class Run:
    """A workflow with a task queue of its own."""

    def __init__(self, client: PlainClient, workflow_id: str = "", queue: str = "", **start: object) -> None:
        self.client = client
        self.id = workflow_id or uuid.uuid4().hex
        self.queue = {"name": queue or uuid.uuid4().hex}
        self.execution = {"workflow_id": self.id}
        usual = {"workflow_type": {"name": "Any"}, "workflow_task_timeout": {"seconds": 120}}
        self.run_id = client.call("StartWorkflowExecution", workflow_id=self.id, task_queue=self.queue, **usual | start).run_id

    def decide(self, *commands: dict, **more: object) -> None:
        """Completes the next workflow task, and asks for another one."""
        token = self.client.call("PollWorkflowTaskQueue", task_queue=self.queue).task_token
        self.client.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands, force_create_new_workflow_task=True, **more)

    def signal(self, name: str = "s") -> None:
        self.client.call("SignalWorkflowExecution", workflow_execution=self.execution, signal_name=name)

    def info(self) -> Message:
        return self.client.call("DescribeWorkflowExecution", execution=self.execution).workflow_execution_info

    def status(self) -> str:
        return WorkflowExecutionStatus.Name(self.info().status).removeprefix("WORKFLOW_EXECUTION_STATUS_")

    def events(self, kind: str) -> list[Message]:
        """The attributes of the events of one kind."""
        field = f"{kind}_event_attributes"
        return [getattr(event, field) for event in self.client.history(self.id) if event.HasField(field)]


class LimitedServer:
    """A server with a dynamic configuration file, in which each test has a namespace."""

    def __init__(self, server: Server, file: Path) -> None:
        self.server = server
        self._file = file
        self._limits: dict[str, dict[str, int]] = {}
        self._versions = itertools.count(1)

    def namespace(self, limits: dict[str, int] | None = None, name: str = "") -> PlainClient:
        client = PlainClient(self.server, name or uuid.uuid4().hex)
        request = RegisterNamespaceRequest(namespace=client.namespace, workflow_execution_retention_period={"seconds": 86_400})
        client.stub.RegisterNamespace(request, timeout=60)
        self.set(client.namespace, limits or {})
        return client

    def set(self, namespace: str, limits: dict[str, int]) -> None:
        """Replaces the limits of a namespace, and waits until they apply."""
        # A limit that clients are told shows when the server has read the file.
        version = (1 << 20) + next(self._versions)
        self._limits |= {namespace: limits, "default": {"limit.blobSize.error": version}}

        values: dict[str, list[dict]] = {}
        for name, of_namespace in self._limits.items():
            for key, value in of_namespace.items():
                values.setdefault(key, []).append({"value": value, "constraints": {"namespace": name}})
        self._file.with_suffix(".new").write_text(json.dumps(values, indent=1))
        self._file.with_suffix(".new").replace(self._file)

        self.server.process.send_signal(signal.SIGHUP)
        default = PlainClient(self.server)
        until(lambda: default.call("DescribeNamespace").namespace_info.limits.blob_size_limit_error == version)


@contextmanager
def limited_server(directory: Path) -> Iterator[LimitedServer]:
    file = directory / "dynamic.yaml"
    file.write_text("")
    flags = ["--dynamic-config-file", str(file), "--dynamic-config-value", "frontend.WorkflowPauseEnabled=true", *KEEPS_CONNECTIONS]
    with Server(*flags, log=directory / "log") as server:
        yield LimitedServer(server, file)
