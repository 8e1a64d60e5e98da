"""What a client's request may not exceed, nothing else may: commands, schedules, batch jobs, resets, imports and migrations."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from google.protobuf.json_format import MessageToDict
from limited_runs import (
    LimitedServer,
    Run,
    acceptance,
    activity,
    child,
    command,
    continue_as_new,
    fields,
    limited_server,
    marker,
    refusal,
    signal_to,
    timer,
)
from plain_client import PlainClient, payloads
from support import until
from test_backups import done, mainstay, refused

BLOB = 30_000
TOO_LONG = "é" * 501
"""More bytes than a name may have, in fewer characters."""


@pytest.fixture(scope="module")
def limited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LimitedServer]:
    with limited_server(tmp_path_factory.mktemp("limits")) as server:
        yield server


@pytest.fixture(scope="module")
def plain(limited: LimitedServer) -> PlainClient:
    return limited.namespace({"limit.blobSize.error": BLOB})


COMMANDS = {
    "activityId exceeds": activity(TOO_LONG),
    "activityType exceeds": activity(activity_type={"name": TOO_LONG}),
    "TimerId on StartTimerCommand exceeds": timer(TOO_LONG),
    "MarkerName on RecordMarkerCommand exceeds": marker(TOO_LONG),
    "WorkflowId on StartChildWorkflowExecutionCommand exceeds": child(TOO_LONG),
    "WorkflowType on StartChildWorkflowExecutionCommand exceeds": child(workflow_type={"name": TOO_LONG}),
    "SignalName on SignalExternalWorkflowExecutionCommand exceeds": signal_to(signal_name=TOO_LONG),
    "WorkflowType on ContinueAsNewWorkflowExecutionCommand exceeds": continue_as_new(workflow_type={"name": TOO_LONG}),
    "ScheduleActivityTaskCommandAttributes.Header": activity(header=fields(BLOB)),
    "StartChildWorkflowExecutionCommandAttributes.Header": child(header=fields(BLOB)),
    "SignalExternalWorkflowExecutionCommandAttributes.Header": signal_to(header=fields(BLOB)),
    "RecordMarkerCommandAttributes.Header": marker(header=fields(BLOB)),
    "ContinueAsNewWorkflowExecutionCommandAttributes.Header": continue_as_new(header=fields(BLOB)),
    "ContinueAsNewWorkflowExecutionCommandAttributes.Failure": continue_as_new(failure={"message": "m" * BLOB}),
    "ContinueAsNewWorkflowExecutionCommandAttributes.LastCompletionResult": continue_as_new(last_completion_result=payloads(BLOB)),
    "CancelWorkflowExecutionCommandAttributes.Details": command("cancel_workflow_execution", details=payloads(BLOB)),
}


@pytest.mark.parametrize("words", COMMANDS)
def test_a_command_above_a_limit_fails_its_task_and_the_run_goes_on(plain: PlainClient, words: str) -> None:
    run = Run(plain)
    assert words in refusal(lambda: run.decide(COMMANDS[words]))
    run.decide(command("complete_workflow_execution"))
    assert run.status() == "COMPLETED"


def test_the_failure_of_a_local_activity_is_cut(plain: PlainClient) -> None:
    run = Run(plain)
    run.decide(marker(failure={"message": "m" * BLOB, "application_failure_info": {"type": "Declined"}}))
    [recorded] = run.events("marker_recorded")
    assert recorded.failure.ByteSize() < BLOB
    assert (recorded.failure.message[:3], recorded.failure.application_failure_info.type) == ("mmm", "Declined")


@pytest.mark.parametrize("method", ["RespondActivityTaskCompleted", "RespondActivityTaskFailed"])
def test_the_build_id_of_an_activity_is_limited(plain: PlainClient, method: str) -> None:
    run = Run(plain)
    run.decide(activity(task_queue=run.queue))
    token = plain.call("PollActivityTaskQueue", task_queue=run.queue).task_token
    assert "Build ID exceeds" in refusal(lambda: plain.call(method, task_token=token, worker_version={"build_id": "b" * 256}))
    plain.call(method, task_token=token, worker_version={"build_id": "b" * 255})


def test_the_links_of_an_update_are_limited(plain: PlainClient) -> None:
    def update(links: list[dict]) -> None:
        request = {"meta": {"update_id": "u"}, "input": {"name": "u"}, "links": links}
        plain.call("UpdateWorkflowExecution", workflow_execution={"workflow_id": "missing"}, request=request)

    assert "more than 10 links" in refusal(lambda: update([{"batch_job": {"job_id": "j"}}] * 11))
    assert "link exceeds allowed size" in refusal(lambda: update([{"batch_job": {"job_id": "j" * 4_000}}]))
    refusal(lambda: update([{"batch_job": {"job_id": "j"}}] * 10), grpc.StatusCode.NOT_FOUND)


def test_the_signal_of_a_batch_job_has_a_limited_name(plain: PlainClient) -> None:
    job = {"job_id": "job", "reason": "r", "visibility_query": "WorkflowId = 'none'"}
    assert "SignalName length" in refusal(lambda: plain.call("StartBatchOperation", signal_operation={"signal": TOO_LONG}, **job))
    plain.call("StartBatchOperation", signal_operation={"signal": TOO_LONG[1:]}, **job)


def schedule(name: str, policies: dict | None = None, **workflow: object) -> dict:
    """It has no times, so it acts only when it is triggered."""
    action = {"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": {"name": name[:50]}} | workflow
    return {"schedule_id": name[:50], "schedule": {"action": {"start_workflow": action}, "policies": policies}}


def test_a_schedule_has_a_limited_fairness_key_and_first_note(plain: PlainClient) -> None:
    assert "fairness key length" in refusal(lambda: plain.call("CreateSchedule", **schedule("key", priority={"fairness_key": "k" * 65})))
    assert "notes exceeds" in refusal(lambda: plain.call("CreateSchedule", initial_patch={"pause": "n" * 1_001}, **schedule("note")))
    plain.call("CreateSchedule", initial_patch={"pause": "n" * 1_000}, **schedule("both", priority={"fairness_key": "k" * 64}))


def test_the_ids_of_triggers_within_a_second_fit_the_limit(plain: PlainClient) -> None:
    created = schedule("t" * 979)
    plain.call("CreateSchedule", **created)
    by_id = {"schedule_id": created["schedule_id"]}
    for _ in range(8):
        plain.call("PatchSchedule", patch={"trigger_immediately": {"overlap_policy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL"}}, **by_id)

    actions = until(lambda: plain.call("DescribeSchedule", **by_id).info.recent_actions, lambda actions: len(actions) == 8)
    ids = {action.start_workflow_result.workflow_id for action in actions}
    assert (len(ids), set(map(len, ids))) == (8, {1_000})


def test_the_note_of_a_pause_on_failure_is_cut(plain: PlainClient) -> None:
    plain.call("CreateSchedule", initial_patch={"trigger_immediately": {}}, **schedule("fails", {"pause_on_failure": True}))
    token = plain.call("PollWorkflowTaskQueue", task_queue={"name": "fails"}).task_token
    plain.call("RespondWorkflowTaskCompleted", task_token=token, commands=[command("fail_workflow_execution", failure={"message": "m" * 5_000})])

    state = until(lambda: plain.call("DescribeSchedule", schedule_id="fails").schedule.state, lambda state: state.paused)
    assert (state.notes[:30], len(state.notes)) == ("paused due to workflow failure", 1_000)


@pytest.mark.parametrize(("limits", "words"), [
    ({"history.maximumSignalsPerExecution": 10}, "10 signals"),
    ({"history.maxTotalUpdates": 10}, "10 updates"),
    ({"limit.historyCount.error": 25}, "25 events"),
    ({"limit.historySize.error": 10_000}, "10000 bytes of history"),
])
def test_a_reset_does_not_gather_more_from_later_runs_than_a_run_may_have(limited: LimitedServer, limits: dict[str, int], words: str) -> None:
    run = Run(limited.namespace(limits))
    for number in range(2):
        run.decide(messages=[acceptance(f"{number}-{update}") for update in range(6)])
        for _ in range(6):
            run.signal("s" * 900)
        if number == 0:
            run.decide(continue_as_new())

    current = run.info().execution.run_id
    reset = {"workflow_execution": run.execution | {"run_id": run.run_id}, "workflow_task_finish_event_id": 4}
    assert f"more than {words}" in refusal(lambda: run.client.call("ResetWorkflowExecution", **reset), grpc.StatusCode.FAILED_PRECONDITION)
    assert (run.info().execution.run_id, run.status()) == (current, "RUNNING")

    excluded = ["RESET_REAPPLY_EXCLUDE_TYPE_SIGNAL", "RESET_REAPPLY_EXCLUDE_TYPE_UPDATE"]
    run.client.call("ResetWorkflowExecution", reset_reapply_exclude_types=excluded, **reset)


def busy_run(client: PlainClient) -> Run:
    """An open run with two of everything that is counted."""
    run = Run(client, memo=fields(500), input=payloads(1_000))
    run.signal()
    run.signal()
    run.decide(activity("a"), activity("b"), timer("t" * 200), child(f"{run.id}-a"), child(f"{run.id}-b"), messages=[acceptance("a"), acceptance("b")])
    until(lambda: len(run.events("child_workflow_execution_started")) == 2)
    return run


def exported(run: Run) -> list[dict]:
    return [MessageToDict(event) for event in run.client.history(run.id)]


def import_into(limited: LimitedServer, client: PlainClient, events: list[dict], file: Path) -> object:
    file.write_text(json.dumps({"events": events}))
    return mainstay("workflow", "import", file, "--address", limited.server.address, "--namespace", client.namespace, "--accept-lost-children")


SETTINGS = {
    "limit.memoSize.error": 500,
    "limit.maxIDLength": 199,
    "limit.historyCount.error": 10,
    "limit.historySize.error": 2_000,
    "limit.blobSize.error": 1_000,
    "limit.numPendingActivities.error": 1,
    "limit.numPendingChildExecutions.error": 1,
    "history.maximumSignalsPerExecution": 1,
    "history.maxInFlightUpdates": 1,
    "history.maxTotalUpdates": 1,
}


@pytest.fixture(scope="module")
def history(plain: PlainClient) -> list[dict]:
    return exported(busy_run(plain))


@pytest.mark.parametrize("key", SETTINGS)
def test_an_import_meets_the_settings_of_its_namespace(limited: LimitedServer, history: list[dict], tmp_path: Path, key: str) -> None:
    client = limited.namespace({key: SETTINGS[key]})
    assert f"and the limit is {SETTINGS[key]} ({key})" in refused(import_into(limited, client, history, tmp_path / "history.json"))

    limited.set(client.namespace, {})
    done(import_into(limited, client, history, tmp_path / "history.json"))


def change(kind: str, **attributes: object) -> Callable[[list[dict]], None]:
    """Sets attributes in the first event of a kind."""
    field = f"{kind}EventAttributes"
    return lambda events: next(event for event in events if field in event)[field].update(attributes)


CALLBACK = {"nexus": {"url": "temporal://system"}}
FIXED = {
    "1001 bytes in its workflow type": change("workflowExecutionStarted", workflowType={"name": "t" * 1_001}),
    "1001 bytes in the name of its task queue": change("workflowExecutionStarted", taskQueue={"name": "q" * 1_001}),
    "1001 bytes in the name of an activity's task queue": change("activityTaskScheduled", taskQueue={"name": "q" * 1_001}),
    "1001 bytes in its signal name": change("workflowExecutionSignaled", signalName="s" * 1_001),
    "65 bytes in its fairness key": change("workflowExecutionStarted", priority={"fairnessKey": "k" * 65}),
    "65 bytes in an activity's fairness key": change("activityTaskScheduled", priority={"fairnessKey": "k" * 65}),
    "2001 callbacks": change("workflowExecutionStarted", completionCallbacks=[CALLBACK] * 2_001),
    "8193 bytes in the header of a callback": change("workflowExecutionStarted", completionCallbacks=[{"nexus": {"header": {"k": "v" * 8_192}}}]),
    "11 links": lambda events: events[0].update(links=[{"batchJob": {"jobId": "j"}}] * 11),
}


@pytest.mark.parametrize("words", FIXED)
def test_an_import_meets_the_limits_of_requests(limited: LimitedServer, history: list[dict], tmp_path: Path, words: str) -> None:
    events = json.loads(json.dumps(history))
    FIXED[words](events)
    answer = import_into(limited, limited.namespace(), events, tmp_path / "history.json")
    assert answer.returncode == 1 and f"has {words}, and the limit is" in answer.stderr.splitlines()[-1]


def test_a_history_above_the_default_length_is_imported_where_the_limit_is_raised(limited: LimitedServer, tmp_path: Path) -> None:
    client = limited.namespace({"limit.historyCount.error": 60_000})
    run = Run(client)
    run.decide()
    events = exported(run)[:4]
    events += [{"eventId": number, "eventType": "EVENT_TYPE_MARKER_RECORDED", "markerRecordedEventAttributes": {}} for number in range(5, 51_202)]
    client.call("TerminateWorkflowExecution", workflow_execution=run.execution)

    done(import_into(limited, client, events, tmp_path / "history.json"))
    assert (run.status(), run.info().history_length > 51_200) == ("RUNNING", True)


def test_a_migration_stops_at_an_open_run_above_a_limit_and_keeps_a_closed_one(limited: LimitedServer, tmp_path: Path) -> None:
    source = limited.namespace({"limit.memoSize.error": 3 << 20})
    running = Run(source, memo=fields(2 << 20))
    closed = Run(source, memo=fields(2 << 20))
    closed.decide(command("complete_workflow_execution"))

    with limited_server(tmp_path) as target:
        def migrate(step: str) -> object:
            return mainstay("migrate", "--from", limited.server.address, "--address", target.server.address, "-n", source.namespace, step)

        dry_run = migrate("--dry-run")
        assert dry_run.returncode == 1 and "the limit is 2097152 (limit.memoSize.error)" in dry_run.stdout

        blocked = migrate("--prepare")
        assert blocked.returncode == 1 and "the limit is 2097152 (limit.memoSize.error)" in blocked.stdout + blocked.stderr
        copies = PlainClient(target.server, source.namespace)
        copies.call("DescribeWorkflowExecution", execution=closed.execution)
        refusal(lambda: copies.call("DescribeWorkflowExecution", execution=running.execution), grpc.StatusCode.NOT_FOUND)

        target.set(source.namespace, {"limit.memoSize.error": 3 << 20})
        done(migrate("--prepare"))
        copies.call("DescribeWorkflowExecution", execution=running.execution)
