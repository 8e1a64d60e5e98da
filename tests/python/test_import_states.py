"""A history from each state of the conformance area `crossing` is imported into another server, where it goes on as on its source or is refused.

Temporal has no import, so the source is the reference.
"""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest
from google.protobuf.json_format import MessageToDict
from support import Server
from temporalio.api.enums.v1 import WorkflowExecutionStatus as Status
from temporalio.api.history.v1 import HistoryEvent
from test_backups import done, mainstay, refused
from wire_calls import Run, Wire, WireError, commands, states


@dataclass
class Sites:
    """Two servers on which the same names are used."""

    source: Wire
    target: Wire
    target_address: str
    folder: Path

    def import_events(self, events: Sequence[HistoryEvent]) -> subprocess.CompletedProcess:
        file = self.folder / "history.json"
        file.write_text(json.dumps({"events": [MessageToDict(event) for event in events]}))
        return mainstay("workflow", "import", file, "--address", self.target_address)

    def import_run(self, run: Run) -> subprocess.CompletedProcess:
        return self.import_events(self.source.events(run))

    def assert_refused(self, events: Sequence[HistoryEvent], reason: str) -> None:
        assert reason in refused(self.import_events(events))
        with pytest.raises(WireError, match="NOT_FOUND"):
            self.target.current()


@contextmanager
def a_server(folder: Path) -> Iterator[str]:
    with Server("--dynamic-config-value", "frontend.WorkflowPauseEnabled=true", data_dir=folder / "data", log=folder / "log") as server:
        yield server.address


@pytest.fixture(scope="module")
def addresses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    with a_server(tmp_path_factory.mktemp("source")) as source, a_server(tmp_path_factory.mktemp("target")) as target:
        yield source, target


@pytest.fixture
def sites(addresses: tuple[str, str], tmp_path: Path) -> Iterator[Sites]:
    with grpc.insecure_channel(addresses[0]) as to_source, grpc.insecure_channel(addresses[1]) as to_target:
        source, target = Wire(to_source, "default", timeout_s=120), Wire(to_target, "default", timeout_s=120)
        target.token, target.tq = source.token, source.tq
        yield Sites(source, target, addresses[1], tmp_path)


def go_on(w: Wire) -> dict:
    """Lets the workflow complete, and returns what clients and workers saw of it."""
    run = w.current()
    described = w.describe(run)
    info = described.workflow_execution_info
    seen = {"status": Status.Name(info.status), "first run": info.first_run_id, "parent": info.parent_execution.workflow_id,
            "attributes": MessageToDict(info.search_attributes), "pause": described.workflow_extended_info.pause_info.reason,
            "pending": [(activity.activity_id, activity.state) for activity in described.pending_activities]}
    if info.status == Status.WORKFLOW_EXECUTION_STATUS_PAUSED:
        assert w.no_workflow_task() is None and w.no_activity_task() is None
        states.unpause(w, run)
    activity = w.poll_activity()
    w.complete_activity(activity)
    events = w.turn(commands.complete()).history.events
    signals = [event.workflow_execution_signaled_event_attributes.signal_name for event in events]
    return seen | {"activity": activity.activity_id, "signals": [name for name in signals if name], "end": w.await_closed(run)}


@pytest.mark.parametrize("state", [states.running, states.paused, states.continued_as_new])
def test_an_open_run_goes_on_as_on_its_source(sites: Sites, state: states.State) -> None:
    run = state(sites.source, states.LONG_S).run.any
    done(sites.import_run(run))
    original = go_on(sites.source)
    assert (original["activity"], original["signals"], original["end"]) == ("a1", ["first", "second"], "WORKFLOW_EXECUTION_COMPLETED")
    assert go_on(sites.target) == original


def test_an_activity_in_its_backoff_begins_again_at_once(sites: Sites) -> None:
    run = states.activity_backing_off(sites.source, states.LONG_S).run
    done(sites.import_run(run))
    assert [activity.attempt for activity in sites.source.describe(run).pending_activities] == [2]
    assert [activity.attempt for activity in sites.target.describe(run.any).pending_activities] == [1]
    assert go_on(sites.target)["end"] == "WORKFLOW_EXECUTION_COMPLETED"


def test_a_run_in_its_backoff_is_refused_and_so_is_the_attempt_before(sites: Sites) -> None:
    subject = states.backing_off(sites.source, states.LONG_S)
    sites.assert_refused(sites.source.events(subject.run), "the workflow had not begun to work")
    sites.assert_refused(sites.source.events(subject.earlier), "the workflow had ended by then")


def test_a_second_attempt_is_followed_by_the_third(sites: Sites) -> None:
    run = states.backing_off(sites.source, 0.1).run
    states.work(sites.source, run)
    done(sites.import_run(run))
    for w in (sites.source, sites.target):
        w.turn(commands.fail())
        assert w.poll_workflow().history.events[0].workflow_execution_started_event_attributes.attempt == 3


def test_a_timed_out_run_is_refused_also_from_before_its_end(sites: Sites) -> None:
    events = sites.source.events(states.timed_out(sites.source, 0).run)
    sites.assert_refused(events, "the workflow had ended by then")
    sites.assert_refused(events[:-1], "its execution timeout has passed")


def test_a_run_that_continued_as_new_is_refused(sites: Sites) -> None:
    sites.assert_refused(sites.source.events(states.continued_as_new(sites.source, 0).run), "the workflow had ended by then")


def test_a_child_goes_on_without_its_parent(sites: Sites) -> None:
    done(sites.import_run(states.child(sites.source, 0).run))
    assert go_on(sites.target) == go_on(sites.source)


def test_a_parent_that_is_imported_afterwards_hears_of_its_child(sites: Sites) -> None:
    subject = states.child(sites.source, 0)
    assert "import the child first" in refused(sites.import_run(subject.parent))
    done(sites.import_run(subject.run))
    done(sites.import_run(subject.parent))
    assert go_on(sites.target) == go_on(sites.source)
    for w in (sites.source, sites.target):
        assert w.await_event(subject.parent.any, "CHILD_WORKFLOW_EXECUTION_COMPLETED", timeout=60)
