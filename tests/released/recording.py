"""A recording: the data directories of a released server that was killed, and what clients had read from it.

    recordings/RELEASE/one-node/data.tar.xz        the directory of each node, as `node-1`
    recordings/RELEASE/one-node/answers.json.xz    what `answers.read` gave before the end
"""

import json
import lzma
import re
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path

import level_3
from answers import Answers
from cluster.nodes import Nodes
from support import Server, binary

ALL = Path(__file__).parent / "recordings"
FEATURES = Path(__file__).parents[2] / "crates/base/src/features.rs"
RELEASES = {1: (0, 1, 0), 2: (0, 1, 1), 3: (0, 1, 2), 4: (0, 2, 0), 5: (0, 3, 0)}
"""The first release of each recorded feature level."""


@dataclass(frozen=True)
class Recording:
    path: Path

    @property
    def name(self) -> str:
        return f"{self.path.parent.name}-{self.path.name}"

    @property
    def level(self) -> int:
        folder = self.path.parent.name
        return 1 if folder == "b00438e" else int(folder.removeprefix("level-"))

    @property
    def is_cluster(self) -> bool:
        return self.path.name != "one-node"

    def servers(self, data: Path, *flags: str, program: str = "") -> list[Server]:
        """Its nodes, with the settings that they had."""
        found = servers(data, self.is_cluster, *flags, program=program)
        for node in found:
            node._command += level_3.FLAGS if self.level >= 3 else []
        return found

    def answers(self) -> Answers:
        with lzma.open(self.path / "answers.json.xz", "rt", encoding="utf-8") as file:
            return json.load(file)

    def unpack(self, to: Path) -> None:
        with tarfile.open(self.path / "data.tar.xz") as archive:
            archive.extractall(to, filter="data")

    def write(self, data: Path, answers: Answers) -> None:
        """Keeps the directories below `data`, but for RocksDB's own notes, which nothing reads."""
        self.path.mkdir(parents=True, exist_ok=True)
        with tarfile.open(self.path / "data.tar.xz", "w:xz", preset=9) as archive:
            for node in sorted(data.glob("node-*/")):
                archive.add(node, arcname=node.name, filter=without_notes)
        with lzma.open(self.path / "answers.json.xz", "wt", preset=9, encoding="utf-8") as file:
            json.dump(answers, file, sort_keys=True, separators=(",", ":"))


def recordings() -> list[Recording]:
    return [Recording(file.parent) for file in sorted(ALL.glob("*/*/data.tar.xz"))]


def first_and_latest(is_cluster: bool) -> list[Recording]:
    found = sorted((one for one in recordings() if one.is_cluster == is_cluster), key=lambda one: one.level)
    return [found[0], found[-1]]


def version_of(program: str) -> str:
    return re.search(r"\d+\.\d+\.\d+", subprocess.check_output([program, "--version"], text=True))[0]


def level_of(version: str) -> int:
    """The highest feature level that a released server knows."""
    return max(level for level, first in RELEASES.items() if first <= tuple(map(int, version.split("."))))


def first_release_with(level: int) -> str:
    """Today's server also names the release of a level that has none yet. Its own version may still be that of the latest release."""
    return re.search(rf'\({level}, "([0-9.]+)"\)', FEATURES.read_text())[1]


def without_notes(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """The owner is nobody in particular."""
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return None if Path(member.name).name.startswith("LOG") else member


def servers(data: Path, is_cluster: bool, *flags: str, program: str = "") -> list[Server]:
    """The nodes whose directories are below `data`, not started yet. They may come back at other ports, and with another program."""
    if is_cluster:
        found = Nodes(3, data).servers
    else:
        found = [Server(log=data / "node-1.log")]
        found[0]._command = [binary(), "server", "start", "--data-dir", str(data / "node-1"), "--listen", found[0].address]
    found[0]._command += flags
    for node in found:
        node._command[0] = program or binary()
    return found


def start(nodes: list[Server]) -> None:
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.await_ready(60.0)


def kill(nodes: list[Server]) -> None:
    for node in nodes:
        node.kill()

