"""What arrives at the target."""

import asyncio
import time
from pathlib import Path

import pytest
from by_hand import ACTIVITIES, await_listed, decide, describe, events, is_open, queue_config, refused, signal, start, start_child
from clusters import CUTOVER, Command, source_of
from load import connect, some_at_a_time
from plain_client import HOUR, PlainClient, payloads
from support import Server, until
from support.long_suite import long

FAILURE = {"message": "no", "application_failure_info": {"next_retry_delay": {"seconds": 1_000}}}


def activity_state(client: PlainClient, name: str) -> list:
    [it] = describe(client, name).pending_activities
    return [it.state, it.attempt, it.heartbeat_details, it.last_heartbeat_time, it.last_failure, it.next_attempt_schedule_time, it.pause_info,
            it.activity_options.start_to_close_timeout, it.last_attempt_complete_time]


async def test_activities_keep_their_state_and_their_tokens(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    names = ["beating", "failed", "paused", "changed"]
    for name in names:
        old.schedule_activity(name, payloads(9_000))
    old.schedule_activity("standalone", given := payloads(9), standalone=True)
    token, stale = (old.poll_activity(name).task_token for name in names[:2])
    await_listed(old, 4)
    await migrate("--prepare")
    old.call("RecordActivityTaskHeartbeat", task_token=token, details=payloads(3))
    old.call("RespondActivityTaskFailed", task_token=stale, failure=FAILURE, last_heartbeat_details=payloads(4))
    old.call("PauseActivity", execution={"workflow_id": "paused"}, id="paused", reason="why", identity="who")
    old.call("UpdateActivityOptions", execution={"workflow_id": "changed"}, id="changed", activity_options={"start_to_close_timeout": {"seconds": 77}},
             update_mask={"paths": ["start_to_close_timeout"]})
    assert (await migrate(*CUTOVER)).report["copiedRuns"] == 4, "each once"
    for name in names:
        assert (activity_state(new, name), new.history(name)) == (activity_state(old, name), old.history(name))
    assert new.poll_activity("standalone").input.payloads[0].data == given["payloads"][0]["data"]
    new.call("RecordActivityTaskHeartbeat", task_token=token)
    new.call("RespondActivityTaskCompleted", task_token=token)
    # Its first attempt runs again, at the target.
    new.call("ResetActivity", execution={"workflow_id": "failed"}, id="failed")
    assert new.poll_activity("failed").attempt == 1
    with refused("NOT_FOUND"):
        new.call("RespondActivityTaskCompleted", task_token=stale)


async def test_runs_keep_deadlines_request_ids_and_relatives(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    run_id = start(old, "paused", request_id="first", workflow_run_timeout=HOUR, workflow_execution_timeout={"seconds": 9_000})
    signal(old, "paused", request_id="once")
    old.call("PauseWorkflowExecution", workflow_id="paused", reason="why")
    start(old, "reset")
    start_child(old, "reset", "child")
    old.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "reset"}, workflow_task_finish_event_id=9, reason="again")
    start(old, "failing")
    for _ in range(2):
        old.call("RespondWorkflowTaskFailed", task_token=old.call("PollWorkflowTaskQueue", task_queue={"name": "failing"}).task_token)
    start(old, "busy", workflow_task_timeout={"seconds": 4})
    old.call("PollWorkflowTaskQueue", task_queue={"name": "busy"})
    signal(old, "busy")
    await migrate(*CUTOVER, "--closed-since=now")
    before, after = (describe(client, "paused").workflow_extended_info for client in (old, new))
    assert (after.run_expiration_time, after.execution_expiration_time, after.pause_info) == (before.run_expiration_time, before.execution_expiration_time, before.pause_info)
    assert start(new, "paused", request_id="first") == run_id
    signal(new, "paused", request_id="once")
    assert events(new, "paused") == events(old, "paused")
    assert "workflow_execution_signaled" in events(new, "busy")
    assert new.call("PollWorkflowTaskQueue", task_queue={"name": "failing"}).attempt == 3
    decide(new, "child", complete_workflow_execution={})
    until(lambda: "child_workflow_execution_completed" in events(new, "reset"))


async def test_run_that_skips_time_keeps_its_attempt(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    start(old, "ahead", time_skipping_config={"enabled": True})
    decide(old, "ahead", start_timer={"timer_id": "t", "start_to_fire_timeout": {"seconds": 10**6}})
    activity = {"activity_id": "a", "activity_type": {"name": "Any"}, "task_queue": {"name": "ahead"}, "schedule_to_close_timeout": HOUR, "heartbeat_timeout": HOUR}
    decide(old, "ahead", schedule_activity_task=activity)
    token = old.poll_activity("ahead").task_token
    old.call("RecordActivityTaskHeartbeat", task_token=token)
    await_listed(old, 1)
    await migrate(*CUTOVER)
    [it] = describe(new, "ahead").pending_activities
    for moment in (it.last_started_time.seconds, it.last_heartbeat_time.seconds, it.expiration_time.seconds - 3_600):
        assert moment == pytest.approx(time.time() + 10**6, abs=1_000)
    new.call("RespondActivityTaskCompleted", task_token=token)


async def test_changes_between_the_passes_arrive(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    for name in ["deleted", "replaced", "continued"]:
        start(old, name)
    for rule in "ab":
        old.call("CreateWorkflowRule", spec={"id": rule, "activity_start": {"predicate": "ActivityType = 'x'"}, "actions": [{"activity_pause": {}}]})
    for name in ["kept", "dropped"]:
        old.call("CreateSchedule", schedule_id=name, memo={"fields": {"m": {"data": b"1"}}}, schedule={
            "state": {"paused": True, "notes": "mine"}, "action": {"start_workflow": {"workflow_id": "w", "workflow_type": {"name": "T"}, "task_queue": {"name": "q"}}}})
    await_listed(old, 3)
    until(lambda: len(old.call("ListSchedules").schedules) == 2)

    async def change() -> None:
        old.delete("deleted")
        latest[:] = [start(old, "replaced", workflow_id_conflict_policy="WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING")]
        decide(old, "replaced", complete_workflow_execution={})
        decide(old, "continued", continue_as_new_workflow_execution={})
        old.call("DeleteWorkflowRule", rule_id="a")
        old.call("DeleteSchedule", schedule_id="dropped")
        old.call("UpdateTaskQueueConfig", task_queue="q", task_queue_type=ACTIVITIES, set_fairness_weight_overrides={"k": 2},
                 update_queue_rate_limit={"rate_limit": {"requests_per_second": 2.5}, "reason": "a: b"})

    latest: list[str] = []
    await migrate("--watch=0s", at_prompt=change)
    assert [it.execution.workflow_id for it in new.call("ListWorkflowExecutions", query="ExecutionStatus = 'Running'").executions] == ["continued"]
    assert [describe(new, "replaced").workflow_execution_info.execution.run_id] == latest and not is_open(new, "replaced")
    assert [rule.spec.id for rule in new.call("ListWorkflowRules").rules] == ["b"]
    assert [(it.schedule_id, it.info.paused, it.info.notes, list(it.memo.fields)) for it in new.call("ListSchedules").schedules] == [("kept", True, "mine", ["m"])]
    config, namespace = queue_config(new, "q"), new.call("DescribeNamespace")
    assert (config.queue_rate_limit.rate_limit.requests_per_second, config.queue_rate_limit.metadata.reason, config.fairness_weight_overrides) == (2.5, "a: b", {"k": 2})
    assert (namespace.config.workflow_execution_retention_ttl.seconds, namespace.namespace_info.description, namespace.namespace_info.data) == (172_800, "ours", {"team": "a"})


@long
async def test_memory_does_not_grow_with_the_runs(tmp_path: Path) -> None:
    peaks = {}
    with source_of("mainstay", tmp_path) as source:
        client = await connect(source.address)
        for first, count in [(0, 2_000), (2_000, 20_000)]:
            await some_at_a_time(client.start_workflow("Any", "x" * 1_000, id=str(number), task_queue="q") for number in range(first, count))
            with Server(log=tmp_path / "target.log") as target:
                migrate = Command(source.address, target.address, "--from-rate=100000")
                moved = asyncio.create_task(migrate("--yes", "--watch=3s"))
                while not (await asyncio.wait([moved], timeout=0.5))[0]:
                    peaks[count] = max(peaks.get(count, 0), migrate.peak_memory_kib())
                assert moved.result().report["openRuns"] == PlainClient(target).count("Any") == count
    print(f"\npeak memory in KiB by open runs: {peaks}")
    assert peaks[20_000] < 1.1 * peaks[2_000]
