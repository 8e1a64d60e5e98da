"""A cluster grows from one node under load, with no shard command and no failed call. The long suite goes to nine nodes."""

import asyncio
from collections import Counter
from pathlib import Path

from support import until
from support.long_suite import LONG
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from .nodes import Nodes
from .test_members import done
from .test_split import Child, Patient, double, keep_on, under_way

# Nodes, and the shards that they get.
STEPS = [(3, 3), (5, 10), (9, 18)] if LONG else [(3, 3)]
FIRST_CALLERS = 4 if LONG else 2
FLAGS = ["--shards", "1", "--scaling-delay", "2s"]
SLOTS = 16_384


def is_grown(status: dict, shards: int) -> bool:
    """Nothing is under way, and every node leads slots, at most one and a half times its share."""
    slots = {shard["group"]: shard["to"] - shard["from"] for shard in status["shards"]}
    led: Counter[str] = Counter()
    for node in status["nodes"]:
        led[node["name"]] += sum(slots.get(group["group"], 0) for group in node["groups"] if group["leads"])
    is_at_rest = all(it["phase"] == "PHASE_DONE" for it in status["splits"]) and all(it["placed"] for it in status["replicas"])
    is_even = all(0 < own <= 1.5 * SLOTS / len(led) for own in led.values())
    return len(slots) == shards and is_at_rest and is_even and not status["next_move"]


def grow(nodes: Nodes, count: int, shards: int) -> None:
    while len(nodes.servers) < count:
        nodes.add(f"node-{len(nodes.servers) + 1}", *FLAGS).await_ready(60.0)
    until(nodes.status, lambda status: is_grown(status, shards), within_s=60 * shards, pause_max_s=2)


async def test_cluster_grows_from_one_node(tmp_path: Path) -> None:
    nodes, queue, ends, slowest = Nodes(1, tmp_path), "growth", asyncio.Event(), [0.0]
    nodes.servers[0]._command += FLAGS
    try:
        nodes.start()
        client = await Client.connect(nodes.servers[0].address)
        async with Worker(client, task_queue=queue, workflows=[Patient, Child], activities=[double], workflow_runner=UnsandboxedWorkflowRunner()):
            load = [asyncio.create_task(keep_on(client, queue, number * 100_000, ends, slowest)) for number in range(FIRST_CALLERS)]
            await under_way(client, queue)
            for count, shards in STEPS:
                await asyncio.to_thread(grow, nodes, count, shards)
                newest = await Client.connect(nodes.servers[-1].address)
                load.append(asyncio.create_task(keep_on(newest, queue, len(load) * 100_000, ends, slowest)))
            assert f"{count} nodes need {shards} shards" in done(await asyncio.to_thread(nodes.command, "status"))
            ends.set()
            completed = sum(await asyncio.gather(*load))
        print(f"{completed} workflows while the cluster grew, the slowest took {slowest[0]:.2f} s")
        print(done(nodes.command("shards")))
        assert (await newest.count_workflows("ExecutionStatus = 'Completed'")).count == 2 * completed
        assert done(nodes.command("check")) == "nothing is wrong\n"
    finally:
        nodes.kill()


def test_node_joins_through_a_member_that_does_not_lead(tmp_path: Path) -> None:
    """It knows only the founder's address."""
    nodes = Nodes(1, tmp_path)
    nodes.servers[0]._command += ["--shards", "1"]
    try:
        nodes.start()
        for name in "node-2", "node-3":
            nodes.add(name).await_ready(60.0)
        until(lambda: nodes.command("check").stdout, lambda said: said == "nothing is wrong\n", within_s=60)
        done(nodes.command("drain", "node-1"))
        nodes.add("node-4")
        until(nodes.status, lambda status: len(status["nodes"]) == 4, within_s=30)
    finally:
        nodes.kill()
