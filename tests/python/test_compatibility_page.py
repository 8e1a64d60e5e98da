"""docs/using/compatibility.md gives the state of every method, and has a row for every scenario that the conformance suite excuses.

The methods come from the server's own reflection service, so one that is added to the API is called without a change here.
"""

import os
import re
import tempfile
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import grpc
from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor
from support import Server
from test_reflection import learn

PAGE = Path(__file__).parents[2] / "docs" / "using" / "compatibility.md"
AREAS = Path(__file__).parents[1] / "conformance" / "areas.toml"
SERVICES = ["temporal.api.workflowservice.v1.WorkflowService", "temporal.api.operatorservice.v1.OperatorService"]
NAMESPACE = "default"
DISPOSABLE = {"DeleteNamespace": "to-delete", "DeprecateNamespace": "to-deprecate"}
"""These succeed with nothing but a name, and would spoil the namespace for all later calls."""

INCONCLUSIVE = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
"""The handler may not have run, so these do not show that a method is implemented."""

ALL_FEATURES = ["--dynamic-config-value", "frontend.WorkflowPauseEnabled=true", "--dynamic-config-value", "nexusoperation.enableStandalone=true",
                "--dynamic-config-value", "frontend.workflowRulesAPIsEnabled=true"]
"""Turns on what is off by default."""

AS_IN_PRODUCTION = ["--dynamic-config-value", "frontend.WorkflowTimeSkippingEnabled=false"]
"""Turns off what only `start-dev` has by default."""

ALWAYS_REFUSED = re.compile("is disabled on this namespace|cannot be found in clusters cache")
"""Temporal's texts for a feature that it has not been configured for. Here they are the answer to every request."""

SUPPORTED, OFF, REFUSED, UNIMPLEMENTED = "supported", "off by default", "refused as on Temporal", "unimplemented"


def section(page: str, heading: str) -> str:
    return page.split(f"\n## {heading}\n")[1].split("\n## ")[0]


def rows(text: str) -> list[list[str]]:
    """The cells of the tables in a text, without their heads."""
    tables = re.findall(r"^\|---.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    return [[cell.strip() for cell in row.split("|")[1:-1]] for table in tables for row in table.splitlines()]


def assert_current(page: Path, text: str) -> None:
    """A generated page is as it would be written now."""
    if os.environ.get("MAINSTAY_WRITE") == "1":
        page.write_text(text)
    assert page.read_text() == text, f"{page.name} is out of date; MAINSTAY_WRITE=1 rewrites it"


def methods(channel: grpc.Channel) -> Iterator[MethodDescriptor]:
    for service in SERVICES:
        yield from learn(channel, "grpc.reflection.v1", service).FindServiceByName(service).methods


def state_of(channel: grpc.Channel, method: MethodDescriptor) -> str:
    """Calls a method with an almost empty request: an implemented one rejects it or succeeds at once, and no poll waits."""
    request = message_factory.GetMessageClass(method.input_type)()
    if "namespace" in method.input_type.fields_by_name:
        request.namespace = DISPOSABLE.get(method.name, NAMESPACE)
    try:
        channel.unary_unary(f"/{method.containing_service.full_name}/{method.name}")(request.SerializeToString(), timeout=20)
    except grpc.RpcError as error:
        assert error.code() not in INCONCLUSIVE, f"{method.name}: {error}"
        if error.code() == grpc.StatusCode.UNIMPLEMENTED:
            return UNIMPLEMENTED
        if ALWAYS_REFUSED.search(error.details()):
            return REFUSED
    return SUPPORTED


def probe(*settings: str) -> dict[str, str]:
    flags = [word for name in DISPOSABLE.values() for word in ("--namespace", name)]
    with (
        tempfile.TemporaryDirectory() as scratch,
        Server(*flags, *settings, log=Path(scratch) / "log") as server,
        grpc.insecure_channel(server.address) as channel,
    ):
        return {method.name: state_of(channel, method) for method in methods(channel)}


@cache
def states() -> dict[str, str]:
    """The state of each method, by what a server does with the default settings and with all features."""
    default, enabled = probe(*AS_IN_PRODUCTION), probe(*ALL_FEATURES)
    assert len(default) > 100
    return {name: state if state == enabled[name] else OFF for name, state in default.items()}


def test_every_method_is_listed_once_with_its_state() -> None:
    listed = [(name, state) for _, state, names in rows(section(PAGE.read_text(), "Methods")) for name in re.findall(r"`(\w+)`", names)]
    assert sorted(listed) == sorted(states().items())


def test_every_excused_scenario_names_one_row() -> None:
    page = PAGE.read_text()
    cases = [row[0] for heading in ("Unsupported features", "Intentional differences") for row in rows(section(page, heading))]
    excuses = tomllib.loads(AREAS.read_text())["differs"]
    wrong = {}
    for scenario, excuse in excuses.items():
        named = re.search(r"\[([^\[\]]+)\]$", excuse)
        count = sum(case.startswith(named[1]) for case in cases) if named else 0
        if count != 1:
            wrong[scenario] = f"{count} rows"
    assert excuses and not wrong, f"an excuse must end with [the first words of one row of {PAGE.name}]: {wrong}"
