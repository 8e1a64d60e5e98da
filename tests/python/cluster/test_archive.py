"""The archive of a cluster goes on when the node that writes it is gone."""

import json
import time
from pathlib import Path

import pytest
from support import Server, until
from temporalio.client import Client

from .nodes import Nodes
from .test_backups import WITHIN_S, backup, mainstay
from .test_members import all_there, done, start


def leader(nodes: Nodes, asked: int = 0) -> int | None:
    """The place of the node that leads the metadata group, and so writes the archive."""
    leads = [place for place, node in enumerate(nodes.status(asked)["nodes"])
             if any(group["group"] == 0 and group["leads"] for group in node["groups"])]
    return leads[0] if leads else None


def status(nodes: Nodes, asked: int = 0) -> dict:
    """What a node says of the archive."""
    return json.loads(backup("status", "-o", "json", "--address", nodes.servers[asked].address))


def archived(nodes: Nodes, asked: int = 0) -> dict:
    """Waits until the archive has what was acknowledged before the call."""
    begun = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
    until(lambda: (status(nodes, asked)["complete_until"] or "") > begun, within_s=WITHIN_S)
    return status(nodes, asked)


async def test_the_next_leader_goes_on_without_a_gap_also_after_a_split(tmp_path: Path) -> None:
    archive, nodes = tmp_path / "archive", Nodes(3, tmp_path)
    archive.mkdir()
    restored = Server(data_dir=tmp_path / "restored", log=tmp_path / "restored.log")
    try:
        nodes.start()
        client = await Client.connect(nodes.servers[0].address)
        for number in range(20):
            await start(client, f"w-{number}")
        backup("start", archive, "--address", nodes.servers[1].address)
        written = until(lambda: leader(nodes) is not None and [leader(nodes)])[0]
        asked = (written + 1) % 3
        until(lambda: status(nodes, asked)["spans"], within_s=WITHIN_S)
        client = await Client.connect(nodes.servers[asked].address)
        for number in range(20, 30):
            await start(client, f"w-{number}")
        # What the new shard has comes from the log alone.
        done(nodes.command("split-shard", "1", asked=asked))
        for number in range(30, 40):
            await start(client, f"w-{number}")
        nodes.servers[written].kill()
        for number in range(40, 60):
            await start(client, f"w-{number}")
        now = archived(nodes, asked)
        assert len(now["spans"]) == 1 and not now["problem"], now
        nodes.kill()

        assert "full copies: 1" in backup("verify", archive)
        backup("restore", archive, "--data-dir", tmp_path / "restored")
        restored.start()
        client = await Client.connect(restored.address)
        await all_there(client, 60)
        done(mainstay("cluster", "release", "--address", restored.address))
        for number in range(60, 80):
            await start(client, f"w-{number}")
    finally:
        nodes.kill()
        restored.kill()


async def test_a_node_without_the_key_is_named_and_leaves_the_archive_to_another(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive, nodes = tmp_path / "archive", Nodes(3, tmp_path)
    archive.mkdir()
    keys = [tmp_path / f"machine-{place}" / "key" for place in range(3)]

    def spawn(place: int) -> None:
        """In a directory of its own, so that one path names another file for each node, as on three machines."""
        with monkeypatch.context() as there:
            there.chdir(keys[place].parent)
            nodes.servers[place].spawn()
    try:
        for place, key in enumerate(keys):
            key.parent.mkdir()
            key.write_text("k" * 32)
            spawn(place)
        for server in nodes.servers:
            server.await_ready(WITHIN_S)
        backup("start", archive, "--key-file", "/proc/self/cwd/key", "--address", nodes.servers[0].address)
        archived(nodes)
        # The one with the least id leads if it can. Ids do not follow names.
        known = nodes.status()["nodes"]
        first = min(range(3), key=lambda place: known[place]["id"])
        until(lambda: leader(nodes), lambda seen: seen == first, within_s=WITHIN_S)
        name = known[first]["name"]
        place = int(name.removeprefix("node-")) - 1
        nodes.servers[place].kill()
        keys[place].unlink()
        spawn(place)
        nodes.servers[place].await_ready(WITHIN_S)
        until(lambda: nodes.command("check").stdout, lambda seen: f"node {name} cannot write the archive: /proc/self/cwd/key" in seen,
              within_s=WITHIN_S)
        client = await Client.connect(nodes.servers[0].address)
        for number in range(2):
            await start(client, f"w-{number}")
            assert len(archived(nodes)["spans"]) == 1
        assert leader(nodes) != first
        keys[place].write_text("k" * 32)
        until(lambda: leader(nodes), lambda seen: seen == first, within_s=WITHIN_S)
        assert "cannot write" not in nodes.command("check").stdout
    finally:
        nodes.kill()
