"""What a migration cannot finish is named, and does not keep it from ending."""


import grpc
import pytest
from by_hand import await_listed, decide, describe, is_open, queue_config, refused, start
from clusters import CUTOVER, Command
from grpc_relay import Relay, about
from lists import missing_row
from plain_client import PlainClient
from support import Server, until
from support.long_suite import long
from versions_by_hand import DEPLOYMENT, decide_as, register, route, start_on


@pytest.fixture
def migrate(old: PlainClient, relay: Relay, target: Server) -> Command:
    return Command(relay.address, target.address, "-n", old.namespace)


@pytest.mark.parametrize(("step", "end", "phase"), [
    (["--prepare"], "--abort", "aborted"),
    pytest.param(CUTOVER, "--finish", "finished", marks=long),
])
async def test_migration_ends_although_the_source_is_gone(source: Server, old: PlainClient, target: Server, step: list[str], end: str, phase: str) -> None:
    with Relay(source) as relay:
        migrate = Command(relay.address, target.address, "-n", old.namespace)
        await migrate(*step)

    assert "the source: " in (await migrate(end, code=1)).stderr
    outcome = await migrate(end, "--accept-leftovers")
    assert outcome.report["phase"] == phase
    assert end == "--abort" or "not drained" in outcome.findings("warnings")[old.namespace]


async def test_damaged_workflow_of_a_schedule_stops_nothing(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    action = {"start_workflow": {"workflow_id": "damaged", "workflow_type": {"name": "Any"}, "task_queue": {"name": "yearly"}}}
    old.call("CreateSchedule", schedule_id="yearly", schedule={"spec": {"cron_string": ["0 0 29 2 *"]}, "action": action}, initial_patch={"trigger_immediately": {}})
    decide(old, "yearly", complete_workflow_execution={})
    until(lambda: old.call("ListSchedules").schedules and old.call("DescribeSchedule", schedule_id="yearly").info.recent_actions)

    relay.deny("GetWorkflowExecutionHistory", grpc.StatusCode.DATA_LOSS, "corrupted", when=about("damaged"))
    assert "no last result" in (await migrate("--prepare")).findings("warnings")["yearly"]
    assert new.call("DescribeSchedule", schedule_id="yearly").info.action_count == 1


@long
async def test_fence_that_stays_on_skipped_workflows_is_named(old: PlainClient, relay: Relay, migrate: Command) -> None:
    for name in ["skipped", "moved"]:
        start(old, name)
    await_listed(old, 2)
    await migrate("--prepare")
    await migrate(*CUTOVER, "--skip=skipped")

    relay.deny("TerminateWorkflowExecution")
    outcome = await migrate("--finish", "--accept-leftovers")
    assert outcome.report["phase"] == "finished" and queue_config(old, "skipped").queue_rate_limit.HasField("rate_limit")
    assert "the task queues of skipped workflows may keep their rate limit of 0" in str(outcome.report["warnings"])


@long
async def test_missed_run_waits_for_its_worker_deployment(old: PlainClient, new: PlainClient, relay: Relay, migrate: Command) -> None:
    register(old, {"1": {("Workflow", "orders")}})
    route(old, "1")
    start_on(old, "orders", "missed")
    decide_as(old, "1", "PINNED", "orders")

    relay.intercept("ListWorkerDeployments", lambda _call, _forward: b"")
    with missing_row(relay, "missed"):
        await migrate(*CUTOVER)

    assert "lacks its worker deployment" in (await migrate("--finish", code=1)).findings("blockers")["missed"]
    assert is_open(old, "missed")
    with refused("not found"):
        describe(new, "missed")

    register(new, {"1": {("Workflow", "orders")}})
    await migrate("--finish")
    assert describe(new, "missed").workflow_execution_info.versioning_info.version == f"{DEPLOYMENT}.1"
