"""The SDK's unchanged Workflow Stream goes through continue-as-new and the death of its shard's leader."""

import asyncio
from pathlib import Path

import pytest
from support import Server
from support.long_suite import long
from support.stream_load import server_flags, streaming
from temporalio.client import Client

from .failover import leads
from .nodes import Balancer, OneShard

SHARD = 1


def leader_of_shard(nodes: OneShard) -> Server:
    for node in nodes.status()["nodes"]:
        if any(group["group"] == SHARD and group["leads"] for group in node["groups"]):
            return nodes.servers[int(node["name"].removeprefix("node-")) - 1]
    raise AssertionError("the shard has no leader")


@pytest.mark.parametrize(("readers", "writers", "events_per_run", "runs"), [(12, 3, 80, 2), pytest.param(50, 5, 1_000, 4, marks=long)])
async def test_every_reader_gets_every_item_once_and_in_order(tmp_path: Path, readers: int, writers: int, events_per_run: int, runs: int) -> None:
    """`runs` runs begin before the leader is killed, and as many afterwards."""
    nodes = OneShard(3, tmp_path)
    for server in nodes.servers:
        server._command += server_flags(readers)
    try:
        await asyncio.to_thread(nodes.start)
        await asyncio.to_thread(leads, nodes)
        async with Balancer(nodes) as balancer:
            # Each node gets one client. So some calls die with the leader, and others are forwarded to the next one.
            clients = [await Client.connect(balancer.address) for _ in nodes.servers]
            async with streaming(clients, "feed", readers=readers, writers=writers, items_per_s=5, events_per_run=events_per_run) as traffic:
                await traffic.await_runs(runs)
                (await asyncio.to_thread(leader_of_shard, nodes)).kill()
                await traffic.await_runs(await traffic.runs() + runs)
    finally:
        nodes.kill()
