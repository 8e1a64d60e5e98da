"""A codec that picks its key by serialization context reads the results of asynchronous Nexus operations.

A handler sends the operation's context with the workflow, update or activity that it starts. The worker encodes the result by what the
server passes on, and every reader must get the same context from the server.
"""

import asyncio
import dataclasses
import uuid
from collections.abc import AsyncIterator, Iterator, Sequence
from datetime import timedelta
from pathlib import Path

import nexusrpc
import pytest
from billing import create_endpoint
from google.protobuf.json_format import MessageToJson
from limited_runs import Run
from nexusrpc.handler import service_handler
from plain_client import PlainClient
from support import Server, eventually
from temporalio import activity, nexus, workflow
from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import EventType
from temporalio.api.history.v1 import History
from temporalio.api.nexus.v1 import PropagatedSerializationContext
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowHandle, WorkflowUpdateStage
from temporalio.common import RetryPolicy
from temporalio.converter import DataConverter, NexusSerializationContext, PayloadCodec, SerializationContext, WithSerializationContext
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from test_backups import done, mainstay

ENDPOINT = QUEUE = "vault"
SETTINGS = [
    "nexusoperation.enableStandalone=true", "history.enableUpdateCallbacks=true", "activity.enableCallbacks=true",
    'system.namespaceMinRetentionLocal="1s"',
]
RETRY_ONCE = RetryPolicy(initial_interval=timedelta(milliseconds=100), maximum_attempts=2)


class KeyByContext(PayloadCodec, WithSerializationContext):
    """Has a key for each Nexus operation, and one for all else. It decodes only with the key that has encoded."""

    def __init__(self, key: str = "common") -> None:
        self.key = key.encode()

    def with_context(self, context: SerializationContext) -> KeyByContext:
        if isinstance(context, NexusSerializationContext):
            return KeyByContext(f"{context.endpoint}/{context.service}/{context.operation}")
        return KeyByContext()

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [Payload(metadata={"encoding": b"keyed", "key": self.key}, data=payload.SerializeToString()) for payload in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        for payload in payloads:
            if payload.metadata["key"] != self.key:
                raise ApplicationError(f"encoded with {payload.metadata['key']}, and read with {self.key}", non_retryable=True)
        return [Payload.FromString(payload.data) for payload in payloads]


CONVERTER = dataclasses.replace(DataConverter.default, payload_codec=KeyByContext())


@workflow.defn
class Seal:
    """Its result comes from the third run: the first continues as new, and the second fails."""

    @workflow.run
    async def run(self, name: str) -> str:
        info = workflow.info()
        if not info.continued_run_id:
            workflow.continue_as_new(name, retry_policy=RETRY_ONCE)
        if info.attempt == 1:
            raise ApplicationError("try again")
        return f"sealed {name}"


@workflow.defn
class Ledger:
    @workflow.update
    def note(self, name: str) -> str:
        return f"noted {name}"

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)


@activity.defn
async def stamp(name: str) -> str:
    return f"stamped {name}"


@nexusrpc.service
class Vault:
    seal: nexusrpc.Operation[str, str]
    note: nexusrpc.Operation[str, str]
    stamp: nexusrpc.Operation[str, str]


@service_handler(service=Vault)
class VaultHandler:
    """What backs an operation has the operation's input as its id."""

    @nexus.workflow_run_operation
    async def seal(self, context: nexus.WorkflowRunOperationContext, name: str) -> nexus.WorkflowHandle[str]:
        return await context.start_workflow(Seal.run, name, id=name)

    @nexus.temporal_operation
    async def note(self, client: nexus.TemporalNexusClient, name: str) -> nexus.TemporalOperationResult[str]:
        return await client.start_workflow_update(name, Ledger.note, name, update_id=name, wait_for_stage=WorkflowUpdateStage.ACCEPTED)

    @nexus.temporal_operation
    async def stamp(self, client: nexus.TemporalNexusClient, name: str) -> nexus.TemporalOperationResult[str]:
        return await client.start_activity(stamp, name, id=name, task_queue=QUEUE, start_to_close_timeout=timedelta(minutes=1))


@workflow.defn
class Caller:
    @workflow.run
    async def run(self, operation: str, name: str) -> str:
        vault = workflow.create_nexus_client(service=Vault, endpoint=ENDPOINT)
        return await vault.execute_operation(getattr(Vault, operation), name)


@pytest.fixture(scope="module")
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    folder = tmp_path_factory.mktemp("contexts")
    flags = [word for setting in SETTINGS for word in ("--dynamic-config-value", setting)]
    with Server(*flags, "--namespace", "archived", data_dir=folder / "data", log=folder / "log") as server:
        yield server


@pytest.fixture(scope="module")
async def keyed(vault: Server) -> AsyncIterator[Client]:
    client = await Client.connect(vault.address, data_converter=CONVERTER)
    await create_endpoint(client, ENDPOINT, queue=QUEUE)
    async with Worker(
        client, task_queue=QUEUE, workflows=[Caller, Seal, Ledger], activities=[stamp], nexus_service_handlers=[VaultHandler()],
        workflow_runner=UnsandboxedWorkflowRunner(),
    ):
        yield client


@pytest.fixture
def name() -> str:
    return str(uuid.uuid4())


def context_of(operation: str) -> PropagatedSerializationContext:
    return PropagatedSerializationContext(endpoint=ENDPOINT, service="Vault", operation=operation)


async def call(client: Client, operation: str, name: str) -> str:
    handle = await client.start_workflow(Caller.run, args=[operation, name], id=f"caller-{name}", task_queue=QUEUE)
    return await asyncio.wait_for(handle.result(), 20)


async def reset(client: Client, handle: WorkflowHandle) -> WorkflowHandle:
    """Resets the current run to its first workflow task, and returns the new run."""
    events = (await handle.fetch_history()).events
    completed = next(event for event in events if event.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED)
    request = ResetWorkflowExecutionRequest(
        namespace="default", workflow_execution={"workflow_id": handle.id}, workflow_task_finish_event_id=completed.event_id, request_id="reset"
    )
    response = await client.workflow_service.reset_workflow_execution(request)
    return client.get_workflow_handle(handle.id, run_id=response.run_id)


async def test_a_workflow_keeps_its_context_through_continue_as_new_retry_and_reset(keyed: Client, name: str) -> None:
    assert await call(keyed, "seal", name) == f"sealed {name}"

    handle = keyed.get_workflow_handle(name)
    assert await handle.result() == f"sealed {name}"
    assert await (await reset(keyed, handle)).result() == f"sealed {name}"

    runs = [await keyed.get_workflow_handle(name, run_id=run.run_id).describe() async for run in keyed.list_workflows(f"WorkflowId = '{name}'")]
    assert [run.raw_description.workflow_extended_info.propagated_nexus_serialization_context for run in runs] == [context_of("seal")] * 4


async def test_an_update_keeps_its_context_through_a_reset(keyed: Client, name: str) -> None:
    ledger = await keyed.start_workflow(Ledger.run, id=name, task_queue=QUEUE)
    assert await call(keyed, "note", name) == f"noted {name}"

    assert await ledger.get_update_handle(name).result() == f"noted {name}"
    # A caller that joins the update has no context of its own.
    assert await ledger.execute_update(Ledger.note, "other", id=name) == f"noted {name}"
    assert await ledger.execute_update(Ledger.note, "plain") == "noted plain"

    again = await reset(keyed, ledger)
    assert await again.get_update_handle(name, workflow_run_id=again.run_id).result() == f"noted {name}"
    await again.terminate()


async def test_a_standalone_activity_keeps_its_context(keyed: Client, name: str) -> None:
    assert await call(keyed, "stamp", name) == f"stamped {name}"

    handle = keyed.get_activity_handle(name)
    assert await handle.result() == f"stamped {name}"
    assert (await handle.describe()).raw_info.propagated_nexus_serialization_context == context_of("stamp")


async def test_a_standalone_operation_is_read_by_its_id_alone(keyed: Client, name: str) -> None:
    vault = keyed.create_nexus_client(Vault, ENDPOINT)
    await vault.start_operation(Vault.seal, name, id=name, schedule_to_close_timeout=timedelta(seconds=20))

    assert await keyed.get_nexus_operation_handle(name).result() == f"sealed {name}"


async def test_an_archived_run_returns_its_context(vault: Server, tmp_path_factory: pytest.TempPathFactory, name: str) -> None:
    client = PlainClient(vault, "archived")
    done(mainstay("archival", "start", tmp_path_factory.mktemp("histories"), "--every", "1s", "--address", vault.address))
    client.call("UpdateNamespace", config={"workflow_execution_retention_ttl": {"seconds": 1}, "history_archival_state": "ARCHIVAL_STATE_ENABLED"})
    started = client.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": "Any"}, task_queue={"name": "nobody"},
                          propagated_nexus_serialization_context=context_of("seal"))
    run = {"workflow_id": name, "run_id": started.run_id}
    client.call("TerminateWorkflowExecution", workflow_execution=run)

    result = await eventually(
        lambda: client.call("GetWorkflowExecutionHistory", execution=run, history_event_filter_type="HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT"),
        lambda page: page.archived,
    )
    assert result.propagated_nexus_serialization_context == context_of("seal")
    described = client.call("DescribeWorkflowExecution", execution=run)
    assert described.workflow_extended_info.propagated_nexus_serialization_context == context_of("seal")


def test_an_import_keeps_a_context_that_is_within_the_limit(vault: Server, tmp_path: Path) -> None:
    client = PlainClient(vault)
    run = Run(client, propagated_nexus_serialization_context=context_of("seal"))
    run.decide()
    history = History(events=client.history(run.id))
    client.call("TerminateWorkflowExecution", workflow_execution=run.execution)
    (whole := tmp_path / "whole.json").write_text(MessageToJson(history))

    history.events[0].workflow_execution_started_event_attributes.propagated_nexus_serialization_context.service = "x" * 1001
    (long := tmp_path / "long.json").write_text(MessageToJson(history))
    refusal = mainstay("workflow", "import", long, "--address", vault.address)
    assert "1001 bytes in a name of a Nexus serialization context, and the limit is 1000" in refusal.stderr

    done(mainstay("workflow", "import", whole, "--address", vault.address))
    assert run.status() == "RUNNING"
    assert client.call("GetWorkflowExecutionHistory", execution=run.execution).propagated_nexus_serialization_context == context_of("seal")
