"""All state moves: both sides show the same, worker versions route as they did, and what is above a limit of the target blocks."""

import json
import uuid
from collections.abc import Iterator
from pathlib import Path

import grpc
import likeness
import pytest
import states
from by_hand import await_listed, decide, describe, start
from clusters import CUTOVER, SETTINGS_FLAGS, Command, temporal
from google.protobuf.message import Message
from grpc_relay import Relay
from lists import missing_row
from must_differ import COMPARED, NEVER_SET, reasons_for
from plain_client import PlainClient, payloads
from support import Server, succeeds, until
from support.long_suite import long
from temporalio.api.enums.v1 import WorkerDeploymentVersionStatus as Status
from temporalio.api.workflowservice import v1 as api
from temporals import register as register_namespace
from temporals import self_built
from versions_by_hand import DEPLOYMENT, activity_on, await_current, decide_as, describe_version, poll_as, register, route, start_on

UPDATES = "history.maxInFlightUpdates"


def flags(settings: dict) -> list[str]:
    return [f"--dynamic-config-value={key}={json.dumps(value)}" for key, value in settings.items()]


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """It replaces the shared source, which lacks these settings."""
    server = Server(*SETTINGS_FLAGS, *flags(states.SETTINGS | {UPDATES: 20}), log=tmp_path_factory.mktemp("source") / "log")
    server._command[0] = str(temporal("1.32"))
    try:
        client = PlainClient(server.start(within_s=120))
        until(lambda: client.count("Any"), succeeds, ignoring=grpc.RpcError, within_s=120)
        yield server
    finally:
        server.kill()


class PatientClient(PlainClient):
    """Repeats a call that is UNAVAILABLE, as an SDK does. On a loaded machine Temporal may answer "shard status unknown"."""

    def call(self, method: str, timeout_s: float = 60, **fields: object) -> Message:
        if "request_id" in getattr(api, f"{method}Request").DESCRIPTOR.fields_by_name:
            fields.setdefault("request_id", str(uuid.uuid4()))

        def attempt() -> Message | None:
            try:
                return PlainClient.call(self, method, timeout_s, **fields)
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.UNAVAILABLE:
                    raise
                return None

        return until(attempt, lambda response: response is not None)


async def move_and_compare(source: Server, old: PlainClient, target: Server, minor: int) -> likeness.Shown:
    """Returns what the source shows."""
    states.fill(PatientClient(source, old.namespace), source.address, minor)
    schedules = likeness.read_schedules(old)
    await Command(source.address, target.address, "-n", old.namespace)(*CUTOVER)

    # The source's lists have caught up during the cutover. They may still show the marker by which it has learned that.
    before = likeness.read_workflows(old, "WorkflowType = 'Any'") | likeness.read_namespace(old) | likeness.read_deployments(old) | schedules
    after = likeness.read(PlainClient(target, old.namespace))
    differences = likeness.unexplained(before, after, reasons_for(minor))
    assert not differences, "\n".join(map(repr, differences))
    return before


async def test_every_field_is_the_same_on_both_sides(source: Server, old: PlainClient, target: Server) -> None:
    shown = await move_and_compare(source, old, target, 32)
    assert likeness.never_set(shown, COMPARED) == {field for fields in NEVER_SET.values() for field in fields}


@long
@pytest.mark.parametrize("minor", [25, 27, 28, 33])
async def test_every_field_is_the_same_with_a_self_built_temporal(minor: int, target: Server, tmp_path: Path) -> None:
    with self_built(f"1.{minor}", tmp_path, settings=states.SETTINGS) as server:
        await move_and_compare(server, register_namespace(server, f"from-{minor}"), target, minor)


def pin_to_draining_version(old: PlainClient) -> None:
    """The workflow `pinned` stays on the version `old`, and its activity waits on a second queue."""
    queues = {("Workflow", "orders"), ("Activity", "mail")}
    register(old, {"old": queues, "new": queues})
    route(old, "old")
    await_current(old, "orders", "old")
    start_on(old, "orders", "pinned")
    decide_as(old, "old", "PINNED", "orders", schedule_activity_task=activity_on("mail"))
    until(lambda: old.call("CountWorkflowExecutions", query="TemporalWorkflowVersioningBehavior = 'Pinned'").count)
    route(old, "new")
    until(lambda: describe_version(old, "old").HasField("drainage_info"))


def check_pin_holds(new: PlainClient) -> None:
    # The workers of the current version start first. They get a later activity of the same queue, and not the pinned one.
    start_on(new, "orders", "later")
    decide_as(new, "new", "PINNED", "orders", schedule_activity_task=activity_on("mail"))
    assert poll_as(new, "new", "Activity", "mail").workflow_execution.workflow_id == "later"
    assert describe_version(new, "old").status == Status.WORKER_DEPLOYMENT_VERSION_STATUS_DRAINING
    assert poll_as(new, "old", "Activity", "mail").workflow_execution.workflow_id == "pinned"

    # A reset replays the source's events, which must keep the run on its version too.
    new.call("SignalWorkflowExecution", workflow_execution={"workflow_id": "pinned"}, signal_name="note")
    decide_as(new, "old", "PINNED", "orders")
    new.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "pinned"}, workflow_task_finish_event_id=9, reason="again")
    assert describe(new, "pinned").workflow_execution_info.versioning_info.version == f"{DEPLOYMENT}.old"


async def test_pinned_activity_on_a_second_queue_stays_on_its_version(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    pin_to_draining_version(old)
    await migrate(*CUTOVER)
    check_pin_holds(new)


async def test_versions_move_although_no_list_shows_them(source: Server, old: PlainClient, target: Server, new: PlainClient) -> None:
    pin_to_draining_version(old)
    start_on(old, "orders", "missed", versioning_override={"behavior": "VERSIONING_BEHAVIOR_PINNED", "pinned_version": f"{DEPLOYMENT}.old"})
    decide_as(old, "old", "PINNED", "orders")

    with Relay(source) as relay:
        relay.intercept("ListWorkerDeployments", lambda _call, _forward: b"")
        hidden = missing_row(relay, "missed")
        migrate = Command(relay.address, target.address, "-n", old.namespace)
        await migrate(*CUTOVER)
        check_pin_holds(new)

        # A pinned run also moves after the target is open, when that takes no more deployments.
        hidden.remove()
        await migrate("--finish")
    assert describe(new, "missed").workflow_execution_info.versioning_info.version == f"{DEPLOYMENT}.old"


async def test_closed_run_keeps_its_revision_although_no_list_shows_its_deployment(
    source: Server, old: PlainClient, target: Server, new: PlainClient
) -> None:
    def revision(client: PlainClient) -> int:
        return describe(client, "closed").workflow_execution_info.versioning_info.revision_number

    register(old, {"old": {("Workflow", "orders")}})
    route(old, "old")
    await_current(old, "orders", "old")
    start_on(old, "orders", "closed")
    decide_as(old, "old", "AUTO_UPGRADE", "orders", complete_workflow_execution={})
    until(lambda: old.call("CountWorkflowExecutions", query="ExecutionStatus = 'Completed'").count)

    with Relay(source) as relay:
        relay.intercept("ListWorkerDeployments", lambda _call, _forward: b"")
        await Command(relay.address, target.address, "-n", old.namespace)(*CUTOVER)
    assert revision(new) == revision(old) > 0


@long
@pytest.mark.parametrize("minor", [27, 28])
async def test_pinned_activity_of_a_self_built_temporal_stays_on_its_version(minor: int, target: Server, tmp_path: Path) -> None:
    with self_built(f"1.{minor}", tmp_path, settings=states.SETTINGS) as server:
        old = register_namespace(server, f"pinned-{minor}")
        pin_to_draining_version(old)
        await Command(server.address, target.address, "-n", old.namespace)(*CUTOVER)
    check_pin_holds(PlainClient(target, old.namespace))


async def test_what_is_above_a_limit_of_the_target_blocks_and_names_the_setting(source: Server, old: PlainClient, tmp_path: Path) -> None:
    start(old, "updating")
    decide(old, "updating")
    for number in range(12):
        states.accept_update(old, "updating", str(number))
    start(old, "large", input=payloads(3_000))
    register(old, {"1": {("Activity", "a"), ("Activity", "b")}})
    await_listed(old, 2)
    until(lambda: old.call("ListWorkerDeployments").worker_deployments)

    # One limit has its default, and two are lowered. The target's namespace does not exist during the dry run.
    lowered = {"limit.blobSize.error": 2_000, "matching.maxTaskQueuesInDeploymentVersion": 1}
    with Server(*SETTINGS_FLAGS, *flags(lowered), log=tmp_path / "lowered.log") as target:
        migrate = Command(source.address, target.address, "-n", old.namespace)
        blockers = (await migrate("--dry-run", code=1)).findings("blockers")
        assert blockers.keys() == {"updating", "large", DEPLOYMENT}
        assert f"has 12 updates in flight, and the limit is 10 ({UPDATES}); raise that setting at the target" in blockers["updating"]
        assert "and the limit is 2000 (limit.blobSize.error); raise that setting" in blockers["large"]
        assert "has 2 task queues, and the limit is 1 (matching.maxTaskQueuesInDeploymentVersion); raise that setting" in blockers[DEPLOYMENT]
        assert (await migrate(*CUTOVER, code=1)).findings("blockers") == blockers

    with Server(*SETTINGS_FLAGS, *flags({UPDATES: 20}), log=tmp_path / "raised.log") as target:
        migrate = Command(source.address, target.address, "-n", old.namespace)
        assert "updating" not in (await migrate("--dry-run")).findings("warnings")
        await migrate(*CUTOVER)
        states.accept_update(PlainClient(target, old.namespace), "updating", "one more")


async def test_schedule_passes_on_its_last_result_and_failure(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    def act(client: PlainClient, **commands: dict) -> None:
        states.trigger(client, "daily")
        decide(client, "daily", **commands)
        until(lambda: not client.call("DescribeSchedule", schedule_id="daily").info.running_workflows)

    result = payloads(7)
    states.create_schedule(old, "daily")
    act(old, complete_workflow_execution={"result": result})
    act(old, fail_workflow_execution={"failure": states.FAILURE})
    until(lambda: old.call("ListSchedules").schedules)
    await migrate(*CUTOVER)

    states.trigger(new, "daily")
    started = states.poll(new, "daily").history.events[0].workflow_execution_started_event_attributes
    assert [payload.data for payload in started.last_completion_result.payloads] == [result["payloads"][0]["data"]]
    assert started.continued_failure.message == states.FAILURE["message"]
