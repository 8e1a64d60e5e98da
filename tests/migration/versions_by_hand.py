"""Calls of versioned workers and of their operator, without an SDK. They use the deprecated names of versions, which Temporal 1.27 needs."""

import grpc
from google.protobuf.message import Message
from plain_client import HOUR, PlainClient
from support import succeeds, until
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

DEPLOYMENT = "shop"
SHORTEST_POLL_S = 3
"""Temporal refuses a poll with less than two seconds."""


def as_worker(build: str) -> dict:
    options = {"deployment_name": DEPLOYMENT, "build_id": build, "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED"}
    return {"deployment_options": options, "identity": f"worker of {build}"}


def describe_version(client: PlainClient, build: str) -> Message:
    return client.call("DescribeWorkerDeploymentVersion", version=f"{DEPLOYMENT}.{build}").worker_deployment_version_info


def queues_of(client: PlainClient, build: str) -> set[tuple[str, str]]:
    """Empty if there is no such version."""
    try:
        infos = describe_version(client, build).task_queue_infos
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.NOT_FOUND, error
        return set()
    return {(TaskQueueType.Name(it.type).removeprefix("TASK_QUEUE_TYPE_").title(), it.name) for it in infos}


def register(client: PlainClient, queues: dict[str, set[tuple[str, str]]]) -> None:
    """Polls until each build is known with its empty queues, such as ("Activity", "mail")."""
    def poll_missing() -> bool:
        polls = []
        for build, wanted in queues.items():
            for kind, name in wanted - queues_of(client, build):
                request = getattr(api, f"Poll{kind}TaskQueueRequest")(namespace=client.namespace, task_queue={"name": name}, **as_worker(build))
                polls.append(getattr(client.stub, f"Poll{kind}TaskQueue").future(request, timeout=SHORTEST_POLL_S))

        # A poll that was left open would take a later task.
        for poll in polls:
            poll.exception()
        return not polls

    until(poll_missing, within_s=120)


def route(client: PlainClient, build: str, percentage: float = 0) -> None:
    """Makes a version current, or lets it ramp. Temporal refuses that while a registration is under way."""
    fields = {"deployment_name": DEPLOYMENT, "version": f"{DEPLOYMENT}.{build}", "ignore_missing_task_queues": True, "identity": "operator"}
    method, more = ("SetWorkerDeploymentRampingVersion", {"percentage": percentage}) if percentage else ("SetWorkerDeploymentCurrentVersion", {})
    until(lambda: client.call(method, **fields, **more), succeeds, ignoring=grpc.RpcError)


def await_current(client: PlainClient, queue: str, build: str) -> None:
    """Temporal tells its task queues of a change later."""
    def current() -> str:
        return client.call("DescribeTaskQueue", task_queue={"name": queue}, task_queue_type="TASK_QUEUE_TYPE_WORKFLOW").versioning_info.current_version

    until(current, lambda version: version == f"{DEPLOYMENT}.{build}")


def poll_as(client: PlainClient, build: str, kind: str, queue: str, timeout_s: float = 60) -> Message:
    return client.call(f"Poll{kind}TaskQueue", timeout_s, task_queue={"name": queue}, **as_worker(build))


def decide_as(client: PlainClient, build: str, behavior: str, queue: str, **commands: dict) -> None:
    token = poll_as(client, build, "Workflow", queue).task_token
    listed = [{"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": fields} for kind, fields in commands.items()]
    client.call("RespondWorkflowTaskCompleted", task_token=token, commands=listed, versioning_behavior=f"VERSIONING_BEHAVIOR_{behavior}", **as_worker(build))


def start_on(client: PlainClient, queue: str, name: str, **fields: object) -> None:
    client.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": "Any"}, task_queue={"name": queue}, **fields)


def activity_on(queue: str) -> dict:
    return {"activity_id": "a", "activity_type": {"name": "Any"}, "task_queue": {"name": queue}, "start_to_close_timeout": HOUR}
