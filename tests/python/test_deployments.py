"""Versions of workers as people roll them out: with an SDK's workers, and the `temporal` command beside them."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path

import pytest
from conftest import a_worker
from google.protobuf.json_format import ParseDict
from support import Server, eventually, succeeds
from temporalio import workflow
from temporalio.api.workflowservice.v1 import (
    CreateScheduleRequest,
    PauseWorkflowExecutionRequest,
    UnpauseWorkflowExecutionRequest,
    UpdateScheduleRequest,
)
from temporalio.client import Client
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.service import RPCError
from temporalio.worker import WorkerDeploymentConfig

TEMPORAL = Path(sys.executable).parent / "temporal"
Command = Callable[..., Awaitable[dict | str | None]]


class Waits:
    def __init__(self) -> None:
        self.ended = False

    @workflow.signal
    async def end(self) -> None:
        self.ended = True

    async def until_the_end(self) -> str:
        await workflow.wait_condition(lambda: self.ended)
        version = workflow.info().get_current_deployment_version()
        return version.build_id if version else "none"


@workflow.defn(sandboxed=False, versioning_behavior=VersioningBehavior.PINNED)
class Stays(Waits):
    @workflow.run
    async def run(self) -> str:
        return await self.until_the_end()


@workflow.defn(sandboxed=False, versioning_behavior=VersioningBehavior.AUTO_UPGRADE)
class Moves(Waits):
    @workflow.run
    async def run(self) -> str:
        return await self.until_the_end()


def deployed(client: Client, task_queue: str, name: str, build: str) -> AbstractAsyncContextManager:
    """Workers of one version."""
    version = WorkerDeploymentVersion(deployment_name=name, build_id=build)
    return a_worker(client, task_queue, workflows=[Stays, Moves],
                    deployment_config=WorkerDeploymentConfig(version=version, use_worker_versioning=True))


def commands(server: Server) -> Command:
    """`temporal worker deployment ...` against a server."""
    async def run(*words: str, refused: str = "") -> dict | str | None:
        words = [TEMPORAL, "worker", "deployment", *words, "--address", server.address, "-o", "json"]
        # The workers of a test run in its own event loop.
        done = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True, timeout=60, check=False)
        if refused:
            assert done.returncode != 0 and refused in done.stderr, done
            return None
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout) if done.stdout.lstrip().startswith(("{", "[")) else done.stdout
    return run


@pytest.fixture
def command(server: Server) -> Command:
    return commands(server)


async def until_known(command: Command, name: str, build: str) -> None:
    """Waits until workers of a version have polled for both types of tasks."""
    for _ in range(300):
        try:
            described = await command("describe-version", "--deployment-name", name, "--build-id", build)
        except AssertionError:
            continue
        if len(described["taskQueuesInfos"]) >= 2:
            return
    raise AssertionError("the version is not known")


async def test_a_version_is_rolled_out_and_back(client: Client, task_queue: str, workflow_id: str, command: Command) -> None:
    name = f"shop-{workflow_id[-8:]}"
    which = ("--deployment-name", name)
    await command("describe", "--name", name, refused="no Worker Deployment found")
    async with AsyncExitStack() as workers:
        for build in ("1.0", "1.1"):
            await workers.enter_async_context(deployed(client, task_queue, name, build))
            await until_known(command, name, build)
        await command("set-current-version", *which, "--build-id", "1.0", "--yes")

        async def begin(kind: type, suffix: str):
            handle = await client.start_workflow(kind.run, id=f"{workflow_id}-{suffix}", task_queue=task_queue)
            await handle.query("__temporal_workflow_metadata")  # a worker has it
            return handle

        stays, moves = await begin(Stays, "stays"), await begin(Moves, "moves")
        await command("set-ramping-version", *which, "--build-id", "1.1", "--percentage", "100", "--yes")
        ramped = await begin(Stays, "ramped")
        await command("set-current-version", *which, "--build-id", "1.1", "--yes")
        described = await command("describe", "--name", name)
        assert described["routingConfig"]["currentVersionBuildID"] == "1.1", described
        for handle in (stays, moves, ramped):
            await handle.signal(Waits.end)
        assert [await handle.result() for handle in (stays, moves, ramped)] == ["1.0", "1.1", "1.1"]

        await command("set-current-version", *which, "--build-id", "1.0", "--yes")
        back = await begin(Stays, "back")
        await back.signal(Waits.end)
        assert await back.result() == "1.0"
        await command("delete-version", *which, "--build-id", "1.1", "--skip-drainage", refused="it has active pollers")
    assert name in json.dumps(await command("list"))


async def test_a_schedule_is_pinned_to_a_version_that_its_queue_has(
    client: Client, task_queue: str, workflow_id: str, command: Command,
) -> None:
    name = f"shop-{workflow_id[-8:]}"
    service, named = client.workflow_service, {"namespace": client.namespace, "schedule_id": workflow_id}

    def schedule(build: str) -> dict:
        pinned = {"behavior": "PINNED_OVERRIDE_BEHAVIOR_PINNED", "version": {"deployment_name": name, "build_id": build}}
        workflow = {"workflow_id": workflow_id, "workflow_type": {"name": "Stays"}, "task_queue": {"name": task_queue},
                    "versioning_override": {"pinned": pinned}}
        return {**named, "request_id": f"{workflow_id}-{build}", "schedule": {"action": {"start_workflow": workflow}}}

    async with deployed(client, task_queue, name, "1.0"):
        await until_known(command, name, "1.0")
        refused = f"Pinned version '{name}:2.0' is not present in task queue"
        with pytest.raises(RPCError, match=refused):
            await service.create_schedule(ParseDict(schedule("2.0"), CreateScheduleRequest()))
        await service.create_schedule(ParseDict(schedule("1.0"), CreateScheduleRequest()))
        with pytest.raises(RPCError, match=refused):
            await service.update_schedule(ParseDict(schedule("2.0"), UpdateScheduleRequest()))
        handle = client.get_schedule_handle(workflow_id)
        await handle.trigger()

        async def has_begun() -> bool:
            return bool((await handle.describe()).info.recent_actions)
        await eventually(has_begun, what="the schedule acts")
        begun = client.get_workflow_handle((await handle.describe()).info.recent_actions[0].action.workflow_id)
        await begun.signal(Waits.end)
        assert await begun.result() == "1.0", "no version is current"
        await handle.delete()


async def test_a_version_ends(tmp_path: Path, task_queue: str, workflow_id: str) -> None:
    """A version drains while workflows are pinned to it, paused ones too. Then it can be deleted, and its deployment."""
    settings = {
        "frontend.WorkflowPauseEnabled": "true", "matching.PollerHistoryTTL": '"2s"',
        "matching.wv.VersionDrainageStatusVisibilityGracePeriod": '"1s"', "matching.wv.VersionDrainageStatusRefreshInterval": '"1s"',
    }
    once_pollers_expire = {"ignoring": AssertionError, "within_s": 10}
    flags = [word for pair in settings.items() for word in ("--dynamic-config-value", "=".join(pair))]
    with Server(*flags, data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client, command = await Client.connect(server.address), commands(server)
        of_one, of_two = (("--deployment-name", "shop", "--build-id", build) for build in ("1", "2"))

        async def drainage() -> str:
            return (await command("describe-version", *of_one))["drainageInfo"]["drainageStatus"]

        async def is_drained() -> bool:
            return await drainage() == "drained"

        async with deployed(client, task_queue, "shop", "2"):
            async with deployed(client, task_queue, "shop", "1"):
                for build in ("1", "2"):
                    await until_known(command, "shop", build)
                await command("set-current-version", *of_one, "--yes")
                stays = await client.start_workflow(Stays.run, id=workflow_id, task_queue=task_queue)
                await stays.query("__temporal_workflow_metadata")
                described = await command("describe-version", *of_one, "--report-task-queue-stats")
                rates = [queue["stats"]["tasksAddRate"] for queue in described["taskQueuesInfos"]]
                assert sorted(rate > 0 for rate in rates) == [False, True], described
                pause = {"namespace": client.namespace, "workflow_id": workflow_id}
                await client.workflow_service.pause_workflow_execution(PauseWorkflowExecutionRequest(**pause))
                await command("set-current-version", *of_two, "--yes")
                await asyncio.sleep(3)
                assert await drainage() == "draining", "a paused workflow needs its version"
                await command("delete-version", *of_one, refused="it is draining")
                await client.workflow_service.unpause_workflow_execution(UnpauseWorkflowExecutionRequest(**pause))
                # The task after the pause has nothing for the workflow's code.
                await stays.query("__temporal_workflow_metadata")
                await stays.signal(Waits.end)
                assert await stays.result() == "1"
                await eventually(is_drained, what="the version is drained")
                await command("delete-version", *of_one, refused="it has active pollers")
            await eventually(lambda: command("delete-version", *of_one), succeeds, **once_pollers_expire)
            await command("describe-version", *of_one, refused="Worker Deployment Version not found")
            await command("delete", "--name", "shop", refused="deployment has versions")
        await command("set-current-version", "--deployment-name", "shop", "--unversioned", "--yes")
        await eventually(lambda: command("delete-version", *of_two, "--skip-drainage"), succeeds, **once_pollers_expire)
        await command("delete", "--name", "shop")
        await command("describe", "--name", "shop", refused="no Worker Deployment found")


async def test_a_ramp_is_deleted_only_without_a_build_id(client: Client, task_queue: str, workflow_id: str, command: Command) -> None:
    """With a build id, `--delete` has the CLI ask for that version at 0 percent. Temporal keeps it ramping, too."""
    name = f"shop-{workflow_id[-8:]}"
    ramp = ("set-ramping-version", "--deployment-name", name, "--yes")

    async def ramping() -> tuple[str, float]:
        routing = (await command("describe", "--name", name))["routingConfig"]
        return routing["rampingVersionBuildID"], routing["rampingVersionPercentage"]

    async with deployed(client, task_queue, name, "2.0"):
        await until_known(command, name, "2.0")
        await command(*ramp, "--build-id", "2.0", "--percentage", "10")
        assert await ramping() == ("2.0", 10)
        await command(*ramp, "--build-id", "2.0", "--delete")
        assert await ramping() == ("2.0", 0)
        await command(*ramp, "--delete")
        assert await ramping() == ("", 0)
