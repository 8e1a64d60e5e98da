"""Two of three nodes lose their disks for good, amid work; what the third one has becomes a new cluster, in which everything goes on."""

import asyncio
import os
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

from support import eventually, until
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from .nodes import Nodes, OneShard
from .test_backups import WITHIN_S, backup, mainstay
from .test_members import done, refused

FAMILIES = int(os.environ.get("MAINSTAY_CLUSTER_FAMILIES", 8))
CHILDREN = 12
"""Of each family, one after the other: none ends before the nodes are lost."""
QUEUE = "families"


@activity.defn
def grow(name: str) -> str:
    return f"grown: {name}"


@workflow.defn
class Child:
    """Does something that takes a moment."""

    @workflow.run
    async def run(self, name: str) -> str:
        await workflow.sleep(0.3)
        return await workflow.execute_activity(grow, name, start_to_close_timeout=timedelta(seconds=10))


@workflow.defn
class Family:
    """Has its children one after the other."""

    @workflow.run
    async def run(self) -> int:
        grown = 0
        for number in range(CHILDREN):
            name = f"{workflow.info().workflow_id}/{number}"
            grown += await workflow.execute_child_workflow(Child.run, name, id=name) == f"grown: {name}"
        return grown


def a_worker(client: Client, threads: ThreadPoolExecutor) -> Worker:
    return Worker(client, task_queue=QUEUE, workflows=[Family, Child], activities=[grow], activity_executor=threads,
                  workflow_runner=UnsandboxedWorkflowRunner())


def recover(*words: object) -> subprocess.CompletedProcess:
    return mainstay("cluster", "recover", *words)


async def lose_two(nodes: Nodes) -> list[str]:
    """Answers which families were there for a while when two nodes were lost. The third one has stopped then."""
    client = await Client.connect(nodes.servers[0].address)
    with ThreadPoolExecutor(8) as threads:
        async with a_worker(client, threads):
            for number in range(FAMILIES):
                await client.start_workflow(Family.run, id=f"family-{number}", task_queue=QUEUE)
            for number in range(FAMILIES):
                await eventually(client.get_workflow_handle(f"family-{number}/2").describe, what="a third child", ignoring=RPCError)
            for server in nodes.servers[1:]:
                server.kill()
            for number in (1, 2):
                nodes.lose_disk(number)
            # At once: after a minute a majority is not expected to come back.
            await asyncio.to_thread(refuses_what_may_still_be_well, nodes, nodes.directory("node-1"))
            # A worker does not stop without a server.
            nodes.servers[0].spawn()
    nodes.servers[0].kill()
    return [f"family-{number}" for number in range(FAMILIES)]


def refuses_what_may_still_be_well(nodes: Nodes, left: Path) -> None:
    """While the only survivor runs, and while a majority may come back."""
    assert "is in use by a server that runs" in refused(recover("--data-dir", left))
    nodes.servers[0].kill()
    assert "may come back" in refused(recover("--data-dir", left))
    assert "name each node once" in refused(recover("--data-dir", left, "--data-dir", left))
    # Somebody is where a lost node was.
    nodes.servers[1].spawn()
    until(lambda: recover("--data-dir", left).stderr, lambda seen: "is not lost: something is listening at" in seen, within_s=WITHIN_S)
    nodes.servers[1].kill()


def decides_nothing_without_a_promise(left: Path, copy: Path) -> None:
    """A survivor that cannot be kept from starting could make a majority with a lost node, beside the new cluster."""
    in_the_way = left / "given-up.new"
    in_the_way.mkdir()
    assert "cannot write to" in refused(recover("--data-dir", left, "--accept-loss", copy))
    assert not copy.exists()
    in_the_way.rmdir()


async def test_what_is_left_of_three_nodes_goes_on_in_a_new_cluster(tmp_path: Path) -> None:
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new, copy = Nodes(3, tmp_path / "old"), Nodes(3, tmp_path / "new"), tmp_path / "copy"
    left = old.directory("node-1")
    try:
        old.start(WITHIN_S)
        families = await lose_two(old)
        until(lambda: recover("--data-dir", left), lambda ended: ended.returncode == 0, within_s=WITHIN_S)
        told = done(recover("--data-dir", left))
        assert "lost are node-2, node-3" in told and "nothing was changed" in told
        decides_nothing_without_a_promise(left, copy)
        told = done(recover("--data-dir", left, "--accept-loss", copy))
        assert "will not run in the old cluster any more" in told, told
        print(told)

        old.servers[0].spawn()
        assert old.servers[0].process.wait(WITHIN_S) != 0
        assert f"is not to run any more: its cluster lost a majority, and what was left of it was written as a backup to {copy}" in \
            (tmp_path / "old/node-1.log").read_text()

        backup("restore", copy, "--data-dir", new.directory("node-1"), "--node-name", "node-1")
        new.start(WITHIN_S)
        done(new.command("release"))
        await everything_goes_on(await Client.connect(new.servers[1].address), families)

        assert "may run in the old cluster again" in done(recover("--data-dir", left, "--undo"))
        assert "nothing to undo" in refused(recover("--data-dir", left, "--undo"))
    finally:
        old.kill()
        new.kill()


async def everything_goes_on(client: Client, families: list[str]) -> None:
    with ThreadPoolExecutor(8) as threads:
        async with a_worker(client, threads):
            results = await asyncio.wait_for(asyncio.gather(*(client.get_workflow_handle(family).result() for family in families)), 3 * WITHIN_S)
    assert results == [CHILDREN] * len(families)
    children = Counter()
    async for run in client.list_workflows("WorkflowType = 'Child'"):
        assert run.status == WorkflowExecutionStatus.COMPLETED, run
        children[run.id] += 1
    assert len(children) == CHILDREN * len(families) and set(children.values()) == {1}, children.most_common(3)


async def test_survivor_of_a_split_whose_new_shard_is_quarantined_is_recovered_only_with_consent(tmp_path: Path) -> None:
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new, copy = OneShard(3, tmp_path / "old"), OneShard(1, tmp_path / "new"), tmp_path / "copy"
    left, ids = old.directory("node-1"), [f"w-{number}" for number in range(20)]
    try:
        old.start(WITHIN_S)
        client = await Client.connect(old.servers[0].address)
        for workflow_id in ids:
            await client.start_workflow("Any", id=workflow_id, task_queue=QUEUE)

        # The old shard keeps the moved rows for 15 seconds.
        old.command("split-shard", "1", "--wait-s", "0")
        until(lambda: [split["phase"] for split in old.status()["splits"]], lambda phases: phases == ["PHASE_SERVED"], within_s=WITHIN_S)
        for server in old.servers[1:]:
            server.kill()
        old.servers[0].stop()
        done(mainstay("data", "repair", left, "--rebuild-shard", "2", "--yes"))

        told = done(until(lambda: recover("--data-dir", left), lambda ended: "may come back" not in ended.stderr, within_s=2 * WITHIN_S))
        assert "node-1 has the best log of shard 2" in told and "it gets its rows from shard 1" in told, told
        assert "--accept-shorter-log" in refused(recover("--data-dir", left, "--accept-loss", copy))
        assert not copy.exists()
        done(recover("--data-dir", left, "--accept-loss", copy, "--accept-shorter-log"))

        backup("restore", copy, "--data-dir", new.directory("node-1"), "--node-name", "node-1")
        new.start(WITHIN_S)
        done(new.command("release"))
        client = await Client.connect(new.servers[0].address)
        for workflow_id in ids:
            await client.get_workflow_handle(workflow_id).signal("still there")
        assert sorted([run.id async for run in client.list_workflows()]) == sorted(ids)
        assert len(new.status()["shards"]) == 2
    finally:
        old.kill()
        new.kill()
