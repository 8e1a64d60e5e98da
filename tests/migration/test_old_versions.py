"""The way in from Temporal 1.25 and 1.27 with their default settings.

The gate replays what these servers have answered. The long test runs the same steps against the servers themselves, and with MAINSTAY_RECORD=1 it
writes the recordings in `answers/`. Record again when the command makes other calls:

    MAINSTAY_TEMPORAL_SERVERS=FOLDER MAINSTAY_CLUSTER_LONG=1 MAINSTAY_RECORD=1 tests/venv python -m pytest tests/migration/test_old_versions.py -k real
"""

import json
import os
import re
import time
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from by_hand import await_listed, decide, describe, is_open, signal, start, start_child
from clusters import CUTOVER, Command
from grpc_relay import Call, Forward, Relay, StatusError
from plain_client import PlainClient
from recordings import recording, replaying
from support import Server, until
from support.long_suite import long
from temporals import register, self_built

VERSIONS = ["1.25", "1.27"]
YEAR_S = 365 * 86_400
"""A recording must stay true, so nothing in it is due within twenty years."""
MARKER_ID = re.compile(rb"(?<=mainstay-migrate-marker-)[0-9a-f-]{36}")


def years(count: int) -> dict:
    return {"seconds": count * YEAR_S}


def answers(version: str) -> Path:
    return Path(__file__).with_name("answers") / f"temporal-{version}.jsonl"


def wait_for_rate_limit(call: Call, forward: Forward) -> bytes:
    """A replay would repeat a refusal for ever."""
    for _ in range(100):
        try:
            return forward(call)
        except StatusError as error:
            if error.code != grpc.StatusCode.RESOURCE_EXHAUSTED:
                raise
        time.sleep(0.1)
    return forward(call)


def drop_repeats(file: Path) -> None:
    """Leaves out the answers to a call that are the same as before the last write. A replay falls back on those."""
    by_call: dict[tuple, dict[int, list[dict]]] = {}
    for line in map(json.loads, file.read_text().splitlines()):
        by_call.setdefault((line["method"], line["request"]), {}).setdefault(line.pop("writes"), []).append(line)

    kept = []
    for by_writes in by_call.values():
        earlier = None
        for writes, lines in sorted(by_writes.items()):
            kept += [line | {"writes": writes} for line in lines if lines != earlier]
            earlier = lines[-1:]
    file.write_text("".join(json.dumps(line, separators=(",", ":")) + "\n" for line in kept))


def populate(old: PlainClient) -> None:
    """Runs whose state these versions describe in their own ways."""
    def schedule_activity(name: str) -> None:
        retry_policy = {"initial_interval": years(20), "maximum_interval": years(20)}
        decide(old, name, schedule_activity_task={"activity_id": "a", "activity_type": {"name": "Any"}, "task_queue": {"name": name},
                                                  "start_to_close_timeout": years(25), "retry_policy": retry_policy})

    start(old, "started", workflow_run_timeout=years(30), workflow_execution_timeout=years(40))
    schedule_activity("started")
    old.call("RecordActivityTaskHeartbeat", task_token=old.poll_activity("started").task_token, details={"payloads": [{"data": b"half"}]})

    start(old, "retrying")
    schedule_activity("retrying")
    failure = {"message": "no", "application_failure_info": {}}
    old.call("RespondActivityTaskFailed", task_token=old.poll_activity("retrying").task_token, failure=failure)

    start(old, "parent", workflow_run_timeout=years(30), workflow_execution_timeout=years(40))
    decide(old, "parent")
    old.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "parent"}, workflow_task_finish_event_id=4, reason="again")
    start_child(old, "parent", "child")

    workflow = {"workflow_id": "w", "workflow_type": {"name": "Any"}, "task_queue": {"name": "child"}}
    old.call("CreateSchedule", schedule_id="later", schedule={"spec": {"cron_string": ["0 0 1 1 * 2099"]}, "action": {"start_workflow": workflow}})
    await_listed(old, 5)
    until(lambda: old.call("CountWorkflowExecutions", query="ExecutionStatus = 'Running'").count == 4 and old.call("ListSchedules").schedules)


async def move_and_check(version: str, relay: Relay, namespace: str, target: Server) -> None:
    old, new = PlainClient(relay, namespace), PlainClient(target, namespace)
    migrate = Command(relay.address, target.address, "-n", namespace)

    # The ids of markers are random. These are the same in every replay.
    ids: dict[bytes, bytes] = {}

    def numbered(match: re.Match) -> bytes:
        return ids.setdefault(match[0], b"%036d" % len(ids))

    relay.intercept(".*", lambda call, forward: forward(replace(call, body=MARKER_ID.sub(numbered, call.body))))

    outcome = await migrate("--dry-run")
    assert outcome.report["sourceVersion"].startswith(version) and outcome.report["openRuns"] == 4
    said = [it["problem"] for it in outcome.report["warnings"]["listed"]]
    assert all(any(text in problem for problem in said) for text in ["activities are not fenced", "request ids of starts"]), said
    await migrate(*CUTOVER)
    assert relay.count("DescribeTaskQueue") == 2, "only to try the right: Temporal 1.25 allows ten a second"

    # The start of a child names its parent's namespace by the id at the target.
    for name, first in [("started", 0), ("retrying", 0), ("parent", 0), ("child", 1)]:
        assert new.history(name)[first:] == old.history(name)[first:] and is_open(new, name)

    # The reset has begun the timeouts of "parent" anew.
    for name, event_index in [("started", 0), ("parent", 3)]:
        began_s = old.history(name)[event_index].event_time.seconds
        extended = describe(new, name).workflow_extended_info
        deadlines = [extended.run_expiration_time.seconds, extended.execution_expiration_time.seconds]
        assert deadlines == pytest.approx([began_s + 30 * YEAR_S, began_s + 40 * YEAR_S], abs=2)
    assert describe(new, "parent").workflow_extended_info.HasField("last_reset_time")

    [before], [after] = (describe(client, "started").pending_activities for client in (old, new))
    assert (after.state, after.last_started_time, after.heartbeat_details) == (before.state, before.last_started_time, before.heartbeat_details)
    [before], [after] = (describe(client, "retrying").pending_activities for client in (old, new))
    assert (after.attempt, after.last_failure.message, after.next_attempt_schedule_time) == (2, "no", before.scheduled_time)
    assert not new.call("DescribeSchedule", schedule_id="later").schedule.state.paused

    signal(old, "retrying")
    report = (await migrate("--finish")).report
    assert (report["phase"], report["deliveredRequests"]) == ("finished", 1)

    # The work goes on.
    new.call("RespondActivityTaskCompletedById", workflow_id="started", activity_id="a")
    for name in ["started", "retrying", "child", "parent"]:
        decide(new, name, complete_workflow_execution={})
    assert new.history("parent")[-5].HasField("child_workflow_execution_completed_event_attributes")


@pytest.mark.parametrize("version", VERSIONS)
async def test_recorded_old_source_moves(version: str, target: Server) -> None:
    with replaying(answers(version)) as relay:
        await move_and_check(version, relay, f"from-{version}", target)


@long
@pytest.mark.parametrize("version", VERSIONS)
async def test_real_old_source_moves(version: str, tmp_path: Path) -> None:
    with self_built(version, tmp_path) as server, Relay(server) as relay, Server(log=tmp_path / "target.log") as target:
        old = register(server, f"from-{version}", workflow_execution_retention_period=years(20))
        populate(old)
        if not os.environ.get("MAINSTAY_RECORD"):
            await move_and_check(version, relay, old.namespace, target)
            return

        relay.intercept(".*", wait_for_rate_limit)
        with recording(relay, answers(version)):
            await move_and_check(version, relay, old.namespace, target)
        drop_repeats(answers(version))
