"""The two ends of the way back: a namespace of Mainstay, and one of the same name at a real Temporal that imports."""

import uuid
from collections.abc import Iterator
from dataclasses import dataclass

import grpc
import pytest
from clusters import SETTINGS, Command
from grpc_relay import Relay
from plain_client import HOUR, PlainClient
from support import Server
from support.long_suite import long
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporals import self_built

RETENTION = {"seconds": 172_800}
EVERY_SECOND = {"interval": [{"interval": {"seconds": 1}}]}


@dataclass
class Ends:
    mainstay: PlainClient
    temporal: PlainClient
    relay: Relay
    """The command reaches Temporal through it."""
    back: Command
    way_in: Command
    source: Server
    target: Server
    version: str

    def add_attribute(self, name: str) -> None:
        request = AddSearchAttributesRequest(namespace=self.mainstay.namespace, search_attributes={name: "INDEXED_VALUE_TYPE_KEYWORD"})
        with grpc.insecure_channel(self.source.address) as channel:
            OperatorServiceStub(channel).AddSearchAttributes(request, timeout=60)


@pytest.fixture(scope="module", params=["1.32", pytest.param("1.28", marks=long), pytest.param("1.32.0", marks=long)])
def destination(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Server]]:
    # The gate has only the development server.
    if request.param == "1.32":
        yield request.param, request.getfixturevalue("importer")
        return

    settings = SETTINGS | {"system.namespaceCacheRefreshInterval": "2s"}
    with self_built(request.param, tmp_path_factory.mktemp("destination"), store="sqlite", settings=settings, can_import=True) as server:
        yield request.param, server


@pytest.fixture
def ends(target: Server, destination: tuple[str, Server]) -> Iterator[Ends]:
    """Only Mainstay has the namespace at first."""
    version, server = destination
    name = str(uuid.uuid4())
    mainstay = PlainClient(target, name)
    mainstay.call("RegisterNamespace", workflow_execution_retention_period=RETENTION, description="ours")

    with Relay(server) as relay:
        back = Command(target.address, relay.address, "-n", name, is_way_back=True)
        way_in = Command(server.address, target.address, "-n", name)
        yield Ends(mainstay, PlainClient(server, name), relay, back, way_in, target, server, version)


def activity(name: str, **fields: object) -> dict:
    return {"activity_id": name, "activity_type": {"name": "Any"}, "task_queue": {"name": name}, "start_to_close_timeout": HOUR} | fields


def create_schedule(client: PlainClient, name: str, overlap: str = "ALLOW_ALL", **fields: object) -> None:
    """Starts a workflow of the type `name` every second."""
    workflow = {"workflow_id": name, "workflow_type": {"name": name}, "task_queue": {"name": name}}
    schedule = {"spec": EVERY_SECOND, "action": {"start_workflow": workflow}, "policies": {"overlap_policy": f"SCHEDULE_OVERLAP_POLICY_{overlap}"}}
    client.call("CreateSchedule", schedule_id=name, schedule=schedule | fields)


def actions(client: PlainClient, name: str) -> list[tuple[str, str]]:
    """The workflow ID, which ends with the scheduled time, and the run ID of each action of a schedule."""
    listed = client.call("ListWorkflowExecutions", query=f"WorkflowType = '{name}'", page_size=1_000).executions
    return sorted((it.execution.workflow_id, it.execution.run_id) for it in listed)


def has_run(client: PlainClient, name: str, run_id: str = "") -> bool:
    try:
        client.call("DescribeWorkflowExecution", execution={"workflow_id": name, "run_id": run_id})
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.NOT_FOUND, error
        return False
    return True
