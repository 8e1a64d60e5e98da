"""Sources whose dynamic configuration is not the default one."""

import re
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from by_hand import await_listed, decide, describe, is_open, signal, start
from clusters import CUTOVER, SETTINGS_FLAGS, Command, temporal
from grpc_relay import Relay
from plain_client import PlainClient
from support import Server, succeeds, until
from support.long_suite import long
from temporals import register, self_built

UNUSUAL_SETTINGS = {
    "frontend.sendRawWorkflowHistory": "true",
    "frontend.enableBatcher": "false",
    "system.enableDeploymentVersions": "false",
    "history.enableCHASMSchedulerCreation": "true",
    "history.chasmSchedulerCreationRolloutPercent": "100",
}
SCHEDULES_OFF = "Schedules are disabled on this namespace."


@contextmanager
def source_with(settings: dict[str, str], folder: Path) -> Iterator[Server]:
    usual = [flag for flag in SETTINGS_FLAGS if not any(key in flag for key in settings)]
    flags = [f"--dynamic-config-value={key}={value}" for key, value in settings.items()]
    server = Server("--namespace=raw", "--search-attribute=Customer=Keyword", *usual, *flags, log=folder / "log")
    server._command[0] = str(temporal("1.32"))
    try:
        client = PlainClient(server.start(within_s=120), "raw")
        until(lambda: client.call("CountWorkflowExecutions", query="Customer = 'a'"), succeeds, ignoring=grpc.RpcError, within_s=120)
        yield server
    finally:
        server.kill()


@pytest.fixture(scope="module")
def unusual(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with source_with(UNUSUAL_SETTINGS, tmp_path_factory.mktemp("unusual")) as server:
        yield server


def customer(name: str) -> dict:
    return {"indexed_fields": {"Customer": {"metadata": {"encoding": b"json/plain"}, "data": f'"{name}"'.encode()}}}


def create_schedule(client: PlainClient, name: str, **policies: str) -> None:
    workflow = {"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": {"name": name}}
    schedule = {"spec": {"interval": [{"interval": {"seconds": 1}}]}, "action": {"start_workflow": workflow}, "policies": policies}
    client.call("CreateSchedule", schedule_id=name, schedule=schedule)


async def test_raw_histories_move_from_a_source_without_batch_jobs_and_deployments(unusual: Server, target: Server) -> None:
    old, new = PlainClient(unusual, "raw"), PlainClient(target, "raw")
    start(old, "order", search_attributes=customer("Ada"))
    decide(old, "order", upsert_workflow_search_attributes={"search_attributes": customer("Bob")})
    start(old, "failing")
    old.call("RespondWorkflowTaskFailed", task_token=old.call("PollWorkflowTaskQueue", task_queue={"name": "failing"}).task_token)
    await_listed(old, 2)
    assert old.call("GetWorkflowExecutionHistory", execution={"workflow_id": "order"}).raw_history

    migrate = Command(unusual.address, target.address, "-n", "raw")
    assert not (await migrate("--dry-run")).findings("warnings")
    await migrate(*CUTOVER)

    # The source stores the name of a column, and no type.
    started, *_, upserted = new.history("order")
    for attributes in (started.workflow_execution_started_event_attributes, upserted.upsert_workflow_search_attributes_event_attributes):
        assert {name: it.metadata["type"] for name, it in attributes.search_attributes.indexed_fields.items()} == {"Customer": b"Keyword"}
    until(lambda: new.call("CountWorkflowExecutions", query="Customer = 'Bob'").count == 1)
    assert new.call("PollWorkflowTaskQueue", task_queue={"name": "failing"}).attempt == 2

    signal(old, "order")
    assert (await migrate("--finish")).report["deliveredRequests"] == 1


async def test_run_of_the_new_scheduler_moves_and_its_schedule_learns_of_its_end(unusual: Server, target: Server) -> None:
    old = register(unusual, str(uuid.uuid4()))
    new = PlainClient(target, old.namespace)
    create_schedule(old, "busy", overlap_policy="SCHEDULE_OVERLAP_POLICY_BUFFER_ONE")
    [running] = until(lambda: old.call("DescribeSchedule", schedule_id="busy").info.running_workflows)
    assert [it.callback.nexus.url for it in describe(old, running.workflow_id).callbacks] == ["temporal://internal"]
    until(lambda: old.call("ListSchedules").schedules and old.count("Any"))

    with Relay(unusual) as relay, relay.deny(".*Schedule.*", text=SCHEDULES_OFF):
        hidden = await Command(relay.address, target.address, "-n", old.namespace)("--dry-run", code=1)
        assert hidden.findings("blockers").keys() == {"busy"}

    migrate = Command(unusual.address, target.address, "-n", old.namespace)
    await migrate(*CUTOVER)
    await migrate("--finish")
    assert is_open(new, running.workflow_id) and not describe(new, running.workflow_id).callbacks
    assert (old.count("Any"), new.count("Any")) == (1, 1), "the next action waits at the target, and is not taken at the source"

    decide(new, "busy", complete_workflow_execution={})
    until(lambda: new.count("Any") == 2)


async def test_switched_off_schedules_block_only_if_there_are_some(old: PlainClient, source: Server, target: Server) -> None:
    with Relay(source) as relay:
        migrate = Command(relay.address, target.address, "-n", old.namespace)
        with relay.deny("ListSchedules", text="List is disabled on this namespace."):
            assert "ListSchedules" in (await migrate("--dry-run", code=1)).findings("blockers")

        relay.deny(".*Schedule.*", text=SCHEDULES_OFF)
        await migrate("--dry-run")

        create_schedule(old, "earlier")
        until(lambda: old.call("ListSchedules").schedules)
        assert "frontend.enableSchedules" in (await migrate(*CUTOVER, code=1)).findings("blockers")["earlier"]


@long
async def test_real_source_with_schedules_and_batch_jobs_switched_off(tmp_path: Path, target: Server) -> None:
    with self_built("1.28", tmp_path, store="sqlite") as server:
        with_schedule, without = (register(server, str(uuid.uuid4())) for _ in range(2))
        create_schedule(with_schedule, "earlier")
        until(lambda: with_schedule.call("ListSchedules").schedules)
        start(without, "a")
        await_listed(without, 1)

        server.kill()
        server.settings = {"frontend.enableSchedules": False, "frontend.enableBatcher": False, "frontend.sendRawWorkflowHistory": True}
        server.start()

        blocked = await Command(server.address, target.address, "-n", with_schedule.namespace)("--dry-run", code=1)
        assert blocked.findings("blockers").keys() == {"earlier"}
        for flags in [["--dry-run"], CUTOVER, ["--finish"]]:
            await Command(server.address, target.address, "-n", without.namespace)(*flags)
        assert is_open(PlainClient(target, without.namespace), "a") and not is_open(without, "a")


@long
async def test_real_rate_limit_of_the_fence_is_measured(tmp_path: Path, target: Server) -> None:
    # As with five frontends.
    with source_with({"frontend.globalNamespaceRPS.namespaceReplicationInducingAPIs": "2"}, tmp_path) as server:
        old = register(server, str(uuid.uuid4()))
        for number in range(160):
            start(old, str(number))
        await_listed(old, 160)

        outcome = await Command(server.address, target.address, "-n", old.namespace)(*CUTOVER)
        fence_s = int(re.search(r"160 task queues adds (\d+) s", outcome.findings("warnings")["UpdateTaskQueueConfig"])[1])
        print(f"\nestimated {outcome.report['estimatedPauseSeconds']:.0f} s with {fence_s} s for the fence, paused {outcome.report['pauseSeconds']:.0f} s")

        # The rest of the estimate depends on the machine's load.
        assert fence_s == pytest.approx(80, rel=0.5) and outcome.report["estimatedPauseSeconds"] > fence_s
        assert outcome.report["pauseSeconds"] > 60
