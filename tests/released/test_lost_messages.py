"""A directory in which a split of release 0.2.0 has lost messages: `data check` names each loss, and after the repair all workflows end."""

import json
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from cluster.nodes import Nodes
from fan_out import NAMESPACE, FanOut, signals
from recording import servers
from support import Server, binary, until
from temporalio.api.enums.v1 import EventType

FOLDER = Path(__file__).parent / "lost-messages"
LOSSES = json.loads((FOLDER / "losses.json").read_text())
LOSS_COUNT = sum(len(LOSSES[kind]) for kind in ("lost_starts", "lost_releases", "lost_signals"))
TIMEOUT_S = 120.0


def mainstay(*words: str | Path) -> subprocess.CompletedProcess:
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=TIMEOUT_S)


def succeed(*words: str | Path) -> str:
    done = mainstay(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def data(tmp_path: Path) -> Path:
    with tarfile.open(FOLDER / "data.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    return tmp_path / "node-1"


@pytest.fixture
def lost(data: Path) -> Path:
    file = data.parent / "lost.jsonl"
    checked = mainstay("data", "check", data, "--lost-messages", file)
    assert checked.returncode == 2, checked
    assert f"mainstay workflow repair {file}\n" in checked.stdout
    return file


@contextmanager
def running(data: Path) -> Iterator[Server]:
    [server] = servers(data.parent, False)
    server.start()
    try:
        yield server
    finally:
        server.stop()


def repair(server: Server, lost: Path, *flags: str) -> str:
    return succeed("workflow", "repair", lost, "--yes", "--address", server.address, *flags)


def await_success(server: Server, *words: str) -> None:
    """For what a cluster refuses until all its nodes have joined."""
    until(lambda: mainstay(*words, "--address", server.address), lambda done: done.returncode == 0)


def assert_nothing_is_lost_or_doubled(client: FanOut) -> None:
    until(client.open_workflows, lambda still_open: not still_open)

    for receiver in {receiver for receiver, _ in LOSSES["sent_signals"]}:
        sent = [item for to, item in LOSSES["sent_signals"] if to == receiver]
        assert sorted(signals(client.history(receiver), "item")) == sorted(sent)

    for child in LOSSES["lost_starts"] + LOSSES["lost_releases"]:
        events = client.history(child.split("-child-")[0])
        started = [event.child_workflow_execution_started_event_attributes.workflow_execution.workflow_id for event in events]
        assert started.count(child) == 1
        assert client.history(child)[-1].event_type == EventType.EVENT_TYPE_WORKFLOW_EXECUTION_COMPLETED


def test_the_check_names_each_loss_and_nothing_else(data: Path) -> None:
    checked = mainstay("data", "check", data, "-o", "json")
    assert checked.returncode == 2, checked
    found = json.loads(checked.stdout)
    texts = [finding["text"] for finding in found["damage"]]

    assert len(texts) == LOSS_COUNT and not found["remarks"], found
    assert all(text.startswith(f"namespace {NAMESPACE}: ") for text in texts)
    assert all("--lost-messages" in finding["next"] for finding in found["damage"])
    for child in LOSSES["lost_starts"]:
        assert any(f'waits for the start of its child "{child}"' in text for text in texts)
    for child in LOSSES["lost_releases"]:
        assert any(f'workflow "{child}"' in text and "never got its first workflow task" in text for text in texts)
    for receiver, item in LOSSES["lost_signals"]:
        sender = item.split("/")[0]
        assert any(f'workflow "{receiver}" did not get the signal "item" of workflow "{sender}"' in text for text in texts)


def test_after_the_repair_all_workflows_end(data: Path, lost: Path) -> None:
    with running(data) as server, grpc.insecure_channel(server.address) as channel:
        client = FanOut(channel)
        too_early = mainstay("workflow", "repair", lost, "--yes", "--address", server.address)
        assert too_early.returncode == 1 and "needs feature level 5" in too_early.stderr, too_early
        await_success(server, "cluster", "upgrade", "--finalize")

        assert "nothing was changed" in repair(server, lost, "--dry-run")
        unconfirmed = mainstay("workflow", "repair", lost, "--address", server.address)
        assert unconfirmed.returncode == 1 and "add --yes" in unconfirmed.stderr, unconfirmed
        assert not client.work_once()
        assert client.open_workflows() == LOSSES["open"]

        with client.worker():
            assert repair(server, lost).count("skipped without --resend-signals") == len(LOSSES["lost_signals"])
            receivers = sorted({receiver for receiver, _ in LOSSES["lost_signals"]})
            until(client.open_workflows, lambda still_open: still_open == receivers)

            for _ in range(2):
                assert f"{LOSS_COUNT} repaired" in repair(server, lost, "--resend-signals")
            assert_nothing_is_lost_or_doubled(client)

    assert "nothing is wrong" in succeed("data", "check", data)


def test_a_cluster_is_repaired_on_all_replicas(tmp_path: Path, data: Path) -> None:
    backup, restored, lost = tmp_path / "backup", tmp_path / "restored", tmp_path / "lost.jsonl"
    with running(data) as server:
        succeed("backup", "create", backup, "--address", server.address)

    # The findings come from a restored copy, as for a cluster none of whose nodes is stopped.
    succeed("backup", "restore", backup, "--data-dir", restored)
    assert mainstay("data", "check", restored, "--lost-messages", lost).returncode == 2
    assert len(lost.read_text().splitlines()) == LOSS_COUNT

    folder = tmp_path / "cluster"
    folder.mkdir()
    nodes = Nodes(3, folder)
    succeed("backup", "restore", backup, "--data-dir", nodes.directory("node-1"), "--node-name", "node-1")
    try:
        nodes.start()
        first = nodes.servers[0]
        await_success(first, "cluster", "release")
        await_success(first, "cluster", "check")
        await_success(first, "cluster", "upgrade", "--finalize")
        with grpc.insecure_channel(first.address) as channel, (client := FanOut(channel)).worker():
            repair(first, lost, "--resend-signals")
            assert_nothing_is_lost_or_doubled(client)
        for node in nodes.servers:
            node.stop()
    finally:
        nodes.kill()

    for node in sorted(folder.glob("node-*/")):
        checked = succeed("data", "check", node)
        assert "runs   0 open" in checked and "nothing is wrong" in checked


def test_a_file_that_cannot_be_used_is_refused(tmp_path: Path, data: Path, lost: Path) -> None:
    unwritable = mainstay("data", "check", data, "--lost-messages", tmp_path / "absent" / "lost.jsonl")
    assert unwritable.returncode == 1 and "cannot write" in unwritable.stderr, unwritable

    lost.write_text(lost.read_text() + "{}\n")
    for file, text in [(lost, f"line {LOSS_COUNT + 1} of"), (tmp_path / "absent.jsonl", "cannot read")]:
        refused = mainstay("workflow", "repair", file, "--dry-run")
        assert refused.returncode == 1 and text in refused.stderr, refused
