"""What a source's version, rights, lists and rate limits mean for a migration is known before anything changes."""

import asyncio
import itertools
import time

import grpc
import pytest
from by_hand import await_listed, decide, describe, is_open, queue_config, refused, start, start_child
from clusters import CUTOVER, Command
from google.protobuf.message import Message
from grpc_relay import Call, Forward, Relay, about
from lists import late_lists
from plain_client import HOUR, PlainClient, payloads
from support import Server, until
from support.long_suite import long

FENCE = "UpdateTaskQueueConfig"


@pytest.fixture
def migrate(old: PlainClient, relay: Relay, target: Server) -> Command:
    return Command(relay.address, target.address, "-n", old.namespace)


def create_schedule(client: PlainClient) -> None:
    workflow = {"workflow_id": "w", "workflow_type": {"name": "T"}, "task_queue": {"name": "q"}}
    client.call("CreateSchedule", schedule_id="yearly", schedule={"spec": {"cron_string": ["0 0 1 1 * 2099"]}, "action": {"start_workflow": workflow}})
    until(lambda: client.call("ListSchedules").schedules)


def use_queues(client: PlainClient, count: int) -> list[str]:
    """One workflow with an activity on each of so many task queues."""
    names = [f"queue-{number:03}" for number in range(count)]
    start(client, "wide")
    token = client.call("PollWorkflowTaskQueue", task_queue={"name": "wide"}).task_token
    activities = [{"activity_id": name, "activity_type": {"name": "Any"}, "task_queue": {"name": name}, "start_to_close_timeout": HOUR} for name in names]
    commands = [{"command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK", "schedule_activity_task_command_attributes": it} for it in activities]
    client.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands)
    await_listed(client, 1)
    return names


def fenced(client: PlainClient, names: list[str]) -> list[str]:
    return [name for name in names if queue_config(client, name).queue_rate_limit.HasField("rate_limit")]


def sets_a_real_limit(call: Call) -> bool:
    return call.request.update_queue_rate_limit.rate_limit.requests_per_second >= 0


async def test_version_is_reported_and_an_old_one_is_refused(new: PlainClient, relay: Relay, migrate: Command) -> None:
    assert (await migrate("--dry-run")).report["sourceVersion"].startswith("1.32.")

    with relay.rewrite("GetSystemInfo", lambda info: setattr(info, "server_version", "1.24.3")):
        for flags in [["--dry-run"], ["--prepare"], CUTOVER]:
            assert "must be Temporal 1.25 or later, and is 1.24.3" in (await migrate(*flags, code=1)).stderr
    with refused("NOT_FOUND"):
        new.call("DescribeNamespace")

    with relay.deny("GetSystemInfo"):
        assert "does not tell its version" in (await migrate("--prepare")).findings("warnings")[new.namespace]


async def test_each_denied_call_of_a_later_step_is_named(old: PlainClient, relay: Relay, migrate: Command) -> None:
    start(old, "a")
    old.schedule_activity("standalone", payloads(1), standalone=True)
    create_schedule(old)
    await_listed(old, 1)
    until(lambda: old.call("CountActivityExecutions").count)

    needed_by = {
        FENCE: "the cutover and --abort",
        "DescribeTaskQueue": "the cutover and --abort",
        "PatchSchedule": "the cutover and --abort",
        "ListScheduleMatchingTimes": "the cutover",
        "ListSearchAttributes": "--prepare",
        "ListWorkerDeployments": "--prepare",
        "ListWorkflowRules": "--prepare",
        "TerminateWorkflowExecution": "--finish",
        "TerminateActivityExecution": "--finish",
    }
    with relay.deny("|".join(needed_by)):
        blockers = (await migrate("--dry-run", code=1)).findings("blockers")
    assert blockers.keys() == needed_by.keys()
    assert all(f"so {steps}" in blockers[method] for method, steps in needed_by.items()), blockers

    # The cutover does not begin what --finish could not end.
    with relay.deny("TerminateWorkflowExecution"):
        assert "The source is unchanged" in (await migrate(*CUTOVER, code=1)).stderr
    assert not fenced(old, ["a"])


async def test_dry_run_tries_every_call_of_the_later_steps_and_changes_nothing(old: PlainClient, relay: Relay, migrate: Command) -> None:
    def state() -> list[Message]:
        schedule = old.call("DescribeSchedule", schedule_id="yearly")
        return [old.call("DescribeNamespace"), describe(old, "a"), queue_config(old, "a"), schedule.schedule, schedule.conflict_token,
                old.call("CountWorkflowExecutions"), old.call("CountActivityExecutions")]

    def methods() -> set[str]:
        calls, relay.calls = relay.calls, []
        return {call.method for call in calls if call.request is not None}

    start(old, "a")
    old.schedule_activity("standalone", payloads(1), standalone=True)
    create_schedule(old)
    await_listed(old, 1)
    until(lambda: old.call("CountActivityExecutions").count)

    before = state()
    succeeded = set()
    relay.hook = lambda method, response: succeeded.add(method) or response
    outcome = await migrate("--dry-run")
    assert state() == before and not outcome.findings("warnings")
    assert all(method.startswith(("Count", "Describe", "Get", "List")) for method in succeeded), succeeded
    tried = methods()

    await migrate(*CUTOVER)
    await migrate("--finish")
    assert methods() <= tried


async def test_denied_deprecation_is_a_warning(old: PlainClient, relay: Relay, migrate: Command) -> None:
    async def warning() -> str:
        return (await migrate("--prepare")).findings("warnings").get("DeprecateNamespace", "")

    with relay.deny("DeprecateNamespace"):
        assert "clients can still start workflows there" in await warning()

    # These credentials are for one namespace: first an admin's, and then a writer's.
    with relay.deny("DescribeNamespace|DeprecateNamespace", when=lambda call: call.request.namespace != old.namespace):
        assert not await warning()
        with relay.deny("UpdateNamespace"):
            assert "needs the same role" in await warning()

    def to_the_real_namespace(call: Call, forward: Forward) -> bytes:
        request = call.request
        request.namespace = old.namespace
        return forward(call.with_request(request))

    with relay.intercept("DescribeNamespace|DeprecateNamespace", to_the_real_namespace):
        assert not await warning()
    start(old, "not deprecated")


async def test_missing_fence_is_said_before_anything_changes(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    start(old, "a")
    await_listed(old, 1)
    relay.deny(FENCE, grpc.StatusCode.UNIMPLEMENTED)

    assert "activities are not fenced" in (await migrate("--dry-run")).findings("warnings")[old.namespace]
    declined = (await migrate(code=1)).stderr
    assert declined.index("activities are not fenced") < declined.index("type yes:")
    unasked = (await migrate(*CUTOVER)).stderr
    assert unasked.index("activities are not fenced") < unasked.index("The target is open")


async def test_late_lists_are_measured_and_lengthen_the_estimate(old: PlainClient, relay: Relay, migrate: Command) -> None:
    lag_s = 5
    idle = (await migrate("--dry-run")).report
    assert idle["listLagSeconds"] is None

    async def keep_starting() -> None:
        for number in itertools.count():
            await asyncio.to_thread(old.start, str(number))
            await asyncio.sleep(0.5)

    starting = asyncio.create_task(keep_starting())
    try:
        await asyncio.sleep(lag_s)
        with late_lists(relay, lag_s):
            outcome = await migrate("--dry-run")
    finally:
        starting.cancel()
    assert lag_s <= outcome.report["listLagSeconds"] < 3 * lag_s
    assert outcome.report["estimatedPauseSeconds"] > idle["estimatedPauseSeconds"] + 3
    assert "s late" in outcome.findings("warnings")[old.namespace]


async def test_estimate_has_the_wait_for_lists_that_cannot_be_measured(relay: Relay, migrate: Command) -> None:
    relay.deny("StartWorkflowExecution|DeleteWorkflowExecution")
    outcome = await migrate("--prepare")
    assert outcome.findings("warnings").keys() == {"StartWorkflowExecution", "DeleteWorkflowExecution"}
    assert outcome.report["estimatedPauseSeconds"] >= 40


async def test_estimate_knows_the_rate_limit_of_the_fence(old: PlainClient, relay: Relay, migrate: Command) -> None:
    use_queues(old, 39)
    with relay.limit_rate(FENCE, per_second=1):
        outcome = await migrate("--dry-run")
    # 40 queues, and 13 s that every pause may take.
    assert 40 < outcome.report["estimatedPauseSeconds"] < 150
    assert "frontend.globalNamespaceRPS.namespaceReplicationInducingAPIs" in outcome.findings("warnings")[FENCE]


async def test_failed_fence_is_lifted_again(old: PlainClient, relay: Relay, migrate: Command) -> None:
    names = use_queues(old, 5)
    with relay.deny(FENCE, when=about(names[-1])):
        assert FENCE in (await migrate(*CUTOVER, code=1)).stderr
    assert relay.count(FENCE) > len(names) and not fenced(old, names)

    await migrate(*CUTOVER)
    assert fenced(old, names) == names


@long
async def test_fence_outlasts_a_long_refusal(old: PlainClient, relay: Relay, migrate: Command) -> None:
    names = use_queues(old, 5)
    refusals = []

    def is_refused(call: Call) -> bool:
        if sets_a_real_limit(call):
            refusals.append(time.monotonic())
        return len(refusals) > 2 and refusals[-1] < refusals[0] + 75

    relay.deny(FENCE, grpc.StatusCode.RESOURCE_EXHAUSTED, "namespace rate limit exceeded", when=is_refused)
    assert (await migrate(*CUTOVER)).report["pauseSeconds"] > 75
    assert fenced(old, names) == names


async def test_damaged_runs_and_a_failing_count_are_named(old: PlainClient, relay: Relay, migrate: Command) -> None:
    for name in ["whole", "torn-open", "torn-closed"]:
        start(old, name)
    decide(old, "torn-closed", complete_workflow_execution={})
    until(lambda: old.call("CountWorkflowExecutions", query="ExecutionStatus = 'Completed'").count)
    await_listed(old, 3)
    relay.deny("GetWorkflowExecutionHistory", grpc.StatusCode.DATA_LOSS, "corrupted history", when=about("torn-"))
    relay.deny("CountWorkflowExecutions", grpc.StatusCode.INTERNAL, "no count")

    outcome = await migrate("--dry-run", code=1)
    assert outcome.findings("blockers").keys() == {"torn-open"} and "--skip" in outcome.findings("blockers")["torn-open"]
    assert "corrupted history" in outcome.findings("warnings")["torn-closed"]
    assert "does not count its runs" in outcome.findings("warnings")[old.namespace] and outcome.report["estimatedPauseSeconds"]
    await migrate("--prepare", "--skip=torn-open")


async def test_parent_of_a_lost_child_is_named(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    for parent, child in [("waiting", "lost-child"), ("well", "running-child")]:
        start(old, parent)
        start_child(old, parent, child)
    await_listed(old, 4)
    relay.deny("DescribeWorkflowExecution", grpc.StatusCode.NOT_FOUND, "workflow not found", when=about("lost-child"))

    blockers = (await migrate("--dry-run", code=1)).findings("blockers")
    assert blockers.keys() == {"waiting"} and "lost-child" in blockers["waiting"] and "--skip" in blockers["waiting"]
    await migrate(*CUTOVER, "--skip=waiting")
    assert is_open(new, "well")


async def test_remedy_is_not_to_continue_as_new_if_the_next_run_inherits_the_problem(old: PlainClient, relay: Relay, migrate: Command) -> None:
    changes = {
        "called-back": lambda it: it.callbacks.add(state="CALLBACK_STATE_STANDBY"),
        "with-build-id": lambda it: setattr(it.workflow_execution_info, "assigned_build_id", "1"),
        "foreign-child": lambda it: setattr(it.workflow_execution_info.parent_execution, "workflow_id", "elsewhere"),
    }
    for name, change in changes.items():
        start(old, name)
        relay.rewrite("DescribeWorkflowExecution", change, when=about(name))
    await_listed(old, 3)

    blockers = (await migrate("--prepare", code=1)).findings("blockers")
    assert blockers.keys() == changes.keys() and not any("let it continue as new" in text for text in blockers.values())
    await migrate("--prepare", *(f"--skip={name}" for name in changes))


@long
async def test_every_blocking_run_is_named(old: PlainClient, relay: Relay, migrate: Command) -> None:
    names = {f"run-{number:03}" for number in range(103)}
    for name in names:
        old.start(name)
    await_listed(old, len(names))
    relay.rewrite("DescribeWorkflowExecution", lambda description: description.pending_nexus_operations.add(operation="charge"))

    outcome = await migrate("--dry-run", code=1)
    unlisted = names - outcome.findings("blockers").keys()
    assert len(unlisted) == 3 and all(f'blocker: workflow "{name}"' in outcome.stderr for name in unlisted)
