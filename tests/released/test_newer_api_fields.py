"""Fields that Temporal's API gained after a release get into no row until the feature level rises: its replicas would lack them."""

import asyncio
import os
from pathlib import Path

import pytest
from google.protobuf.json_format import MessageToJson
from google.protobuf.message import Message
from limited_runs import Run, continue_as_new
from plain_client import PlainClient
from recording import level_of, version_of
from rolling import RollingCluster
from support import binary, eventually
from temporalio.api.history.v1 import History
from temporalio.api.nexus.v1 import PropagatedSerializationContext
from test_backups import done, mainstay

OLD = os.environ.get("MAINSTAY_RELEASED_BIN", "")
IMPORT_LEVEL, CONTEXT_LEVEL = 3, 5
CONTEXT = PropagatedSerializationContext(endpoint="vault", service="Vault", operation="seal")

pytestmark = pytest.mark.skipif(
    not OLD or not IMPORT_LEVEL <= level_of(version_of(OLD)) < CONTEXT_LEVEL,
    reason="MAINSTAY_RELEASED_BIN names no release that has imports and lacks the Nexus serialization context",
)


def import_with_context(client: PlainClient, address: str, file: Path) -> Run:
    """An import logs its events as bytes, so the context is in the first event on every replica."""
    run = Run(client)
    run.decide()
    history = History(events=client.history(run.id))
    client.call("TerminateWorkflowExecution", workflow_execution=run.execution)

    history.events[0].workflow_execution_started_event_attributes.propagated_nexus_serialization_context.CopyFrom(CONTEXT)
    file.write_text(MessageToJson(history))
    done(mainstay("workflow", "import", file, "--address", address))
    assert first_event(client, run).propagated_nexus_serialization_context == CONTEXT
    return run


def first_event(client: PlainClient, run: Run) -> Message:
    return client.history(run.id)[0].workflow_execution_started_event_attributes


def answers(client: PlainClient, runs: list[Run]) -> str:
    methods = ("GetWorkflowExecutionHistory", "DescribeWorkflowExecution")
    return "\n".join(MessageToJson(client.call(method, execution=run.execution), sort_keys=True) for run in runs for method in methods)


async def test_replicas_of_two_releases_agree_on_runs_with_a_nexus_context(tmp_path: Path) -> None:
    nodes = RollingCluster(tmp_path, Path(OLD))
    try:
        await asyncio.to_thread(nodes.start)
        await eventually(nodes.levels, lambda levels: levels[0] == level_of(version_of(OLD)))
        await nodes.restart(0, Path(binary()))
        new, old = (PlainClient(server) for server in nodes.servers[:2])

        async with nodes.led_by(0) as address:
            started = Run(new, propagated_nexus_serialization_context=CONTEXT)
            imported = import_with_context(new, address, tmp_path / "history.json")
            imported.decide(continue_as_new())
            # The first task of a run that follows a short one is held back for a moment.
            await eventually(lambda: imported.events("workflow_task_scheduled"))
            of_new_replica = answers(new, [started, imported])
        async with nodes.led_by(1):
            assert answers(old, [started, imported]) == of_new_replica

        await nodes.roll_to(Path(binary()), "new")
        await nodes.finalize()
        later = Run(new, propagated_nexus_serialization_context=CONTEXT)
        assert first_event(new, later).propagated_nexus_serialization_context == CONTEXT
    finally:
        nodes.kill()
