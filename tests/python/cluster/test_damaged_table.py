"""A bit flips in a table of a node's state. The node repairs itself from the others, with no help but a supervisor's."""

import os
import statistics
import time
from pathlib import Path

import grpc
import pytest
from support import until
from support.long_suite import rotating
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from test_backups import done, mainstay
from test_data_directory import halve
from test_full_disk import check_kept, start

from .nodes import Nodes
from .test_full_disk import groups_of

RESTARTS_MAX = 10
"""Each stop flushes a table, and RocksDB compacts four of them."""


def flip_within(directory: Path, texts: list[bytes], files: str = "state/*.sst") -> None:
    """Damages the largest table at the middle one of the texts that it has, each at its last occurrence. Blocks with random payloads
    are not compressed. A fixed offset would hit other rows in each run."""
    table = max(directory.glob(files), key=lambda table: table.stat().st_size)
    content = bytearray(table.read_bytes())
    content[statistics.median_low(content.rindex(text) for text in texts if text in content)] ^= 0x10
    table.write_bytes(content)


@pytest.mark.parametrize("damaged", rotating(["payload", "applied position", "footer"]))
def test_a_damaged_table_is_replaced_and_its_shard_rebuilt(tmp_path: Path, damaged: str) -> None:
    nodes, accepted = Nodes(3, tmp_path), {}
    victim, directory = nodes.servers[2], nodes.directory("node-3")

    def write(stub: WorkflowServiceStub, count: int) -> None:
        for _ in range(count):
            # Larger payloads are not in tables.
            workflow_id, data = f"w{len(accepted)}", os.urandom(1 << 14)
            start(stub, workflow_id, data)
            accepted[workflow_id] = data[:64]

    try:
        nodes.start()
        with grpc.insecure_channel(nodes.servers[0].address) as channel:
            stub = WorkflowServiceStub(channel)
            write(stub, 100)
            victim.stop()
            if damaged == "footer":
                table = max(directory.glob("state/*.sst"))
                table.write_bytes(table.read_bytes()[:-8] + bytes(8))
            else:
                # In the rows of a shard, only the members of its applied position have addresses.
                flip_within(directory, list(accepted.values()) if damaged == "payload" else [b"127.0.0.1:"])
                assert "--rebuild-shard" in mainstay("data", "check", directory).stdout
            for _ in range(RESTARTS_MAX):
                victim.spawn()
                write(stub, 10)
                time.sleep(2)
                if (directory / "state.damaged").exists():
                    break
                victim.stop()
            assert "the state was damaged and is written anew" in (tmp_path / "node-3.log").read_text()
            victim.await_ready(60)
            until(lambda: (groups := groups_of(nodes, "node-3")) and not any(group["fenced"] for group in groups))
        for name in ("node-1", "node-2"):
            done(nodes.command("drain", name))
        until(lambda: all(group["leads"] for group in groups_of(nodes, "node-3")))
        with grpc.insecure_channel(victim.address) as channel:
            check_kept(WorkflowServiceStub(channel), accepted)
        victim.stop()
        done(mainstay("data", "check", directory))
    finally:
        nodes.kill()


def test_a_damaged_blob_is_never_served_and_its_shard_is_rebuilt_when_it_is_read(tmp_path: Path) -> None:
    nodes, accepted = Nodes(3, tmp_path), {}
    victim, directory = nodes.servers[2], nodes.directory("node-3")

    def leads_all() -> bool:
        groups = groups_of(nodes, "node-3")
        return bool(groups) and all(group["leads"] and not group["fenced"] for group in groups)

    def reads_all() -> bool:
        try:
            with grpc.insecure_channel(victim.address) as channel:
                check_kept(WorkflowServiceStub(channel), accepted)
        except grpc.RpcError:
            return False
        return True

    try:
        nodes.start()
        with grpc.insecure_channel(nodes.servers[0].address) as channel:
            for number in range(20):
                data = os.urandom(1 << 16)
                start(WorkflowServiceStub(channel), f"w{number}", data)
                accepted[f"w{number}"] = data[:64]
        victim.stop()
        flip_within(directory, list(accepted.values()), "state/*.blob")
        assert "--rebuild-shard" in mainstay("data", "check", directory).stdout

        # No compaction reads a blob, so the damage shows only when the node leads.
        victim.start(60)
        for name in ("node-1", "node-2"):
            done(nodes.command("drain", name))
        until(leads_all, within_s=60)
        until(reads_all, within_s=60)
        assert (directory / "state" / "DAMAGED").exists()

        # Now the rebuilt replica answers.
        until(leads_all, within_s=60)
        until(reads_all, within_s=60)
        victim.stop()
        done(mainstay("data", "check", directory))
    finally:
        nodes.kill()


def test_a_salvage_does_not_hide_a_lost_end_of_the_log(tmp_path: Path) -> None:
    nodes = Nodes(3, tmp_path)
    victim, directory = nodes.servers[2], nodes.directory("node-3")
    try:
        nodes.start()
        victim.kill()
        (directory / "state" / "DAMAGED").touch()
        halve(max(directory.glob("log/*.log")))
        victim.spawn()
        assert victim.process.wait(30) == 1
        assert "changes that were acknowledged are lost" in (tmp_path / "node-3.log").read_text()
        assert not (directory / "state.damaged").exists()
    finally:
        nodes.kill()


def test_a_member_that_cannot_start_is_told_to_rejoin_and_does_at_its_address(tmp_path: Path) -> None:
    nodes = Nodes(3, tmp_path)
    victim = nodes.servers[2]
    try:
        nodes.start()
        victim.stop()
        (nodes.directory("node-3") / "state" / "CURRENT").unlink()
        victim.spawn()
        assert victim.process.wait(30) == 1
        said = (tmp_path / "node-3.log").read_text()
        assert "start this one with an empty directory" in said and "backup" not in said.splitlines()[-1]
        nodes.lose_disk(2)
        victim.start(60)
        until(lambda: nodes.command("check"), lambda ended: ended.returncode == 0, within_s=45)
        assert "is that of the node at" not in (tmp_path / "node-3.log").read_text()
    finally:
        nodes.kill()
