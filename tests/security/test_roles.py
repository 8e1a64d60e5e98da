"""Strangers see nothing, workers work, and nothing more. Every method is called as it stands in the services' descriptors."""

import uuid
from collections.abc import Iterable

import grpc
import pytest
import work
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from secured import Site, Way
from temporalio.api.operatorservice.v1 import service_pb2 as operator_service
from temporalio.api.workflowservice.v1 import service_pb2 as workflow_service
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

WITHIN_S = 20.0
METHODS: dict[str, MethodDescriptor] = {
    method.name: method
    for service in (
        workflow_service.DESCRIPTOR.services_by_name["WorkflowService"],
        operator_service.DESCRIPTOR.services_by_name["OperatorService"],
    )
    for method in service.methods
}
FOR_ALL = {"GetSystemInfo"}
NEED_WRITE = """
CreateSchedule CreateWorkerDeployment CreateWorkerDeploymentVersion CreateWorkflowRule DeleteActivityExecution
DeleteNexusOperationExecution DeleteSchedule DeleteWorkerDeployment DeleteWorkerDeploymentVersion DeleteWorkflowExecution
DeleteWorkflowRule ExecuteMultiOperation PatchSchedule PauseActivity PauseActivityExecution PauseWorkflowExecution
RequestCancelActivityExecution RequestCancelNexusOperationExecution RequestCancelWorkflowExecution ResetActivity ResetActivityExecution
ResetWorkflowExecution SetCurrentDeployment SetWorkerDeploymentCurrentVersion SetWorkerDeploymentManager
SetWorkerDeploymentRampingVersion SignalWithStartWorkflowExecution SignalWorkflowExecution StartActivityExecution StartBatchOperation
StartNexusOperationExecution StartWorkflowExecution StopBatchOperation TerminateActivityExecution TerminateNexusOperationExecution
TerminateWorkflowExecution TriggerWorkflowRule UnpauseActivity UnpauseActivityExecution UnpauseWorkflowExecution
UpdateActivityExecutionOptions UpdateActivityOptions UpdateSchedule UpdateTaskQueueConfig UpdateWorkerBuildIdCompatibility
UpdateWorkerConfig UpdateWorkerDeploymentVersionComputeConfig UpdateWorkerDeploymentVersionMetadata UpdateWorkerVersioningRules
UpdateWorkflowExecution UpdateWorkflowExecutionOptions DeprecateNamespace RegisterNamespace UpdateNamespace DeleteNamespace
AddSearchAttributes RemoveSearchAttributes RestoreNamespace SoftDeleteNamespace
"""
CHANGES = [name for name in NEED_WRITE.split() if name in METHODS]
"""What needs `write` or more, as far as the SDK's descriptors have it."""


def call(way: Way, channel: grpc.Channel, name: str, namespace: str = "default") -> tuple[grpc.StatusCode, str]:
    """Calls a method with a request that names the namespace, and no more."""
    method = METHODS[name]
    request = GetMessageClass(method.input_type)()
    if "namespace" in method.input_type.fields_by_name:
        request.namespace = namespace
    path = f"/{method.containing_service.full_name}/{name}"
    invoke = channel.unary_unary(path, type(request).SerializeToString, GetMessageClass(method.output_type).FromString)
    try:
        invoke(request, timeout=WITHIN_S, metadata=way.metadata)
    except grpc.RpcError as error:
        return error.code(), error.details()
    return grpc.StatusCode.OK, ""


def let_in(way: Way, names: Iterable[str]) -> list[str]:
    """Those of the methods that do not refuse the caller. Who is known is told that a method is not there yet."""
    refusals = {grpc.StatusCode.PERMISSION_DENIED, *([grpc.StatusCode.UNIMPLEMENTED] if way.key else [])}
    with way.channel() as channel:
        return [name for name in names if call(way, channel, name)[0] not in refusals]


def test_a_stranger_sees_only_the_version(site: Site) -> None:
    assert set(let_in(site.way(), METHODS)) == FOR_ALL


def test_a_worker_s_key_changes_nothing(site: Site) -> None:
    assert len(CHANGES) > 50
    assert let_in(site.way("default:worker"), CHANGES) == []


def test_a_reader_s_key_changes_nothing_and_takes_no_task(site: Site) -> None:
    polls = [name for name in METHODS if name.startswith(("Poll", "Respond")) and name.endswith(("TaskQueue", "Completed", "Failed", "Canceled"))]
    assert len(polls) > 5
    assert let_in(site.way("default:read"), CHANGES + polls) == []


def test_a_refusal_names_who_has_what_and_what_is_needed(site: Site) -> None:
    way = site.way("default:worker")
    with way.channel() as channel:
        code, text = call(way, channel, "TerminateWorkflowExecution")
        assert code == grpc.StatusCode.PERMISSION_DENIED
        assert text.startswith("Request unauthorized.") and "has worker in default; TerminateWorkflowExecution needs write" in text


def test_a_foreign_namespace_looks_like_none(site: Site) -> None:
    way = site.way("default:write")
    site.first.command("auth", "key", "list")
    with way.channel() as channel:
        seen = {call(way, channel, "DescribeNamespace", namespace) for namespace in ("temporal-system", "nobody-made-this")}
    assert {code for code, _ in seen} == {grpc.StatusCode.PERMISSION_DENIED}
    assert len({text.replace("temporal-system", "X").replace("nobody-made-this", "X") for _, text in seen}) == 1


async def test_a_token_of_another_namespace_is_worth_nothing(site: Site, queue: str) -> None:
    """A task's token sent with the key of another tenant, with and without its namespace."""
    from temporalio.api.taskqueue.v1 import TaskQueue
    from temporalio.api.workflowservice.v1 import PollWorkflowTaskQueueRequest, RespondWorkflowTaskFailedRequest

    owner, other = await site.way("default:write").connect(), await site.way("other:write").connect("other")
    await owner.start_workflow("Nobody", id=queue, task_queue=queue)
    task = await owner.workflow_service.poll_workflow_task_queue(
        PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=queue), identity="owner")
    )
    assert task.task_token
    for namespace in ("", "default", "other"):
        answer = RespondWorkflowTaskFailedRequest(task_token=task.task_token, namespace=namespace)
        assert await refusal(other, answer) == RPCStatusCode.PERMISSION_DENIED, namespace


async def refusal(client: Client, request: Message) -> RPCStatusCode | None:
    try:
        await client.workflow_service.respond_workflow_task_failed(request)
    except RPCError as error:
        return error.status
    return None


async def test_histories_say_who_started_a_run(site: Site, queue: str) -> None:
    way = site.way("default:write")
    async with work.Python().worker(site.way("default:worker"), queue):
        client = await way.connect()
        handle = await client.start_workflow(work.Greeting.run, "Ada", id=f"who-{uuid.uuid4()}", task_queue=queue)
        await handle.result()
        started = (await handle.fetch_history()).events[0]
        if "principal" not in started.DESCRIPTOR.fields_by_name:
            pytest.skip("this SDK does not know the field yet")
        assert (started.principal.type, started.principal.name[:5]) == ("key", "test-")
