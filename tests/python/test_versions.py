"""Versions of workers through an SDK: workflows that stay on one or move on, ramps, a way back, overrides."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest
from conftest import a_worker
from support import eventually
from temporalio import activity, workflow
from temporalio.api.deployment.v1 import WorkerDeploymentVersion as WorkerDeploymentVersionMessage
from temporalio.api.enums.v1 import VersioningBehavior as Behavior
from temporalio.api.workflowservice.v1 import (
    DescribeWorkerDeploymentVersionRequest,
    SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentRampingVersionRequest,
)
from temporalio.client import Client, WorkflowHandle
from temporalio.common import PinnedVersioningOverride, VersioningBehavior, WorkerDeploymentVersion
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import WorkerDeploymentConfig
from temporalio.workflow import ContinueAsNewVersioningBehavior

PINNED, AUTO_UPGRADE = VersioningBehavior.PINNED, VersioningBehavior.AUTO_UPGRADE


def build() -> str:
    version = workflow.info().get_current_deployment_version()
    return version.build_id if version else ""


class Looks:
    """Notes the build that decides, each time it is told to look."""

    def __init__(self) -> None:
        self.seen: list[str] = []
        self.ended = False

    async def notes(self) -> list[str]:
        await workflow.wait_condition(lambda: self.ended)
        return self.seen

    @workflow.signal
    def look(self) -> None:
        self.seen.append(build())

    @workflow.signal
    def end(self) -> None:
        self.ended = True

    @workflow.update
    def count(self) -> int:
        return len(self.seen)


@workflow.defn(sandboxed=False, versioning_behavior=PINNED)
class Stays(Looks):
    @workflow.run
    async def run(self) -> list[str]:
        return await self.notes()


@workflow.defn(sandboxed=False, versioning_behavior=AUTO_UPGRADE)
class Follows(Looks):
    @workflow.run
    async def run(self) -> list[str]:
        return await self.notes()


@activity.defn
async def nothing() -> None:
    pass


@workflow.defn(sandboxed=False, versioning_behavior=PINNED)
class Renews:
    """Stays on its version until it is told of another one; then it continues there."""

    @workflow.run
    async def run(self, before: list[str]) -> list[str]:
        seen = [*before, build()]
        if len(seen) > 1:
            return seen
        while not workflow.info().is_target_worker_deployment_version_changed():
            await workflow.execute_activity(nothing, start_to_close_timeout=timedelta(seconds=10))
            await workflow.sleep(0.1)
        workflow.continue_as_new(seen, initial_versioning_behavior=ContinueAsNewVersioningBehavior.AUTO_UPGRADE)


Route = Callable[..., Awaitable[None]]


@pytest.fixture
async def route(client: Client, task_queue: str) -> AsyncIterator[Route]:
    """Workers of two builds; makes one of them current, or ramps to it."""
    deployment = task_queue.replace(".", "-")

    async def to(build: str, percentage: float | None = None) -> None:
        named = {"namespace": client.namespace, "deployment_name": deployment, "build_id": build}
        version = WorkerDeploymentVersionMessage(deployment_name=deployment, build_id=build)
        describe = DescribeWorkerDeploymentVersionRequest(namespace=client.namespace, deployment_version=version)

        async def is_routed() -> bool:
            try:
                # The first poll makes the version, and may be one for activities.
                described = await client.workflow_service.describe_worker_deployment_version(describe)
                if len(described.version_task_queues) < 2:
                    return False
                if percentage is None:
                    await client.workflow_service.set_worker_deployment_current_version(SetWorkerDeploymentCurrentVersionRequest(**named))
                else:
                    request = SetWorkerDeploymentRampingVersionRequest(**named, percentage=percentage)
                    await client.workflow_service.set_worker_deployment_ramping_version(request)
            except RPCError as error:
                # Its workers have yet to poll.
                if error.status not in {RPCStatusCode.NOT_FOUND, RPCStatusCode.FAILED_PRECONDITION}:
                    raise
                return False
            return True

        await eventually(is_routed, what=f"workers of version {build} poll")

    async with AsyncExitStack() as workers:
        for number in ("1", "2"):
            config = WorkerDeploymentConfig(version=WorkerDeploymentVersion(deployment, number), use_worker_versioning=True)
            worker = a_worker(client, task_queue, workflows=[Stays, Follows, Renews], activities=[nothing], deployment_config=config)
            await workers.enter_async_context(worker)
        yield to


async def look(handle: WorkflowHandle) -> None:
    """Has a workflow note its build, and returns when it has."""
    await handle.signal("look")
    await handle.execute_update("count")


async def test_a_pinned_workflow_stays_and_another_goes_where_it_is_sent(client: Client, route: Route, task_queue: str, workflow_id: str) -> None:
    await route("1")
    stays = await client.start_workflow(Stays.run, id=workflow_id, task_queue=task_queue)
    follows = await client.start_workflow(Follows.run, id=f"{workflow_id}-follows", task_queue=task_queue)
    for current in ("1", "2", "1"):
        await route(current)
        await asyncio.gather(look(stays), look(follows))
    for handle, seen, behavior in ((stays, ["1", "1", "1"], Behavior.VERSIONING_BEHAVIOR_PINNED),
                                   (follows, ["1", "2", "1"], Behavior.VERSIONING_BEHAVIOR_AUTO_UPGRADE)):
        await handle.signal("end")
        assert await handle.result() == seen
        info = (await handle.describe()).raw_description.workflow_execution_info.versioning_info
        assert (info.behavior, info.deployment_version.build_id) == (behavior, "1")


async def test_a_ramp_takes_some_workflows_then_all(client: Client, route: Route, task_queue: str, workflow_id: str) -> None:
    await route("1")
    shares = []
    for percentage in (0, 50, 100):
        await route("2", percentage)
        begun = [await client.start_workflow(Stays.run, id=f"{workflow_id}-{percentage}-{n}", task_queue=task_queue) for n in range(30)]
        await asyncio.gather(*map(look, begun))
        await asyncio.gather(*(handle.signal("end") for handle in begun))
        seen = await asyncio.gather(*(handle.result() for handle in begun))
        shares.append(seen.count(["2"]))
        assert seen.count(["1"]) + seen.count(["2"]) == 30
    assert shares[0] == 0
    assert 0 < shares[1] < 30
    assert shares[2] == 30


async def test_an_override_counts_more_than_the_routing(client: Client, route: Route, task_queue: str, workflow_id: str) -> None:
    await route("1")
    await route("2", 0)
    other = PinnedVersioningOverride(WorkerDeploymentVersion(task_queue.replace(".", "-"), "2"))
    handle = await client.start_workflow(Follows.run, id=workflow_id, task_queue=task_queue, versioning_override=other)
    await look(handle)
    await handle.signal("end")
    assert await handle.result() == ["2"]
    unknown = PinnedVersioningOverride(WorkerDeploymentVersion("nobody", "2"))
    with pytest.raises(RPCError, match="is not present in task queue"):
        await client.start_workflow(Follows.run, id=f"{workflow_id}-unknown", task_queue=task_queue, versioning_override=unknown)


async def test_a_pinned_workflow_learns_of_a_newer_version(client: Client, route: Route, task_queue: str, workflow_id: str) -> None:
    await route("1")
    handle = await client.start_workflow(Renews.run, [], id=workflow_id, task_queue=task_queue)
    await eventually(handle.fetch_history, lambda history: any(e.HasField("timer_fired_event_attributes") for e in history.events))
    await route("2")
    assert await asyncio.wait_for(handle.result(), 20) == ["1", "2"]
