"""Calls of a worker and a client without an SDK. A workflow's id is also the name of its task queue."""

import grpc
import pytest
from google.protobuf.message import Message
from plain_client import PlainClient
from support import until

ACTIVITIES = "TASK_QUEUE_TYPE_ACTIVITY"


def decide(client: PlainClient, queue: str, **commands: dict) -> None:
    token = client.call("PollWorkflowTaskQueue", task_queue={"name": queue}).task_token
    listed = [{"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": fields} for kind, fields in commands.items()]
    client.call("RespondWorkflowTaskCompleted", task_token=token, commands=listed, identity="by hand")


def start(client: PlainClient, name: str, **fields: object) -> str:
    return client.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": "Any"}, task_queue={"name": name}, **fields).run_id


def start_child(client: PlainClient, parent: str, name: str, **fields: object) -> None:
    decide(client, parent, start_child_workflow_execution={"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": {"name": name}, **fields})
    decide(client, parent)


def signal(client: PlainClient, name: str, **fields: object) -> None:
    client.call("SignalWorkflowExecution", workflow_execution={"workflow_id": name}, signal_name="note", **fields)


def describe(client: PlainClient, name: str) -> Message:
    return client.call("DescribeWorkflowExecution", execution={"workflow_id": name})


def run_id(client: PlainClient, name: str) -> str:
    return describe(client, name).workflow_execution_info.execution.run_id


def is_open(client: PlainClient, name: str) -> bool:
    return not describe(client, name).workflow_execution_info.HasField("close_time")


def events(client: PlainClient, name: str) -> list[str]:
    return [event.WhichOneof("attributes").removesuffix("_event_attributes") for event in client.history(name)]


def await_listed(client: PlainClient, count: int) -> None:
    until(lambda: client.count("Any") == count)


def queue_config(client: PlainClient, name: str) -> Message:
    return client.call("DescribeTaskQueue", task_queue={"name": name}, task_queue_type=ACTIVITIES, report_config=True).config


def refused(text: str) -> pytest.RaisesExc:
    return pytest.raises(grpc.RpcError, match=text)
