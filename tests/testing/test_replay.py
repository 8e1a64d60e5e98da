"""`mainstay replay`, against the SDKs' own replayers."""

import asyncio
import json
import os
import pty
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import pytest
from programs import Programs, environment, mainstay
from support import Server, binary
from support.long_suite import long
from temporalio.client import Client, WorkflowHistory

ALL = ("--query", "WorkflowType != 'Shipment'")
RUNS = 52


@dataclass
class Recorded:
    address: str
    worker: list[str]

    def replay(self, *flags: object, **variables: str) -> subprocess.CompletedProcess[str]:
        return mainstay("replay", "--address", self.address, *flags, "--", *self.worker, **variables)

    def ask(self, task: str, **variables: str) -> str:
        env = environment(TEMPORAL_ADDRESS=self.address, **variables)
        return subprocess.run([*self.worker, task], env=env, stdout=subprocess.PIPE, text=True, check=True, timeout=200).stdout

    def histories(self) -> dict[str, WorkflowHistory]:
        async def read():
            client = await Client.connect(self.address)
            return {history.workflow_id: history async for history in client.list_workflows().map_histories()}

        return asyncio.run(read())


async def start_shipment(address: str) -> None:
    """Nobody signals it, so its history ends with a task without commands."""
    await (await Client.connect(address)).start_workflow("Shipment", id="waiting", task_queue="changed")


@pytest.fixture(scope="module", params=["python", "go", pytest.param("typescript", marks=long), pytest.param("java", marks=long)])
def recorded(request: pytest.FixtureRequest, programs: Programs) -> Iterator[Recorded]:
    with Server() as server:
        recorded = Recorded(server.address, programs.command(request.param, "changed"))
        asyncio.run(start_shipment(server.address))
        recorded.ask("record")
        yield recorded


only_python = pytest.mark.parametrize("recorded", ["python"], indirect=True)
only_go = pytest.mark.parametrize("recorded", ["go"], indirect=True)


def test_unchanged_code_replays_and_nothing_is_run_or_written(recorded: Recorded, tmp_path: Path) -> None:
    before = recorded.histories()
    ran = recorded.replay(*ALL, ACTIVITY_WITNESS=str(tmp_path / "witness"))
    assert ran.returncode == 0 and ran.stdout.startswith(f"{RUNS} runs: {RUNS} replay, 0 do not"), ran.stdout + ran.stderr
    assert not (tmp_path / "witness").exists()
    assert recorded.histories() == before


def test_every_change_is_found_that_the_sdk_finds(recorded: Recorded, tmp_path: Path) -> None:
    of_sdk = +Counter(json.loads(recorded.ask("replayer", CHANGED="1").splitlines()[-1]))
    assert len(of_sdk) >= 20 and "nothing" not in of_sdk
    ran = recorded.replay(*ALL, "--junit", tmp_path / "report.xml", CHANGED="1")
    assert ran.returncode == 1, ran.stdout + ran.stderr
    found = Counter()
    for count, change in re.findall(r"^  (\d+) \S (\w+): ", ran.stdout, re.M):
        found[change] += int(count)
    print(f"the SDK finds {len(of_sdk)} changes in {of_sdk.total()} runs, the check {len(found)} in {found.total()}")
    assert not of_sdk - found and "nothing" not in found, ran.stdout
    assert found["activity_added_before_wait"] == 2, "in the open run it is behind the last event"
    cases = ElementTree.parse(tmp_path / "report.xml").iter("testcase")
    assert {case.get("name") for case in cases if case.find("failure") is not None} == set(found)


def test_a_task_without_commands_takes_a_new_one_only_behind_a_patch(recorded: Recorded) -> None:
    ran = recorded.replay("-w", "waiting", SHIPMENT="patched")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    ran = recorded.replay("-w", "waiting", SHIPMENT="unpatched")
    assert ran.returncode == 1, ran.stdout + ran.stderr


def replay_closed(recorded: Recorded, directory: Path, events: list[dict], end: str, **attributes: object) -> subprocess.CompletedProcess[str]:
    """Checks the first four events of a run as if its first task had closed it."""
    closed = {"eventId": 5, "eventType": f"WorkflowExecution{end}", f"workflowExecution{end}EventAttributes": attributes}
    (directory / "closed.json").write_text(json.dumps({"events": [*events, closed]}))
    return mainstay("replay", "--files", directory, "--", *recorded.worker)


@only_go
def test_a_run_that_an_older_sdk_closed_replays(recorded: Recorded, tmp_path: Path) -> None:
    events = recorded.histories()["waiting"].to_json_dict()["events"]
    events[0]["workflowExecutionStartedEventAttributes"]["workflowType"]["name"] = "Leftover"
    del events[3]["workflowTaskCompletedEventAttributes"]["sdkMetadata"]
    ran = replay_closed(recorded, tmp_path, events, "Completed")
    assert ran.returncode == 0, ran.stdout + ran.stderr


@only_go
def test_a_run_that_a_panic_failed_replays(recorded: Recorded, tmp_path: Path) -> None:
    events = recorded.histories()["waiting"].to_json_dict()["events"]
    for message, code in [("Workflow failed on panic due to FailWorkflow workflow panic policy", 0), ("out of stock", 1)]:
        ran = replay_closed(recorded, tmp_path, events, "Failed", failure={"message": message})
        assert ran.returncode == code, ran.stdout + ran.stderr


@only_go
def test_signals_replay_in_another_namespace(recorded: Recorded, tmp_path: Path) -> None:
    history = recorded.histories()["nothing-closed"].to_json()
    assert '"namespace": "default"' in history
    (tmp_path / "exported.json").write_text(history.replace('"namespace": "default"', '"namespace": "production"'))
    ran = mainstay("replay", "--files", tmp_path, "--", *recorded.worker)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    ran = mainstay("replay", "--files", tmp_path, "--namespace", "shop", "--", *recorded.worker)
    assert ran.returncode == 1, "the history has signalled another namespace, and the code does not"


@only_python
@long
def test_a_worker_without_a_cache_gets_the_same_verdicts(recorded: Recorded) -> None:
    for variables in [{"SHIPMENT": "patched"}, {"SHIPMENT": "unpatched"}, {"CHANGED": "1"}]:
        with_cache, without = (recorded.replay(CACHED_WORKFLOWS=size, **variables) for size in ("1000", "0"))
        assert without.stdout.split(" (")[0] == with_cache.stdout.split(" (")[0] != "", without.stdout + without.stderr


@only_python
def test_running_workflows_are_the_default_and_a_limit_is_kept(recorded: Recorded) -> None:
    assert recorded.replay().stdout.startswith(f"{RUNS // 2 + 1} runs: ")
    assert recorded.replay("--limit", 3).stdout.startswith("3 runs: ")


@only_python
def test_files_are_checked_without_a_source(recorded: Recorded, tmp_path: Path) -> None:
    histories = recorded.histories()
    for name in ["nothing-open", "nothing-closed", "timer_added-open"]:
        (tmp_path / f"{name}.json").write_text(histories[name].to_json())
    ran = mainstay("replay", "--files", tmp_path, "--", *recorded.worker, CHANGED="1")
    assert ran.returncode == 1 and "3 runs: 2 replay, 1 do not" in ran.stdout and "timer_added-open.json" in ran.stdout, ran.stdout + ran.stderr
    (tmp_path / "broken.json").write_text('{"events": [')
    ran = mainstay("replay", "--files", tmp_path, "--", *recorded.worker)
    assert ran.returncode == 2 and "broken.json" in ran.stderr, ran.stderr


@only_python
@pytest.mark.parametrize("flags", [[], ["--queries-only"]])
def test_many_files_of_one_run_do_not_meet_in_the_cache(recorded: Recorded, tmp_path: Path, flags: list[str]) -> None:
    whole = recorded.histories()["nothing-closed"]
    ends = [event.event_id - 1 for event in whole.events if event.HasField("activity_task_started_event_attributes")]
    for number, end in enumerate([len(whole.events), *reversed(ends)] * 5):
        (tmp_path / f"{number:03}.json").write_text(WorkflowHistory(whole.workflow_id, whole.events[:end]).to_json())
    ran = mainstay("replay", "--files", tmp_path, *flags, "--", *recorded.worker)
    assert ran.returncode == 0 and f"{number + 1} replay, 0 do not" in ran.stdout, ran.stdout + ran.stderr


@only_python
def test_a_query_is_answered_as_of_an_earlier_event(recorded: Recorded) -> None:
    events = recorded.histories()["nothing-closed"].events
    at = {event.activity_task_scheduled_event_attributes.activity_type.name: event.event_id for event in events}
    for activity, stage in [("reserve", "new"), ("pack", "reserved"), ("report", "packed"), ("archive", "rated")]:
        ran = recorded.replay("-w", "nothing-closed", "--at", at[activity], "--ask", "status")
        assert (ran.returncode, ran.stdout) == (0, f'"{stage}"\n'), ran.stderr
    ran = recorded.replay("-w", "nothing-closed", "--at", 999, "--ask", "status")
    assert ran.returncode == 2 and f"events 1 to {len(events)}" in ran.stderr
    ran = recorded.replay("-w", "nothing-closed", "--ask", "missing")
    assert ran.returncode == 1 and "the query failed" in ran.stderr


@only_python
def test_a_terminal_shows_progress(recorded: Recorded) -> None:
    screen, terminal = pty.openpty()
    try:
        command = [binary(), "replay", "--address", recorded.address, "--", *recorded.worker]
        subprocess.run(command, env=environment(), stdout=subprocess.DEVNULL, stderr=terminal, check=True, timeout=120)
        assert re.search(rb"\r\d+ checked, 0 do not replay, \d+ a second", os.read(screen, 4096))
    finally:
        os.close(screen)
        os.close(terminal)


def test_activities_of_unchanged_code_are_all_found(recorded: Recorded) -> None:
    ran = recorded.replay("-w", "nothing-closed", "--probe-activities")
    assert ran.returncode == 0 and "activit" not in ran.stdout, ran.stdout + ran.stderr
