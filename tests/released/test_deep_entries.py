"""Releases up to 0.1.1 logged failures that were too deep to be read back. What they left opens whole, with no manual step.

Later releases shorten such a failure before they log it. With one of those, this shows only that the result is the same.
"""

import asyncio
import contextlib
import json
import os
from pathlib import Path

import grpc
import pytest
import raw_calls
from recording import kill, level_of, servers, start, version_of
from support import Server, until
from temporalio.client import Client, WorkflowExecutionStatus
from test_archive import archived_now
from test_backups import done, mainstay

OLD = os.environ.get("MAINSTAY_RELEASED_BIN", "")
# The first one is logged and cannot be read. The second one can be read from the log, but not by every client.
UNREADABLE, BARELY_READABLE = 97, 93

pytestmark = pytest.mark.skipif(not OLD, reason="MAINSTAY_RELEASED_BIN names no released server; `cargo xtask released` builds it")


def quarantined(address: str) -> int:
    status = json.loads(done(mainstay("cluster", "status", "-o", "json", "--address", address)))
    return sum(bool(group["fenced"]) for node in status["nodes"] for group in node["groups"])


def is_stopped(nodes: list[Server]) -> bool:
    """A single node exits, which may happen while it is asked. A cluster quarantines all three replicas."""
    if len(nodes) == 1:
        return nodes[0].process.poll() is not None
    return any(node.process.poll() is not None for node in nodes) or quarantined(nodes[0].address) == 3


def fail_unreadably(nodes: list[Server], token: bytes) -> bool:
    """Only the leader logs the command, since it refuses to read it from another node. An election may make a round miss the leader."""
    for node in nodes:
        with grpc.insecure_channel(node.address, raw_calls.OPTIONS) as direct, contextlib.suppress(grpc.RpcError):
            raw_calls.fail_workflow(direct, token, UNREADABLE, timeout_s=2)
    return is_stopped(nodes)


async def check(address: str) -> None:
    client = await Client.connect(address)
    for name, depth in [("deep", BARELY_READABLE), ("deeper", UNREADABLE)]:
        handle = client.get_workflow_handle(name)
        assert (await handle.describe()).status == WorkflowExecutionStatus.FAILED
        failure = (await handle.fetch_history()).events[-1].workflow_execution_failed_event_attributes.failure
        assert raw_calls.messages(failure) == raw_calls.shortened(depth)


@pytest.mark.parametrize("is_cluster", [False, True], ids=["one-node", "three-nodes"])
async def test_what_a_deep_failure_had_stopped_goes_on(tmp_path: Path, is_cluster: bool) -> None:
    archive, nodes = tmp_path / "archive", servers(tmp_path, is_cluster, program=OLD)
    archive.mkdir()
    try:
        await asyncio.to_thread(start, nodes)
        archives = mainstay("backup", "start", archive, "--address", nodes[0].address).returncode == 0
        assert archives or level_of(version_of(OLD)) == 1, "only the first release has no archives"
        if archives:
            await asyncio.to_thread(archived_now, nodes[0].address)
        with grpc.insecure_channel(nodes[0].address, raw_calls.OPTIONS) as channel:
            raw_calls.fail_workflow(channel, raw_calls.take_task(channel, "deep"), BARELY_READABLE)
            token = raw_calls.take_task(channel, "deeper")
            if level_of(version_of(OLD)) < 3:
                until(lambda: fail_unreadably(nodes, token))
            else:
                raw_calls.fail_workflow(channel, token, UNREADABLE)
                assert not is_stopped(nodes)
        kill(nodes)

        nodes = servers(tmp_path, is_cluster)
        await asyncio.to_thread(start, nodes)
        await check(nodes[0].address)
        assert quarantined(nodes[0].address) == 0
        if archives:
            await asyncio.to_thread(archived_now, nodes[0].address)
        kill(nodes)
        assert "nothing is wrong" in done(mainstay("data", "check", tmp_path / "node-1"))
        if archives:
            done(mainstay("backup", "restore", archive, "--data-dir", tmp_path / "restored"))
            with Server(data_dir=tmp_path / "restored", log=tmp_path / "restored.log") as restored:
                await check(restored.address)
    finally:
        kill(nodes)
