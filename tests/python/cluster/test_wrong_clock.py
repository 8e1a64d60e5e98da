"""A node starts again with its clock two days ahead. No history is deleted, and in a cluster no workflow times out."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from support import Server, eventually
from support.clocks import shifted_clock
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError
from test_archive import archived_now
from test_backups import done, mainstay

from .nodes import Nodes

WORKFLOWS = 40


@pytest.fixture(scope="module")
def shifted(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment of a process whose clock is ahead."""
    return shifted_clock(tmp_path_factory.mktemp("clock"), 2 * 86_400)


def spawn_with(server: Server, environment: dict[str, str]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in environment.items():
            patch.setenv(name, value)
        server.spawn()
    server.await_ready(60)


def shards_led(nodes: Nodes, name: str) -> int:
    return sum(group["leads"] for node in nodes.status(1)["nodes"] if node["name"] == name for group in node["groups"] if group["group"])


async def test_one_clock_that_is_ahead_is_outvoted(tmp_path: Path, shifted: dict[str, str]) -> None:
    nodes = Nodes(3, tmp_path)
    try:
        await asyncio.to_thread(nodes.start)
        client = await Client.connect(nodes.servers[1].address)
        handles = [await client.start_workflow("Any", id=f"w{n}", task_queue="nobody", run_timeout=timedelta(minutes=40)) for n in range(WORKFLOWS)]
        for handle in handles[::2]:
            await handle.terminate()
        nodes.servers[0].kill()
        await asyncio.to_thread(spawn_with, nodes.servers[0], shifted)
        await eventually(lambda: shards_led(nodes, "node-1"), lambda led: led >= 3, what="node-1 leads three shards", within_s=120)
        await asyncio.sleep(1)

        for handle in handles[::2]:
            assert (await handle.describe()).status == WorkflowExecutionStatus.TERMINATED
        for handle in handles[1::2]:
            await handle.terminate()
            assert abs((await handle.describe()).close_time - datetime.now(UTC)) < timedelta(minutes=1)
        checked = nodes.command("check", asked=1)
        assert "the clock of node node-1 is" in checked.stdout + checked.stderr
    finally:
        nodes.kill()


async def test_a_log_that_is_ahead_is_reported_and_a_restore_is_the_way_back(tmp_path: Path, shifted: dict[str, str]) -> None:
    server, restored = (Server(data_dir=tmp_path / name, log=tmp_path / f"{name}.log") for name in ("data", "restored"))
    archive = tmp_path / "archive"
    archive.mkdir()
    try:
        server.start()
        done(mainstay("backup", "start", archive, "--address", server.address))
        await (await Client.connect(server.address)).start_workflow("Any", id="w", task_queue="nobody", run_timeout=timedelta(minutes=40))
        before = await asyncio.to_thread(archived_now, server.address)
        server.stop()
        await asyncio.to_thread(spawn_with, server, shifted)
        with pytest.raises(WorkflowFailureError):
            await (await Client.connect(server.address)).get_workflow_handle("w").result()
        await asyncio.to_thread(archived_now, server.address)
        server.stop()
        server.start()
        checked = mainstay("cluster", "check", "--address", server.address)
        assert "minutes ahead of the clock" in checked.stdout + checked.stderr
        server.stop()

        done(mainstay("backup", "restore", archive, "--at", before, "--data-dir", tmp_path / "restored"))
        restored.start()
        done(mainstay("cluster", "release", "--address", restored.address))
        handle = (await Client.connect(restored.address)).get_workflow_handle("w")
        assert (await handle.describe()).status == WorkflowExecutionStatus.RUNNING
        await handle.terminate()
        assert abs((await handle.describe()).close_time - datetime.now(UTC)) < timedelta(minutes=1)
        assert "ahead of the clock" not in mainstay("cluster", "check", "--address", restored.address).stdout
    finally:
        server.kill()
        restored.kill()


async def test_a_single_node_deletes_nothing_after_a_jump(tmp_path: Path, shifted: dict[str, str]) -> None:
    server = Server(data_dir=tmp_path / "data", log=tmp_path / "log")
    try:
        server.start()
        client = await Client.connect(server.address)
        for n in range(WORKFLOWS):
            await (await client.start_workflow("Any", id=f"closed{n}", task_queue="nobody")).terminate()
            # These are due after the deletions, so their shard's timer task has passed those when they time out.
            await client.start_workflow("Any", id=f"open{n}", task_queue="nobody", run_timeout=timedelta(hours=30))
        # The second start finds the wrong time in its log; the third has the right clock again.
        for environment, says in [(shifted, "retention is paused"), (shifted, "retention is paused"), ({}, "minutes ahead of the clock")]:
            server.stop()
            await asyncio.to_thread(spawn_with, server, environment)
            client = await Client.connect(server.address)
            for n in range(WORKFLOWS):
                with pytest.raises(WorkflowFailureError):
                    await client.get_workflow_handle(f"open{n}").result()
            for n in range(WORKFLOWS):
                assert (await client.get_workflow_handle(f"closed{n}").describe()).status == WorkflowExecutionStatus.TERMINATED
            checked = mainstay("cluster", "check", "--address", server.address)
            assert says in checked.stdout + checked.stderr
        assert "the node was off, or the clock is wrong" in (tmp_path / "log").read_text()
    finally:
        server.kill()
