"""Payloads of 16 MiB on every way through one node and through three, with failovers, a new replica, a backup and a slow network."""

import asyncio
from pathlib import Path

from large_payloads import (
    MIB,
    PATIENT,
    QUEUE,
    RAISED,
    Echo,
    Reverse,
    begin_keeper,
    blob,
    digest,
    end_keeper,
    history_digest,
    run_schedule,
    worker,
)
from support import Server, eventually, until
from support.long_suite import long
from temporalio.client import Client

from .cutting import Proxies
from .nodes import Nodes
from .test_backups import WITHIN_S, backup, is_whole, mainstay
from .test_members import done

pytestmark = long
ENDS_WITHIN_S = 600.0


def three(scratch: Path, proxied: bool = False) -> Nodes:
    nodes = Nodes(3, scratch, proxied)
    for server in nodes.servers:
        server._command += [*RAISED, "--shards", "1"]
    return nodes


def leader(nodes: Nodes) -> tuple[int, int] | None:
    """The number of the node that leads the shard, and its term."""
    leading = ((int(node["name"][-1]) - 1, group["term"]) for node in nodes.status()["nodes"] for group in node["groups"]
               if group["group"] == 1 and group["leads"])
    return next(leading, None)


async def test_every_way_through_one_node(tmp_path: Path) -> None:
    with Server(*RAISED, data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        async with asyncio.timeout(ENDS_WITHIN_S), worker(client):
            result = await client.execute_workflow(Reverse.run, blob(0), id="w", task_queue=QUEUE, task_timeout=PATIENT)
            assert digest(result) == digest(blob(0)[::-1])
            await begin_keeper(client)
            await end_keeper(client)
            await run_schedule(client)


async def test_they_survive_a_failover_a_split_a_backup_and_a_node_with_another_setting(tmp_path: Path) -> None:
    nodes, restored = three(tmp_path), Server(data_dir=tmp_path / "restored", log=tmp_path / "restored.log")
    try:
        async with asyncio.timeout(ENDS_WITHIN_S):
            nodes.start()
            until(lambda: is_whole(nodes), within_s=WITHIN_S)
            first, _ = until(lambda: leader(nodes))
            follower = nodes.servers[(first + 1) % 3]
            client = await Client.connect(follower.address)
            async with worker(client):
                await begin_keeper(client)
            nodes.servers[first].kill()
            async with worker(client):
                await end_keeper(client)
            first_run = (await client.get_workflow_handle("keeper").describe()).raw_info.first_run_id
            whole = await history_digest(client.get_workflow_handle("keeper", run_id=first_run))

            # It catches up, and reads, with the default limits.
            returning = nodes.servers[first]
            returning._command = [word for word in returning._command if word not in RAISED]
            returning.start(WITHIN_S)
            until(lambda: is_whole(nodes), within_s=WITHIN_S)
            done(mainstay("cluster", "split-shard", "1", "--address", follower.address))
            follower.kill()
            client = await Client.connect(returning.address)
            assert await history_digest(client.get_workflow_handle("keeper", run_id=first_run)) == whole

            backup("create", tmp_path / "copy", "--address", returning.address)
            nodes.kill()
            backup("restore", tmp_path / "copy", "--data-dir", tmp_path / "restored")
            client = await Client.connect(restored.start(WITHIN_S).address)
            assert await history_digest(client.get_workflow_handle("keeper", run_id=first_run)) == whole
    finally:
        nodes.kill()
        restored.kill()


async def test_a_snapshot_carries_them(tmp_path: Path) -> None:
    """The log of a restored node does not have what was restored, so the nodes that join it can only get a snapshot."""
    with Server(*RAISED, data_dir=tmp_path / "old", log=tmp_path / "old.log") as old:
        await (await Client.connect(old.address)).start_workflow(Echo.run, blob(0), id="w", task_queue=QUEUE, task_timeout=PATIENT)
        backup("create", tmp_path / "copy", "--address", old.address)
    nodes = Nodes(3, tmp_path)
    try:
        backup("restore", tmp_path / "copy", "--data-dir", nodes.directory("node-1"), "--node-name", "node-1")
        nodes.start(WITHIN_S)
        until(lambda: is_whole(nodes), within_s=WITHIN_S)
        nodes.servers[0].kill()
        events = (await (await Client.connect(nodes.servers[1].address)).get_workflow_handle("w").fetch_history()).events
        assert digest(events[0].workflow_execution_started_event_attributes.input.payloads[0].data) == digest(blob(0))
    finally:
        nodes.kill()


class SlowProxies(Proxies):
    """An entry of 16 MiB takes longer than an election timeout, a silent connection and an ordinary append may."""

    BYTES_PER_S = 2 * MIB

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, ends: object) -> None:
        try:
            while data := await reader.read(1 << 16):
                await asyncio.sleep(len(data) / self.BYTES_PER_S if len(data) > 4_096 else 0)
                writer.write(data)
                await writer.drain()
        finally:
            writer.close()


async def test_a_large_entry_on_a_slow_network_causes_no_election(tmp_path: Path) -> None:
    nodes = three(tmp_path, proxied=True)
    try:
        async with asyncio.timeout(ENDS_WITHIN_S), SlowProxies(nodes.peer_ports, nodes.pids):
            await asyncio.to_thread(nodes.start)
            await eventually(lambda: is_whole(nodes), within_s=WITHIN_S)
            # Until the nodes have balanced their leaders.
            before, now = None, await eventually(lambda: leader(nodes))
            while before != now:
                await asyncio.sleep(8)
                before, now = now, await eventually(lambda: leader(nodes))
            client = await Client.connect(nodes.servers[now[0]].address)
            await client.start_workflow(Echo.run, blob(0), id="w", task_queue=QUEUE, rpc_timeout=PATIENT)
            assert await eventually(lambda: leader(nodes)) == before
    finally:
        nodes.kill()
