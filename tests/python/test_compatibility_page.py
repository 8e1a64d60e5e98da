"""The table "Unimplemented methods" of docs/using/compatibility.md lists exactly the methods that return UNIMPLEMENTED.

The methods come from the server's own reflection service, so one that is added to the API is called without a change here.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor
from support import Server
from test_reflection import learn

PAGE = Path(__file__).parents[2] / "docs" / "using" / "compatibility.md"
SERVICES = ["temporal.api.workflowservice.v1.WorkflowService", "temporal.api.operatorservice.v1.OperatorService"]
NAMESPACE = "default"
DISPOSABLE = {"DeleteNamespace": "to-delete", "DeprecateNamespace": "to-deprecate"}
"""These succeed with nothing but a name, and would spoil the namespace for all later calls."""

INCONCLUSIVE = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
"""The handler may not have run, so these do not show that a method is implemented."""


def listed(page: str) -> list[str]:
    """The methods in the last column of the page's table."""
    section = page.split("\n## Unimplemented methods\n")[1].split("\n## ")[0]
    cells = [row.split("|")[-2] for row in section.splitlines() if row.startswith("|")]
    return [name for cell in cells for name in re.findall(r"`(\w+)`", cell)]


def methods(channel: grpc.Channel) -> Iterator[MethodDescriptor]:
    for service in SERVICES:
        yield from learn(channel, "grpc.reflection.v1", service).FindServiceByName(service).methods


def status_of(channel: grpc.Channel, method: MethodDescriptor) -> grpc.StatusCode:
    """Calls a method with an almost empty request: an implemented one rejects it or succeeds at once, and no poll waits."""
    request = message_factory.GetMessageClass(method.input_type)()
    if "namespace" in method.input_type.fields_by_name:
        request.namespace = DISPOSABLE.get(method.name, NAMESPACE)
    if method.name == "PollNexusTaskQueue":
        # It validates the request and registers the worker's version before it returns UNIMPLEMENTED.
        request.task_queue.name = "queue"
    try:
        channel.unary_unary(f"/{method.containing_service.full_name}/{method.name}")(request.SerializeToString(), timeout=20)
    except grpc.RpcError as error:
        return error.code()
    return grpc.StatusCode.OK


@pytest.fixture(scope="module")
def unimplemented(tmp_path_factory: pytest.TempPathFactory) -> set[str]:
    flags = [word for name in DISPOSABLE.values() for word in ("--namespace", name)]
    with Server(*flags, log=tmp_path_factory.mktemp("compatibility") / "log") as server, grpc.insecure_channel(server.address) as channel:
        statuses = {method.name: status_of(channel, method) for method in methods(channel)}
    assert len(statuses) > 100
    assert {name: status for name, status in statuses.items() if status in INCONCLUSIVE} == {}
    return {name for name, status in statuses.items() if status == grpc.StatusCode.UNIMPLEMENTED}


def test_every_unimplemented_method_is_listed(unimplemented: set[str]) -> None:
    missing = sorted(unimplemented - set(listed(PAGE.read_text())))
    assert not missing, f"these return UNIMPLEMENTED; add them to {PAGE.name}: {missing}"


def test_every_listed_method_is_unimplemented(unimplemented: set[str]) -> None:
    outdated = sorted(set(listed(PAGE.read_text())) - unimplemented)
    assert not outdated, f"these are implemented or do not exist; remove them from {PAGE.name}: {outdated}"
