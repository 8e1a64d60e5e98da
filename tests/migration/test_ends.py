"""Sources whose lists are late or stale, whose runs are damaged, or that refuse a call. Exit code 0 means that nothing was left behind."""

import asyncio
import os

import grpc
import pytest
from by_hand import await_listed, decide, describe, events, is_open, refused, run_id, signal, start, start_child
from clusters import CUTOVER, Command
from grpc_relay import Call, Forward, Relay, about
from lists import late_lists, late_schedules, missing_row, stale_row
from plain_client import HOUR, PlainClient, payloads
from support import Server, until
from support.long_suite import long

SIGNALLED = "workflow_execution_signaled"
RELEASED = os.environ.get("MAINSTAY_RELEASED_BIN")


@pytest.fixture
def migrate(old: PlainClient, relay: Relay, target: Server) -> Command:
    return Command(relay.address, target.address, "-n", old.namespace)


def terminate(client: PlainClient, name: str, **fields: object) -> None:
    client.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": name}, **fields)


@pytest.mark.parametrize("lag_s", [10, pytest.param(25, marks=long)])
async def test_cutover_waits_for_late_lists(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command, lag_s: int) -> None:
    async def start_at_the_last_moment() -> None:
        start(old, "last")
        start(old, "brief")
        terminate(old, "brief")

    late_lists(relay, lag_s)
    await migrate("--watch=0s", at_prompt=start_at_the_last_moment)
    assert [(run_id(new, name), is_open(new, name)) for name in ["last", "brief"]] == [(run_id(old, "last"), True), (run_id(old, "brief"), False)]
    assert new.count("mainstay-migrate-marker") == 0


@long
@pytest.mark.parametrize("lag_s", [10, 25])
async def test_finish_waits_for_late_lists(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command, lag_s: int) -> None:
    start(old, "last")
    await migrate(*CUTOVER)
    late_lists(relay, lag_s)

    def before_deprecation(call: Call, forward: Forward) -> bytes:
        start(old, "late")
        signal(old, "last")
        return forward(call)

    relay.intercept("DeprecateNamespace", before_deprecation)
    assert (await migrate("--finish")).report["phase"] == "finished"
    assert not is_open(old, "last") and not is_open(old, "late")
    assert is_open(new, "late") and events(new, "last").count(SIGNALLED) == 1


def start_family(client: PlainClient) -> list[str]:
    """A parent with an activity in retry, and a child for each parent close policy. The first has a child of its own."""
    start(client, "parent")
    activity = {"activity_id": "a", "activity_type": {"name": "Any"}, "task_queue": {"name": "parent"}, "start_to_close_timeout": HOUR}
    decide(client, "parent", schedule_activity_task=activity)
    client.call("RespondActivityTaskFailed", task_token=client.poll_activity("parent").task_token, failure={"application_failure_info": {}})

    policies = ["TERMINATE", "REQUEST_CANCEL", "ABANDON"]
    for policy in policies:
        signal(client, "parent")
        start_child(client, "parent", policy, parent_close_policy=f"PARENT_CLOSE_POLICY_{policy}")
    start_child(client, "TERMINATE", "grandchild")
    return ["parent", *policies, "grandchild"]


@pytest.mark.parametrize("earlier", ["nothing", "terminations", pytest.param("release", marks=[long, pytest.mark.skipif(not RELEASED, reason="needs a release")])])
async def test_finish_moves_a_missed_family(old: PlainClient, new: PlainClient, relay: Relay, target: Server, migrate: Command, earlier: str) -> None:
    family = start_family(old)
    start(old, "closed")
    terminate(old, "closed")
    await_listed(old, len(family) + 1)
    histories = {name: events(old, name) for name in family}

    released = Command(relay.address, target.address, "-n", old.namespace)
    released.words[0] = RELEASED
    hidden = [missing_row(relay, name) for name in [*family, "closed"]]
    await (released if earlier == "release" else migrate)(*CUTOVER)
    assert new.count("Any") == 0
    for rule in hidden:
        rule.remove()

    flags = []
    if earlier == "release":
        await released("--finish", code=1)
        # That cutover has not noted what it copied, so the operator must say that the target has not deleted these.
        outcome = await migrate("--finish", code=1)
        assert outcome.findings("blockers").keys() == {"parent"} and "closed" in outcome.findings("warnings") and new.count("Any") == 0
        flags = ["--move=parent", "--move=closed"]
    elif earlier == "terminations":
        # The parent hears of the first, and its parent close policies reach the other children.
        terminate(old, "ABANDON", identity="mainstay migrate")
        until(lambda: "child_workflow_execution_terminated" in events(old, "parent"))
        terminate(old, "parent", identity="mainstay migrate")
        until(lambda: not is_open(old, "grandchild") and "workflow_execution_cancel_requested" in events(old, "REQUEST_CANCEL"))

    outcome = await migrate("--finish", *flags)
    assert outcome.report["phase"] == "finished" and outcome.findings("warnings").keys() >= set(family)
    for name in family:
        assert (run_id(new, name), events(new, name), is_open(new, name), is_open(old, name)) == (run_id(old, name), histories[name], True, False)
    assert run_id(new, "closed") == run_id(old, "closed") and not is_open(new, "closed")

    # It goes on as one family.
    assert new.poll_activity("parent").attempt == 2
    decide(new, "ABANDON", complete_workflow_execution={})
    until(lambda: "child_workflow_execution_completed" in events(new, "parent"))
    decide(new, "parent", complete_workflow_execution={})
    until(lambda: not is_open(new, "grandchild"))


async def test_finish_repeats_no_work_of_the_target(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    for name in ["deleted", "taken", "kept"]:
        start(old, name)
    start_child(old, "taken", "child")
    await_listed(old, 4)
    with missing_row(relay, "taken"), missing_row(relay, "child"), missing_row(relay, "kept"):
        await migrate(*CUTOVER)

    new.delete("deleted")
    own = {name: start(new, name) for name in ["taken", "kept"]}
    signal(old, "child")
    blockers = (await migrate("--finish", code=1)).findings("blockers")
    assert blockers.keys() == own.keys() and all(own[name] in blockers[name] and "--move" in blockers[name] for name in own)
    assert all(is_open(old, name) for name in ["taken", "child", "kept"]) and new.count("Any") == 2

    # Both remedies work.
    assert '--move must name a workflow of the source, got "typo"' in (await migrate("--finish", "--move=typo", code=1)).stderr
    terminate(old, "kept")
    terminate(new, "taken")
    assert (await migrate("--finish", "--move=taken")).report["phase"] == "finished"
    assert [run_id(new, name) for name in ["taken", "child", "kept"]] == [run_id(old, "taken"), run_id(old, "child"), own["kept"]]
    assert is_open(new, "taken") and is_open(new, "kept") and events(new, "child").count(SIGNALLED) == 1
    with refused("not found"):
        describe(new, "deleted")


@long
async def test_repeated_finish_looks_again(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    start(old, "hidden")
    relay.deny("DeprecateNamespace")
    with missing_row(relay, "hidden"):
        await migrate(*CUTOVER)
        await migrate("--finish")

    start(old, "unrelated")
    assert (await migrate("--finish", code=1)).findings("blockers").keys() == {"unrelated"}
    assert run_id(new, "hidden") == run_id(old, "hidden") and is_open(new, "hidden")
    assert not is_open(old, "hidden") and is_open(old, "unrelated")


@long
async def test_finish_names_a_missed_schedule(old: PlainClient, relay: Relay, migrate: Command) -> None:
    old.create_schedule("nightly", 1, backfilled=1)
    until(lambda: old.call("ListSchedules").schedules)
    with late_schedules(relay, 3_600):
        await migrate(*CUTOVER)

    assert "delete it at the source" in (await migrate("--finish", code=1)).findings("blockers")["nightly"]
    old.call("DeleteSchedule", schedule_id="nightly")
    until(lambda: not old.call("ListSchedules").schedules)
    await migrate("--finish")


async def test_finish_needs_no_deprecation(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    start(old, "a")
    await migrate(*CUTOVER)
    signal(old, "a")

    relay.deny("DeprecateNamespace")
    outcome = await migrate("--finish")
    assert outcome.report["phase"] == "finished" and "can still start workflows" in outcome.findings("warnings")[old.namespace]
    assert events(new, "a").count(SIGNALLED) == 1 and not is_open(old, "a")


async def test_stale_rows_are_ignored(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    for name in ["closed", "deleted", "open"]:
        start(old, name)
        stale_row(relay, old, name)
    terminate(old, "closed")
    old.delete("deleted")
    await_listed(old, 2)

    open_runs = (await migrate(*CUTOVER)).report["openRuns"]
    # No list of closed runs will show this one, and its signal must arrive all the same.
    signal(old, "open")
    report = (await migrate("--finish")).report
    assert (report["phase"], report["terminatedRuns"], report["deliveredRequests"], open_runs) == ("finished", 1, 1, 1)
    assert events(new, "open").count(SIGNALLED) == 1 and not is_open(new, "closed")


@pytest.mark.parametrize(("method", "code"), [
    ("GetWorkflowExecutionHistory", grpc.StatusCode.DATA_LOSS),
    pytest.param("DescribeWorkflowExecution", grpc.StatusCode.INTERNAL, marks=long),
    pytest.param("GetWorkflowExecutionHistory", grpc.StatusCode.NOT_FOUND, marks=long),
])
async def test_damaged_runs_are_named(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command, method: str, code: grpc.StatusCode) -> None:
    for name in ["damaged and closed", "damaged and skipped", "damaged and ended", "whole"]:
        start(old, name)
    terminate(old, "damaged and closed")
    until(lambda: old.call("CountWorkflowExecutions", query="ExecutionStatus = 'Running'").count == 3 and old.count("Any") == 4)
    relay.deny(method, code, "corrupted", when=about("damaged"))

    for outcome in await asyncio.gather(migrate("--dry-run", code=1), migrate("--prepare", code=1)):
        blockers = outcome.findings("blockers")
        assert blockers.keys() == {"damaged and skipped", "damaged and ended"} and "--skip" in blockers["damaged and skipped"]
        assert "left out" in outcome.findings("warnings")["damaged and closed"]

    terminate(old, "damaged and ended")
    until(lambda: old.call("CountWorkflowExecutions", query="ExecutionStatus = 'Running'").count == 2)
    await migrate(*CUTOVER, "--skip=damaged and skipped")
    assert (await migrate("--finish")).report["phase"] == "finished"
    assert new.count("Any") == 1 and is_open(new, "whole") and is_open(old, "damaged and skipped")


@long
async def test_run_that_is_damaged_after_the_cutover_may_hide_a_signal(old: PlainClient, relay: Relay, migrate: Command) -> None:
    start(old, "damaged")
    await migrate(*CUTOVER)

    relay.damage("GetWorkflowExecutionHistory", when=about("damaged"))
    assert "--accept-leftovers" in (await migrate("--finish", code=1)).findings("blockers")["damaged"]
    outcome = await migrate("--finish", "--accept-leftovers")
    assert outcome.report["phase"] == "finished" and "damaged" in outcome.findings("warnings")


@pytest.mark.parametrize("code", [grpc.StatusCode.INTERNAL, pytest.param(grpc.StatusCode.UNAVAILABLE, marks=long)])
async def test_failed_count_stops_nothing(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command, code: grpc.StatusCode) -> None:
    old.schedule_activity("a", payloads(1))
    await_listed(old, 1)

    relay.deny("CountWorkflowExecutions", code, "the count has timed out")
    outcome = await migrate(*CUTOVER)
    assert "does not count" in outcome.findings("warnings")[old.namespace] and outcome.report["openRuns"] == 1
    assert (await migrate("--finish")).report["phase"] == "finished" and new.poll_activity("a").attempt == 1
