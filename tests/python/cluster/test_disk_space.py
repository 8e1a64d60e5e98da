"""Disks that clients fill: real small file systems under one node and under three, and logs that are kept for a node that is away."""

import contextlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from plain_client import PlainClient, is_refused, payloads, size_mib
from support import Server, until
from support.disks import small_disk
from support.long_suite import in_turn, long, rotating

from .nodes import Nodes
from .test_full_disk import applied, filled, groups_of


@contextlib.contextmanager
def on_small_disks(scratch: Path, count: int, mib: int, command: Callable[[list[str]], list[str]] = list) -> Iterator[tuple[list[Server], list[Path]]]:
    with contextlib.ExitStack() as stack:
        disks = [stack.enter_context(small_disk(scratch / f"disk-{number}", mib)) for number in range(count)]
        nodes = Nodes(count, scratch)
        if count == 1:
            nodes.servers = [Server(data_dir=nodes.directory("node-1"), log=scratch / "node-1.log")]
        for number, disk in enumerate(disks, 1):
            (disk / "data").mkdir()
            nodes.directory(f"node-{number}").symlink_to(disk / "data")
        for server in nodes.servers:
            server._command = command(server._command)
        stack.callback(nodes.kill)
        nodes.start()
        yield nodes.servers, disks
        assert all(nodes.pids()), "no node has ended"


@contextlib.contextmanager
def one_shard(scratch: Path, *flags: str) -> Iterator[tuple[Nodes, Server, str]]:
    """Three nodes, and a follower that has stopped, with its name."""
    nodes = Nodes(3, scratch)
    for server in nodes.servers:
        server._command += ["--shards", "1", *flags]
    try:
        nodes.start()
        [leader] = until(lambda: [at for at in range(3) if any(it["leads"] for it in groups_of(nodes, f"node-{at + 1}")[1:])], lambda found: len(found) == 1)
        away = 1 if leader == 2 else 2
        nodes.servers[away].stop()
        yield nodes, nodes.servers[away], f"node-{away + 1}"
    finally:
        nodes.kill()


@pytest.mark.parametrize("count", [1, 3])
def test_full_disk_accepts_results_and_holds_tasks_and_schedules(tmp_path: Path, count: int) -> None:
    with on_small_disks(tmp_path, count, 300) as (servers, disks):
        client = PlainClient(servers[0])
        for name in ("handed-out", "waiting"):
            client.schedule_activity(name, payloads(1))
        token = client.poll_activity("handed-out").task_token
        client.create_schedule("ticking", 1)
        with contextlib.ExitStack() as stack:
            for disk in disks:
                stack.enter_context(filled(disk))
            until(lambda: all("the disk is full" in server.log.read_text() for server in servers))
            assert is_refused(client.start)
            client.call("RecordActivityTaskHeartbeat", task_token=token)
            client.call("RespondActivityTaskCompleted", task_token=token, result=payloads(1_000_000))
            assert any(event.HasField("activity_task_completed_event_attributes") for event in client.history("handed-out"))
            update = {"meta": {"update_id": "u"}, "input": {"name": "u"}}
            assert is_refused(lambda: client.call("UpdateWorkflowExecution", workflow_execution={"workflow_id": "waiting"}, request=update))
            started = client.count("ticking")
            assert not client.poll_activity("waiting", timeout_s=5).task_token
            assert client.count("ticking") <= started + 1, "one start may have been under way"
        assert client.poll_activity("waiting").attempt == 1
        until(lambda: client.count("ticking") > started + 4)


@pytest.mark.parametrize(("count", "mib", "size"), [
    *rotating([(1, 400, 200_000), (3, 330, 1_000_000)]),
    *(pytest.param(count, 1_200, size, marks=long) for count in (1, 3) for size in (200_000, 1_000_000))])
def test_disk_that_clients_fill_is_freed_by_a_bulk_delete(tmp_path: Path, count: int, mib: int, size: int) -> None:
    with on_small_disks(tmp_path, count, mib) as (servers, disks):
        client, accepted, last_accepted = PlainClient(servers[0]), 0, time.monotonic()
        # Longer than a full node needs to purge and compact twice.
        while time.monotonic() - last_accepted < 9:
            if is_refused(lambda: client.start(size=size, kind="filler")):
                time.sleep(0.2)
            else:
                accepted, last_accepted = accepted + 1, time.monotonic()
        assert client.count("filler") == accepted > 0
        client.call("StartBatchOperation", job_id="j", reason="full", visibility_query="WorkflowType = 'filler'", deletion_operation={},
                    max_operations_per_second=500)
        until(lambda: client.count("filler") == 0, within_s=180)
        until(lambda: not is_refused(client.start))
        until(lambda: max(map(size_mib, disks)), lambda used: used < 32, within_s=120, ignoring=FileNotFoundError)


def test_log_that_is_kept_for_a_dead_peer_does_not_fill_the_disk(tmp_path: Path) -> None:
    with one_shard(tmp_path, "--disk-budget", "48MiB") as (nodes, away, name):
        client = PlainClient(nodes.servers[0])
        for _ in range(300):
            until(lambda: not is_refused(lambda: client.start("w", 200_000)))
            client.delete("w")
        away.start()
        until(lambda: applied(nodes, name) == applied(nodes, "node-1"))


def test_follower_catches_up_with_reads_in_proportion_to_its_backlog(tmp_path: Path) -> None:
    with one_shard(tmp_path) as (nodes, away, name):
        client, others = PlainClient(nodes.servers[0]), [server for server in nodes.servers if server is not away]
        for _ in range(60):
            client.start(size=1 << 20)
        before = sum(server.read_mib() for server in others)
        away.start()
        until(lambda: applied(nodes, name) == applied(nodes, "node-1"))
        assert sum(server.read_mib() for server in others) - before < 4 * 60


def test_leader_reads_no_large_entry_for_a_follower_that_is_down(tmp_path: Path) -> None:
    with one_shard(tmp_path) as (nodes, away, name):
        client, others = PlainClient(nodes.servers[0]), [server for server in nodes.servers if server is not away]
        for _ in range(30):
            client.start(size=2_000_000)

        def mib_in_three_seconds() -> float:
            before = sum(server.read_mib() for server in others)
            time.sleep(3)
            return sum(server.read_mib() for server in others) - before

        until(mib_in_three_seconds, lambda mib: mib < 2, within_s=20)
        away.start()
        until(lambda: applied(nodes, name) == applied(nodes, "node-1"))


def test_result_that_a_full_disk_has_refused_is_awaited_before_its_timeout(tmp_path: Path) -> None:
    with on_small_disks(tmp_path, 1, 300) as ([server], [disk]):
        client = PlainClient(server)
        client.call("StartActivityExecution", activity_id="a", activity_type={"name": "Any"}, task_queue={"name": "a"}, start_to_close_timeout={"seconds": 12})
        result = {"task_token": client.poll_activity("a").task_token, "result": payloads(100_000)}
        (disk / "filler").write_bytes(bytes(180 << 20))
        time.sleep(12)
        assert is_refused(lambda: client.call("RespondActivityTaskCompleted", **result))
        (disk / "filler").unlink()
        until(lambda: not is_refused(client.start))
        # The worker's pause between two tries.
        time.sleep(1)
        client.call("RespondActivityTaskCompleted", **result)


@pytest.mark.parametrize("leader", [pytest.param("same", marks=long), pytest.param("new", marks=in_turn(2, one_in=4))])
def test_follower_that_is_full_of_deleted_workflows_makes_room_for_its_snapshot(tmp_path: Path, leader: str) -> None:
    with on_small_disks(tmp_path, 3, 400, lambda command: [*command, "--shards", "1", "--disk-budget", "64MiB"]) as (servers, disks):
        client, away = PlainClient(servers[0]), servers[2]
        # Their space must cover the snapshot and the 26 MiB that RocksDB preallocates.
        for number in range(42):
            until(lambda number=number: not is_refused(lambda: client.start(f"w{number}", 1_000_000, request_id=str(number))))
        until(lambda: PlainClient(away).count("Any") == 42)
        away.stop()
        for number in range(22):
            client.delete(f"w{number}")
        # More than the log keeps for a peer.
        for number in range(42, 152):
            client.delete(f"w{number - 20}")
            until(lambda number=number: not is_refused(lambda: client.start(f"w{number}", 1_000_000, request_id=str(number))))
        for number in range(132, 149):
            client.delete(f"w{number}")
        # Even without its log, it has less than the 128 MiB that replication leaves free.
        (disks[2] / "filler").write_bytes(bytes(int(400 - size_mib(disks[2] / "data" / "state") - 124) << 20))
        if leader == "same":
            away.start()
            servers[1].kill()
        else:
            # It has to find out that the follower needs a snapshot.
            servers[1].kill()
            servers[0].kill()
            servers[0].spawn()
            away.start()
        until(lambda: client.history("w151"), ignoring=grpc.RpcError, within_s=90)
        client.delete("w151")
        servers[1].start()
