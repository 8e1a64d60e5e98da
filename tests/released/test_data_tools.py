"""`mainstay data` reads the directories that earlier servers left, finds nothing wrong in them, and changes nothing."""

import asyncio
import json
import subprocess
from pathlib import Path

import answers
import pytest
from recording import Recording, first_and_latest, kill, recordings, servers, start
from support import binary, eventually
from temporalio.client import Client

ENDS_WITHIN_S = 120.0


def tool(*words: str | Path) -> subprocess.CompletedProcess:
    return subprocess.run([binary(), "data", *map(str, words)], capture_output=True, text=True, timeout=ENDS_WITHIN_S)


def content(folder: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in sorted(folder.rglob("*")) if file.is_file()}


@pytest.mark.parametrize("recording", recordings(), ids=lambda recording: recording.name)
def test_a_recorded_directory_is_sound(tmp_path: Path, recording: Recording) -> None:
    recording.unpack(tmp_path)
    for data in sorted(tmp_path.glob("node-*/")):
        before = content(data)
        checked = tool("check", data)
        assert checked.returncode == 0, checked.stdout + checked.stderr
        shown = json.loads(tool("show", data, "-o", "json").stdout)
        assert shown["largest"] and shown["namespaces"]
        assert content(data) == before


@pytest.mark.parametrize("recording", [one for one in recordings() if not one.is_cluster], ids=lambda recording: recording.name)
def test_lists_that_are_made_again_are_the_same(tmp_path: Path, recording: Recording) -> None:
    recording.unpack(tmp_path)
    data = tmp_path / "node-1"
    shown = tool("show", data, "-o", "json").stdout
    repaired = tool("repair", data, "--rebuild-lists", "--yes")
    assert repaired.returncode == 0, repaired
    checked = tool("check", data)
    assert checked.returncode == 0, checked.stdout
    before, now = json.loads(shown), json.loads(tool("show", data, "-o", "json").stdout)
    assert now["namespaces"] == before["namespaces"] and now["largest"] == before["largest"]


@pytest.mark.parametrize("recording", first_and_latest(is_cluster=True), ids=lambda recording: recording.name)
async def test_a_node_of_a_cluster_gets_a_shard_from_the_others(tmp_path: Path, recording: Recording) -> None:
    recording.unpack(tmp_path)
    data = tmp_path / "node-2"
    for repair in ["--accept-loss", "--rebuild-lists"]:
        refused = tool("repair", data, repair, "--yes")
        assert refused.returncode == 1 and "mainstay cluster replace" in refused.stderr, refused
    repaired = tool("repair", data, "--rebuild-shard", "1", "--yes")
    assert repaired.returncode == 0, repaired
    assert "an operator has asked for it" in tool("show", data).stdout
    nodes = servers(tmp_path, is_cluster=True)
    try:
        await asyncio.to_thread(start, nodes)
        await eventually(lambda: is_rebuilt(nodes[1].address), within_s=ENDS_WITHIN_S)
        now = await answers.read(await Client.connect(nodes[1].address))
    finally:
        kill(nodes)
    told = recording.answers()["histories"]
    assert not [name for name, history in told.items() if answers.losses("histories", history, now["histories"].get(name))]
    assert "operator" not in tool("show", data).stdout


def is_rebuilt(address: str) -> bool:
    checked = subprocess.run([binary(), "cluster", "check", "--address", address], capture_output=True, text=True, timeout=ENDS_WITHIN_S)
    return "operator" not in checked.stdout + checked.stderr and checked.returncode == 0


@pytest.mark.parametrize("recording", first_and_latest(is_cluster=True), ids=lambda recording: recording.name)
def test_a_node_of_a_cluster_that_has_forgotten_something_stays_out(tmp_path: Path, recording: Recording) -> None:
    recording.unpack(tmp_path)
    nodes = servers(tmp_path, is_cluster=True)
    start(nodes)  # from here on the end of the log is known
    kill(nodes)
    max((tmp_path / "node-2" / "log").glob("*.log")).unlink()
    nodes[1].spawn()
    try:
        assert nodes[1].process.wait(ENDS_WITHIN_S) == 1
    finally:
        kill(nodes)
    checked = tool("check", tmp_path / "node-2")
    assert checked.returncode == 2 and "changes that were acknowledged are lost" in checked.stdout, checked
    assert "mainstay cluster replace" in checked.stdout and "--accept-loss" not in checked.stdout
