"""What arrives at Temporal on the way back, and what an abort or a repetition does."""

import asyncio
import threading
from datetime import datetime
from itertools import pairwise

import grpc
import pytest
from billing import create_endpoint
from by_hand import decide, describe, events, is_open, refused, run_id, signal, start, start_child
from clusters import CUTOVER, Command
from grpc_relay import Call, Forward, about
from load import connect
from plain_client import HOUR, PlainClient, payloads
from support import succeeds, until
from support.long_suite import long
from temporalio.api.enums.v1 import CallbackState
from temporalio.api.protocol.v1 import Message as ProtocolMessage
from temporalio.api.update.v1 import Acceptance, Request
from temporals import register
from way_back import Ends, actions, create_schedule, has_run

FAILURE = {"message": "no", "application_failure_info": {"next_retry_delay": {"seconds": 1_000}}}
JSON = {"encoding": b"json/plain"}


def poll(client: PlainClient, queue: str, **fields: object) -> object:
    return client.call("PollWorkflowTaskQueue", task_queue={"name": queue}, **fields)


def assert_each_second_once(workflow_ids: list[str]) -> None:
    seconds = sorted(int(datetime.fromisoformat(name[-20:]).timestamp()) for name in workflow_ids)
    assert {later - earlier for earlier, later in pairwise(seconds)} == {1}, workflow_ids


async def accept_update(client: PlainClient, name: str) -> None:
    request = {"meta": {"update_id": "u"}, "input": {"name": "change"}}
    sent = asyncio.create_task(asyncio.to_thread(client.call, "UpdateWorkflowExecution", workflow_execution={"workflow_id": name}, request=request,
                                                 wait_policy={"lifecycle_stage": "UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_ACCEPTED"}))
    task = await asyncio.to_thread(poll, client, name)
    acceptance = ProtocolMessage(id="accept", protocol_instance_id="u")
    acceptance.body.Pack(Acceptance(accepted_request_message_id=task.messages[0].id, accepted_request=Request(**request),
                                    accepted_request_sequencing_event_id=task.messages[0].event_id))
    client.call("RespondWorkflowTaskCompleted", task_token=task.task_token, messages=[acceptance])
    await sent


async def test_runs_go_on_at_temporal(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    ends.add_attribute("Shop")
    start(old, "timer", search_attributes={"indexed_fields": {"Shop": {"metadata": JSON, "data": b'"a"'}}}, workflow_execution_timeout=HOUR)
    decide(old, "timer", start_timer={"timer_id": "t", "start_to_fire_timeout": {"seconds": 3}})
    start(old, "hidden", search_attributes={"indexed_fields": {"TemporalNamespaceDivision": {"metadata": JSON, "data": b'"ours"'}}})
    start(old, "parent")
    start_child(old, "parent", "child")
    start(old, "reset")
    start_child(old, "reset", "adopted")
    old.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "reset"}, workflow_task_finish_event_id=9, reason="again")
    first_of_chain = start(old, "chain")
    decide(old, "chain", continue_as_new_workflow_execution={})
    start(old, "failing")
    for _ in range(2):
        old.call("RespondWorkflowTaskFailed", task_token=poll(old, "failing").task_token)
    start(old, "backing off", retry_policy={"initial_interval": HOUR, "maximum_interval": HOUR})
    decide(old, "backing off", fail_workflow_execution={"failure": {"message": "no", "application_failure_info": {}}})
    old.schedule_activity("retried", payloads(1))
    old.call("RespondActivityTaskFailed", task_token=old.poll_activity("retried").task_token, failure=FAILURE, last_heartbeat_details=payloads(4))
    start(old, "updated")
    decide(old, "updated")
    await accept_update(old, "updated")
    start(old, "large")
    for _ in range(3):
        signal(old, "large", input=payloads(1_900_000))
    start(old, "reused")
    decide(old, "reused", complete_workflow_execution={})

    dry = await ends.back("--dry-run")
    assert "count of attempts, and its heartbeat details" in dry.findings("losses")["retried"]
    assert any("start time" in it["problem"] for it in dry.report["losses"]["listed"])
    assert dry.report["phase"] == "none" and not ends.relay.count("Register.*|Import.*|Add.*|Update.*|Delete.*")

    # Only closed runs are copied ahead. One of them is replaced as its workflow's current run.
    assert (await ends.back("--prepare")).report["copiedRuns"] == 4
    assert not has_run(new, "timer")
    start(old, "reused")
    decide(old, "reused", fail_workflow_execution={"failure": {"message": "later"}})
    # The hold catches a workflow task, behind which a signal is in no history yet.
    start(old, "busy", workflow_task_timeout={"seconds": 3})
    poll(old, "busy")
    signal(old, "busy")

    report = (await ends.back(*CUTOVER)).report
    assert (report["phase"], report["openRuns"], report["copiedRuns"]) == ("open", 13, 14)
    for name in ["timer", "hidden", "parent", "child", "reset", "adopted", "chain", "failing", "backing off", "retried", "updated", "large", "reused"]:
        assert run_id(new, name) == run_id(old, name), name
    assert has_run(new, "chain", first_of_chain)
    with refused("is held"):
        signal(old, "timer")

    assert "workflow_execution_signaled" in events(new, "busy")
    until(lambda: "timer_fired" in events(new, "timer"))
    until(lambda: new.call("CountWorkflowExecutions", query="Shop = 'a'").count == 1)
    deadlines = {describe(it, "timer").workflow_extended_info.execution_expiration_time.seconds for it in (old, new)}
    assert len(deadlines) == 1
    assert events(new, "backing off") == ["workflow_execution_started"]
    assert new.poll_activity("retried").attempt == 1
    decide(new, "failing", complete_workflow_execution={})
    update = {"workflow_execution": {"workflow_id": "updated"}, "update_id": "u"}
    assert new.call("PollWorkflowExecutionUpdate", update_ref=update).stage == 2, "accepted"
    for parent, child in [("parent", "child"), ("reset", "adopted")]:
        decide(new, child, complete_workflow_execution={})
        until(lambda parent=parent: "child_workflow_execution_completed" in events(new, parent))
    new.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "timer"}, workflow_task_finish_event_id=4, reason="again")

    assert (await ends.back("--finish")).report["phase"] == "finished"
    assert "--finish has made the move final" in (await ends.back("--abort", "--accept-repeats", code=1)).stderr


async def test_a_child_reports_to_a_reset_parent_whose_earlier_run_is_deleted(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    base = start(old, "parent")
    start_child(old, "parent", "child")
    old.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "parent"}, workflow_task_finish_event_id=9, reason="again")
    old.call("DeleteWorkflowExecution", workflow_execution={"workflow_id": "parent", "run_id": base})

    await ends.back(*CUTOVER)

    decide(new, "child", complete_workflow_execution={})
    until(lambda: "child_workflow_execution_completed" in events(new, "parent"))


async def test_no_scheduled_action_is_missed_or_taken_twice(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    create_schedule(old, "all")
    create_schedule(old, "skip", "SKIP")
    create_schedule(old, "paused", state={"paused": True, "notes": "mine"})
    until(lambda: len(actions(old, "all")) >= 2)

    # The command fails between opening the target and starting its schedules.
    with ends.relay.deny("ImportWorkflowExecution", when=about("temporal-sys-scheduler:all")):
        outcome = await ends.back(*CUTOVER, code=1)
    assert outcome.report["phase"] == "open", outcome
    await ends.back(*CUTOVER)
    before = actions(old, "all")
    until(lambda: len(actions(new, "all")) >= len(before) + 3)

    # The schedule knows the workflow that it started at the source.
    until(lambda: new.call("DescribeSchedule", schedule_id="skip").info.overlap_skipped > old.call("DescribeSchedule", schedule_id="skip").info.overlap_skipped)
    assert actions(new, "skip") == actions(old, "skip") and len(actions(old, "skip")) == 1
    decide(new, "skip", complete_workflow_execution={})
    until(lambda: len(actions(new, "skip")) == 2)
    state = new.call("DescribeSchedule", schedule_id="paused").schedule.state
    assert (state.paused, state.notes) == (True, "mine")
    until(lambda: len(new.call("ListSchedules").schedules) == 3)

    assert "--accept-repeats" in (await ends.back("--abort", code=1)).stderr
    assert (await ends.back("--abort", "--accept-repeats")).report["phase"] == "aborted"
    paused = new.call("DescribeSchedule", schedule_id="all")
    assert paused.schedule.state.paused
    until(lambda: len(actions(new, "all")) == paused.info.action_count and len(actions(old, "all")) >= len(before) + 2)
    old.call("PatchSchedule", schedule_id="all", patch={"pause": "enough"})
    old.call("DeleteSchedule", schedule_id="skip")
    assert_each_second_once([name for name, _ in {*actions(old, "all"), *actions(new, "all")}])


@long
@pytest.mark.parametrize("calls_before", [0, 1], ids=["events", "commit"])
async def test_an_abort_overtakes_the_start_of_a_schedule(ends: Ends, calls_before: int) -> None:
    old, new = ends.mainstay, ends.temporal
    create_schedule(old, "all")
    has_arrived, is_aborted = threading.Event(), threading.Event()

    def hold_back(call: Call, forward: Forward) -> bytes:
        has_arrived.set()
        is_aborted.wait(60)
        return forward(call)

    with ends.relay.intercept("ImportWorkflowExecution", hold_back, when=about("temporal-sys-scheduler:all"), after=calls_before, times=1):
        cutover = asyncio.create_task(ends.back(*CUTOVER, code=1))
        assert await asyncio.to_thread(has_arrived.wait, 60)
        aborted = await ends.back("--abort", "--accept-repeats")
        is_aborted.set()
        assert "taken over" in (await cutover).stderr

    assert new.call("DescribeSchedule", schedule_id="all").schedule.state.paused and "all" not in aborted.findings("warnings")
    before = len(actions(old, "all"))
    until(lambda: len(actions(old, "all")) >= before + 2)
    old.call("PatchSchedule", schedule_id="all", patch={"pause": "enough"})
    assert_each_second_once([name for name, _ in {*actions(old, "all"), *actions(new, "all")}])


@long
async def test_an_abort_of_the_way_in_takes_no_scheduled_action_twice(ends: Ends) -> None:
    name = f"{ends.mainstay.namespace}-in"
    temporal, mainstay = register(ends.target, name), PlainClient(ends.source, name)
    ends.way_in.words[-1] = name
    create_schedule(temporal, "all")
    until(lambda: temporal.call("ListSchedules").schedules)

    await ends.way_in(*CUTOVER)
    before = len(actions(temporal, "all"))
    until(lambda: len(actions(mainstay, "all")) >= before + 3)
    # Further actions fall due while the patch that resumes the schedule is on its way.
    with ends.relay.delay("PatchSchedule", 2, times=1):
        outcome = await Command(ends.relay.address, ends.source.address, "-n", name)("--abort", "--accept-repeats")
    assert "all" not in outcome.findings("warnings")

    last = max(actions(mainstay, "all"))[0]
    until(lambda: max(actions(temporal, "all"))[0] > last)
    temporal.call("PatchSchedule", schedule_id="all", patch={"pause": "enough"})
    until(lambda: len(actions(temporal, "all")) == temporal.call("DescribeSchedule", schedule_id="all").info.action_count)
    assert_each_second_once([name for name, _ in {*actions(temporal, "all"), *actions(mainstay, "all")}])


@long
async def test_an_abort_takes_back_the_copies_and_a_later_cutover_works(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    start(old, "parent")
    start_child(old, "parent", "child")
    start(old, "late")
    create_schedule(old, "all", spec={"interval": [{"interval": HOUR}]})
    await ends.back("--prepare")
    until(lambda: start(new, "unrelated"), succeeds, ignoring=grpc.RpcError)

    def deny_after_the_others(call: Call, forward: Forward) -> bytes:
        until(lambda: has_run(new, "parent") and has_run(new, "child"))
        return forward(call)

    with ends.relay.deny("ImportWorkflowExecution", when=about("late")), ends.relay.intercept("Import.*", deny_after_the_others, when=about("late")):
        assert "The source is held" in (await ends.back(*CUTOVER, code=1)).stderr
    with refused("is held"):
        signal(old, "late")

    report = (await ends.back("--abort")).report
    assert (report["phase"], report["deletedRuns"]) == ("aborted", 2)
    assert [has_run(new, name) for name in ["parent", "child", "unrelated"]] == [False, False, True]
    with refused("NOT_FOUND"):
        new.call("DescribeSchedule", schedule_id="all")
    signal(old, "child")

    # A commit whose response is lost is found, and not made twice.
    with ends.relay.lose_response("ImportWorkflowExecution", when=about("late"), after=1, times=1):
        await ends.back(*CUTOVER)
    assert events(new, "child") == events(old, "child") and events(new, "late") == events(old, "late")
    assert is_open(new, "child") and is_open(new, "unrelated")


@long
async def test_a_timeout_during_the_import_reaches_relatives_that_come_later(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    await ends.back("--prepare")
    start(old, "waiting")
    start_child(old, "waiting", "hasty", workflow_execution_timeout={"seconds": 8})
    start(old, "impatient", workflow_execution_timeout={"seconds": 8})
    start_child(old, "impatient", "doomed")

    def is_of(*names: str) -> object:
        return lambda call: any(call.body.split(b"\x12", 1)[1][3:].startswith(name.encode()) for name in names)

    with ends.relay.deny("ImportWorkflowExecution", grpc.StatusCode.UNAVAILABLE, when=is_of("waiting", "doomed")) as rule:
        cutover = asyncio.create_task(ends.back(*CUTOVER))
        for name in ["hasty", "impatient"]:
            await asyncio.to_thread(until, lambda name=name: has_run(new, name) and not is_open(new, name))
        await asyncio.sleep(2)
    await cutover

    assert ends.relay.count("RefreshWorkflowTasks") == 2
    assert rule.hits and is_open(old, "hasty") and is_open(old, "impatient")
    until(lambda: "child_workflow_execution_timed_out" in events(new, "waiting"))
    until(lambda: events(new, "doomed")[-1] == "workflow_execution_terminated")


@long
async def test_the_runs_of_the_way_in_are_listed_and_replaced_only_when_told(ends: Ends) -> None:
    name = f"{ends.mainstay.namespace}-in"
    temporal, mainstay = register(ends.target, name), PlainClient(ends.source, name)
    ends.way_in.words[-1] = ends.back.words[-1] = name
    temporal.schedule_activity("fenced", payloads(1))
    for workflow in ["parent", "done", "signalled"]:
        start(temporal, workflow)
    start_child(temporal, "parent", "child")
    create_schedule(temporal, "hourly", spec={"interval": [{"interval": HOUR}]})
    until(lambda: temporal.count("Any") == 5 and temporal.call("ListSchedules").schedules)
    await ends.way_in(*CUTOVER)
    decide(mainstay, "done", complete_workflow_execution={})
    signal(mainstay, "child")
    signal(temporal, "signalled", identity="forgotten")

    # What only Temporal has is never deleted, and neither is anything else while that blocks.
    outcome = await ends.back("--prepare", "--replace", code=1)
    assert '"forgotten" has added events' in outcome.findings("blockers")["signalled"]
    temporal.delete("signalled")
    until(lambda: not has_run(temporal, "signalled"))

    outcome = await ends.back(*CUTOVER, code=1)
    assert "4 runs and 1 schedules are in the way" in outcome.findings("blockers")[name]
    assert outcome.findings("inTheWay").keys() == {"fenced", "parent", "child", "done", "hourly"}
    assert outcome.stderr.count("in the way: ") == 5 and not ends.relay.count("Delete.*")

    assert (await ends.back(*CUTOVER, "--replace")).report["deletedRuns"] == 4
    assert not is_open(temporal, "done") and events(temporal, "child") == events(mainstay, "child")
    assert temporal.poll_activity("fenced").task_token
    assert not temporal.call("DescribeSchedule", schedule_id="hourly").schedule.state.paused

    # The way in would terminate the copies, or hand the namespace to both servers.
    for flags in [["--finish"], ["--abort", "--accept-repeats"]]:
        assert "migrate --to" in (await ends.way_in(*flags, code=1)).stderr
    assert is_open(temporal, "child")


@long
async def test_a_pinned_run_stays_on_its_version(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal

    def worker(build_id: str) -> dict:
        return {"deployment_options": {"deployment_name": "shop", "build_id": build_id, "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED"}}

    def show_up(client: PlainClient, build_id: str) -> None:
        def is_known() -> bool:
            try:
                poll(client, "pinned", timeout_s=3, **worker(build_id))
            except grpc.RpcError as error:
                assert error.code() == grpc.StatusCode.DEADLINE_EXCEEDED, error
            version = {"deployment_name": "shop", "build_id": build_id}
            return client.call("DescribeWorkerDeploymentVersion", deployment_version=version).worker_deployment_version_info.task_queue_infos

        until(is_known, ignoring=grpc.RpcError)

    for build_id in ["one", "two"]:
        show_up(old, build_id)
    old.call("SetWorkerDeploymentCurrentVersion", deployment_name="shop", build_id="one")
    start(old, "pinned")
    old.call("RespondWorkflowTaskCompleted", task_token=poll(old, "pinned", **worker("one")).task_token,
             versioning_behavior="VERSIONING_BEHAVIOR_PINNED", **worker("one"))
    old.call("SetWorkerDeploymentCurrentVersion", deployment_name="shop", build_id="two")

    assert "does not know that its version" in (await ends.back("--prepare", code=1)).findings("blockers")["shop"]
    for build_id in ["one", "two"]:
        show_up(new, build_id)
    await ends.back(*CUTOVER)

    routing = new.call("DescribeWorkerDeployment", deployment_name="shop").worker_deployment_info.routing_config
    assert routing.current_deployment_version.build_id == "two"
    signal(new, "pinned")
    assert poll(new, "pinned", **worker("one")).task_token


@long
async def test_a_paused_run_blocks_and_moves_once_it_is_unpaused(ends: Ends) -> None:
    start(ends.mainstay, "paused")
    ends.mainstay.call("PauseWorkflowExecution", workflow_id="paused", reason="why")
    assert "unpause it" in (await ends.back("--dry-run", code=1)).findings("blockers")["paused"]
    ends.mainstay.call("UnpauseWorkflowExecution", workflow_id="paused")
    if ends.version == "1.28":
        assert "needs Temporal 1.30" in (await ends.back("--dry-run", code=1)).findings("blockers")["paused"]
        return

    await ends.back(*CUTOVER)
    decide(ends.temporal, "paused", complete_workflow_execution={})


@long
async def test_nexus_work_that_has_ended_is_not_done_again(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    endpoint = f"e{old.namespace[:8]}"
    await create_endpoint(await connect(ends.source.address), endpoint, namespace=old.namespace)
    start(old, "caller")
    decide(old, "caller", schedule_nexus_operation={"endpoint": endpoint, "service": "s", "operation": "o", "schedule_to_close_timeout": {"seconds": 1}})
    start(old, "called", completion_callbacks=[{"nexus": {"url": "temporal://system"}}])
    decide(old, "called", complete_workflow_execution={})
    until(lambda: "nexus_operation_timed_out" in events(old, "caller"))
    until(lambda: describe(old, "called").callbacks[0].state == CallbackState.CALLBACK_STATE_FAILED)

    await ends.back(*CUTOVER)
    assert not describe(new, "called").callbacks and not describe(new, "caller").pending_nexus_operations
    decide(new, "caller", schedule_nexus_operation={"endpoint": endpoint, "service": "s", "operation": "o"})
