"""A directory that is damaged, or was copied by half, is refused in one sentence each time. With the lost file back, all is there."""

import asyncio
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import answers
import pytest
from recording import Recording, first_and_latest, kill, servers, start
from temporalio.client import Client

ENDS_WITHIN_S = 30.0


def cut(file: Path) -> None:
    """The second half was not copied."""
    file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])


def garble(file: Path) -> None:
    """A disk gives back another byte than it was given."""
    content = bytearray(file.read_bytes())
    content[len(content) // 3] ^= 0xFF
    file.write_bytes(content)


DAMAGES = [
    # What is damaged, how, and words of the sentence.
    ("identity", Path.unlink, "choose a new or empty directory"),
    ("identity", cut, "identity is damaged; restore it from a backup"),
    ("log", shutil.rmtree, "is the log lost or an old copy"),
    ("log/CURRENT", Path.unlink, "CURRENT is missing"),
    ("log/MANIFEST-*", Path.unlink, "cannot be opened"),
    ("log/*.sst", Path.unlink, "damaged"),
    ("log/*.log", garble, "is damaged at byte"),
    ("state/CURRENT", Path.unlink, "CURRENT is missing"),
    ("state/MANIFEST-*", cut, "damaged"),
    ("state/*.sst", Path.unlink, "damaged"),
    ("state/*.sst", cut, "damaged"),
    ("state/*.sst", garble, "corrupt"),
]


@pytest.mark.parametrize(("part", "damage", "sentence"), DAMAGES, ids=lambda value: getattr(value, "__name__", None))
@pytest.mark.parametrize("recording", first_and_latest(is_cluster=False), ids=lambda recording: recording.name)
async def test_a_damaged_directory_is_refused_and_kept(
    tmp_path: Path, recording: Recording, part: str, damage: Callable[[Path], None], sentence: str
) -> None:
    recording.unpack(tmp_path)
    lost = next(file for file in sorted((tmp_path / "node-1").glob(part)) if file.is_dir() or file.stat().st_size)
    kept = tmp_path / "kept"
    (shutil.copytree if lost.is_dir() else shutil.copy)(lost, kept)
    damage(lost)
    for _ in range(2):  # who sees it for the first time tries again
        said = await asyncio.to_thread(refusal, tmp_path)
        assert sentence in said
    put_back(kept, lost)
    assert not await lost_histories(recording, tmp_path)


def refusal(data: Path) -> str:
    """The one line that a server says before it ends."""
    command = servers(data, is_cluster=False)[0]._command
    ended = subprocess.run([*command, "--log-level", "never"], capture_output=True, text=True, timeout=ENDS_WITHIN_S)
    lines = ended.stderr.splitlines()
    assert ended.returncode == 1 and len(lines) == 1 and lines[0].startswith("mainstay: "), ended
    return lines[0]


def put_back(kept: Path, lost: Path) -> None:
    if kept.is_dir():
        shutil.rmtree(lost, ignore_errors=True)
    kept.replace(lost)


async def lost_histories(recording: Recording, data: Path) -> list[str]:
    nodes = servers(data, recording.is_cluster)
    try:
        await asyncio.to_thread(start, nodes)
        now = await answers.read(await Client.connect(nodes[0].address))
    finally:
        kill(nodes)
    told = recording.answers()["histories"]
    return [name for name, history in told.items() if answers.losses("histories", history, now["histories"].get(name))]
