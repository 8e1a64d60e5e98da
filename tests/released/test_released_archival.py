"""Runs that a release has archived are described by today's server, and the release reads what today's server archives."""

import os
from pathlib import Path

import pytest
from archived_runs import FLAGS, archived_afterwards, backwards, close_runs, describe
from google.protobuf.message import Message
from recording import level_of, version_of
from support import Server
from support.server import binary
from test_archival import Shop

OLD = os.environ.get("MAINSTAY_RELEASED_BIN", "")
ARCHIVAL_LEVEL = 4
# What events record of an activity that never ended.
RECORDED_OF_ACTIVITY = {"activity_id", "activity_type", "maximum_attempts", "scheduled_time", "expiration_time", "activity_options", "priority"}

pytestmark = pytest.mark.skipif(not OLD or level_of(version_of(OLD)) < ARCHIVAL_LEVEL, reason="MAINSTAY_RELEASED_BIN names no release with archival")


def recorded_part(description: Message) -> Message:
    """Clears what a run's history and list row do not tell."""
    description.ClearField("pending_workflow_task")
    description.workflow_extended_info.ClearField("request_id_infos")
    description.workflow_extended_info.ClearField("reset_run_id")
    for point in description.workflow_execution_info.auto_reset_points.points:
        if point.run_id == description.workflow_execution_info.execution.run_id:
            point.ClearField("expire_time")
    for activity in description.pending_activities:
        for field, _ in activity.ListFields():
            if field.name not in RECORDED_OF_ACTIVITY:
                activity.ClearField(field.name)
    for callback in description.callbacks:
        callback.ClearField("state")
    return description


def server_of(program: str, tmp_path: Path) -> Server:
    server = Server(*FLAGS, data_dir=tmp_path / "data", log=tmp_path / "log")
    server._command[0] = program
    return server


def test_what_a_release_has_archived_is_described_and_read_backwards(tmp_path: Path) -> None:
    (folder := tmp_path / "histories").mkdir()
    with server_of(OLD, tmp_path) as server, archived_afterwards(shop := Shop(server), folder):
        runs = close_runs(shop)
        described = {name: describe(shop, run) for name, run in runs.items()}
        events = {name: backwards(shop, run) for name, run in runs.items()}

    # The list row was written at the close, before the reset marked the run.
    described["replaced by a reset"].workflow_execution_info.state_transition_count -= 1

    with server_of(binary(), tmp_path) as server:
        shop = Shop(server)
        for name, run in runs.items():
            assert describe(shop, run) == recorded_part(described[name]), name
            assert backwards(shop, run) == events[name], name


def test_a_release_reads_batches_that_have_descriptions(tmp_path: Path) -> None:
    """As after a rollback, or on a node that is not upgraded yet."""
    (folder := tmp_path / "histories").mkdir()
    with server_of(OLD, tmp_path) as server:
        Shop(server).enable(folder)

    with server_of(binary(), tmp_path) as server, archived_afterwards(shop := Shop(server), folder):
        run = shop.close("order")
        events = shop.call("GetWorkflowExecutionHistory", execution=run).history

    with server_of(OLD, tmp_path) as server:
        shop = Shop(server)
        assert shop.archived() == ["order"]
        assert shop.call("GetWorkflowExecutionHistory", execution=run).history == events
