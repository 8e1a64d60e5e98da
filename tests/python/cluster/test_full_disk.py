"""A cluster bears one full disk as it bears a dead node, and refuses new work when a majority of its disks is full."""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import grpc
import pytest
from support import until
from support.disks import small_disk
from support.long_suite import in_turn, long
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import CountWorkflowExecutionsRequest, DeleteWorkflowExecutionRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from test_full_disk import EXHAUSTED, INPUT_BYTES, await_space, check_kept, start

from .nodes import Nodes

DISK_MIB = 1536
LEFT_MIB = 180
"""Less than a server keeps free, and more than the half of it that a follower may use."""
WRITTEN_MIB = 120
"""Each is stored twice, which is more than is left."""


@contextmanager
def filled(disk: Path, left_mib: int = LEFT_MIB) -> Iterator[None]:
    with (disk / "filler").open("ab", buffering=0) as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - (max(left_mib, 1) << 20))
        with suppress(OSError):
            while not left_mib:
                filler.write(bytes(4096))
    yield
    (disk / "filler").unlink()


def groups_of(nodes: Nodes, name: str) -> list[dict]:
    return next(node for node in nodes.status()["nodes"] if node["name"] == name)["groups"]


def leads(nodes: Nodes, name: str) -> bool:
    return any(group["leads"] for group in groups_of(nodes, name))


def applied(nodes: Nodes, name: str) -> list[int]:
    return [group["applied"] for group in groups_of(nodes, name)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[tuple[Nodes, list[WorkflowServiceStub]]]:
    """The second and third nodes have disks of their own."""
    nodes = Nodes(3, tmp_path)
    with ExitStack() as stack:
        for name in ("node-2", "node-3"):
            disk = stack.enter_context(small_disk(tmp_path / f"disk-of-{name}", DISK_MIB))
            (disk / "data").mkdir()
            nodes.directory(name).symlink_to(disk / "data")
        stack.callback(nodes.kill)
        nodes.start()
        channels = [stack.enter_context(grpc.insecure_channel(server.address)) for server in nodes.servers]
        until(lambda: leads(nodes, "node-3"))
        yield nodes, [WorkflowServiceStub(channel) for channel in channels]


@in_turn(1, one_in=4)
def test_the_others_go_on_beside_a_full_disk(cluster: tuple[Nodes, list[WorkflowServiceStub]], tmp_path: Path) -> None:
    nodes, stubs = cluster
    accepted = {}
    with filled(tmp_path / "disk-of-node-3"):
        until(lambda: not leads(nodes, "node-3"))
        until(lambda: len(groups_of(nodes, "node-1")) == sum(group["leads"] for name in ("node-1", "node-2") for group in groups_of(nodes, name)))
        for number in range(WRITTEN_MIB):
            data = os.urandom(INPUT_BYTES)
            start(stubs[number % 3], f"large-{number}", data)
            accepted[f"large-{number}"] = data[:64]
        assert all(nodes.pids()), "the full node lives"
        assert applied(nodes, "node-3") != applied(nodes, "node-1"), "it has stopped taking entries"
        counted = stubs[2].CountWorkflowExecutions(CountWorkflowExecutionsRequest(namespace="default"), timeout=5)
        assert counted.count == WRITTEN_MIB, "and answers with what the others know"
        assert "disk is full" in nodes.command("check").stdout
    until(lambda: applied(nodes, "node-3") == applied(nodes, "node-1") and leads(nodes, "node-3"), within_s=90)
    nodes.servers[0].kill()
    check_kept(stubs[2], accepted)
    assert (tmp_path / "node-3.log").read_text().count("\n") < 200, "a full disk must not flood the log"


def test_two_full_disks_of_three_refuse_new_work_and_take_deletions(cluster: tuple[Nodes, list[WorkflowServiceStub]], tmp_path: Path) -> None:
    nodes, stubs = cluster
    start(stubs[0], "old", b"small")
    with filled(tmp_path / "disk-of-node-2"), filled(tmp_path / "disk-of-node-3"):
        until(lambda: not leads(nodes, "node-2") and not leads(nodes, "node-3"))
        for stub in stubs:
            with pytest.raises(grpc.RpcError) as refused:
                start(stub, "new", b"small")
            assert refused.value.code() == EXHAUSTED and "disk is full" in refused.value.details()
        deletion = DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=WorkflowExecution(workflow_id="old"))
        stubs[0].DeleteWorkflowExecution(deletion, timeout=10)
    await_space(stubs[0])


@long
def test_a_node_outlives_a_disk_that_is_filled_to_the_last_byte(cluster: tuple[Nodes, list[WorkflowServiceStub]], tmp_path: Path) -> None:
    nodes, stubs = cluster
    accepted = {f"before-{number}": os.urandom(64) for number in range(20)}
    for workflow_id, data in accepted.items():
        start(stubs[2], workflow_id, data)
    with filled(tmp_path / "disk-of-node-3", left_mib=0):
        until(lambda: "disk is full" in nodes.command("check").stdout and not leads(nodes, "node-3"))
        # Longer than the pause between two flushes of a full node.
        for number in range(20):
            accepted[f"during-{number}"] = os.urandom(64)
            start(stubs[number % 3], f"during-{number}", accepted[f"during-{number}"])
            time.sleep(0.25)
        assert all(nodes.pids()), "the full node lives"
    until(lambda: applied(nodes, "node-3") == applied(nodes, "node-1") and leads(nodes, "node-3"), within_s=90)
    check_kept(stubs[2], accepted)
