"""Backups of clusters become clusters of any size."""

import os
import re
import signal
import subprocess
from pathlib import Path

from support import Server, binary, dev_cluster_port, until
from temporalio.client import Client
from temporalio.service import TLSConfig

from .nodes import Nodes
from .test_members import all_there, done, start

WITHIN_S = 120.0
"""For what takes seconds on a machine that does nothing else."""


def mainstay(*words: object, known: dict[str, str] | None = None) -> subprocess.CompletedProcess:
    """`known`: variables that tell where the server is, and who calls."""
    return subprocess.run([binary(), *map(str, words)], env=os.environ | (known or {}), capture_output=True, text=True, timeout=WITHIN_S)


def backup(*words: object) -> str:
    return done(mainstay("backup", *words))


def begin(*words: object) -> subprocess.Popen:
    return subprocess.Popen([binary(), *map(str, words)], stdout=subprocess.PIPE, text=True)


def secured(cluster: subprocess.Popen) -> tuple[dict[str, str], TLSConfig]:
    """How clients find a cluster that was just begun."""
    told = ""
    while "Ctrl-C" not in told:
        line = cluster.stdout.readline()
        assert line, told
        told += line
    known = dict(re.findall(r"(TEMPORAL_\w+)=(\S+)", told))
    return known, TLSConfig(server_root_ca_cert=Path(known["TEMPORAL_TLS_SERVER_CA_CERT_PATH"]).read_bytes())


def is_whole(nodes: Nodes) -> dict | None:
    """The status, once all nodes have replicas of all shards."""
    try:
        status = nodes.status()
    except RuntimeError:
        return None
    voters = [len(group["voters"]) for node in status["nodes"] for group in node["groups"]]
    return status if voters and set(voters) == {len(nodes.servers)} else None


async def release(nodes: Nodes) -> None:
    """Asks another node than that which was restored."""
    until(lambda: is_whole(nodes), within_s=WITHIN_S)
    assert "works now" in done(nodes.command("release", asked=1))
    await start(await Client.connect(nodes.servers[-1].address), "another")


async def test_three_nodes_are_backed_up_under_load_and_restored_into_three_others(tmp_path: Path) -> None:
    old, copy = Nodes(3, tmp_path / "old"), tmp_path / "copy"
    (tmp_path / "old").mkdir()
    (tmp_path / "new").mkdir()
    new = Nodes(3, tmp_path / "new")
    try:
        old.start()
        client = await Client.connect(old.servers[0].address)
        for number in range(60):
            await start(client, f"w-{number}")
        making = begin("backup", "create", copy, "--address", old.servers[2].address)
        while making.poll() is None:
            number += 1
            await start(client, f"w-{number}")
        assert making.returncode == 0, "stderr says why"
        cluster_id = old.status()["cluster_id"]
        old.kill()

        backup("restore", copy, "--data-dir", new.directory("node-1"), "--node-name", "node-1")
        for server in new.servers:
            server.spawn()
        for server in new.servers:
            server.await_ready(WITHIN_S)
        await all_there(await Client.connect(new.servers[2].address), 60)
        await release(new)
        status = new.status()
        assert status["cluster_id"] != cluster_id and len(status["nodes"]) == 3
    finally:
        old.kill()
        new.kill()


async def test_no_node_has_replicas_of_all_shards(tmp_path: Path) -> None:
    four, one = Nodes(4, tmp_path), Server(data_dir=tmp_path / "one", log=tmp_path / "one.log")
    try:
        four.start()
        until(lambda: all(len(node["groups"]) < len(four.status()["shards"]) for node in four.status()["nodes"]), within_s=WITHIN_S)
        client = await Client.connect(four.servers[0].address)
        for number in range(60):
            await start(client, f"w-{number}")
        backup("create", tmp_path / "copy", "--address", four.servers[3].address)
        four.kill()

        backup("restore", tmp_path / "copy", "--data-dir", tmp_path / "one")
        one.start()
        await all_there(await Client.connect(one.address), 60)
        done(mainstay("cluster", "release", "--address", one.address))
    finally:
        four.kill()
        one.kill()


async def test_one_node_becomes_three_and_three_become_one(tmp_path: Path) -> None:
    first, last = (Server(data_dir=tmp_path / name, log=tmp_path / f"{name}.log") for name in ("first", "last"))
    three = Nodes(3, tmp_path)
    try:
        first.start()
        client = await Client.connect(first.address)
        for number in range(20):
            await start(client, f"w-{number}")
        backup("create", tmp_path / "of-one", "--address", first.address)
        first.kill()

        backup("restore", tmp_path / "of-one", "--data-dir", three.directory("node-1"), "--node-name", "node-1")
        three.start(WITHIN_S)
        await release(three)
        # What every node has now is enough without the first one.
        three.servers[0].kill()
        client = await Client.connect(three.servers[2].address)
        await all_there(client, 20)
        await start(client, "w-20")
        three.servers[0].start(WITHIN_S)
        until(lambda: is_whole(three), within_s=WITHIN_S)
        backup("create", tmp_path / "of-three", "--address", three.servers[0].address)
        three.kill()

        backup("restore", tmp_path / "of-three", "--data-dir", tmp_path / "last")
        last.start()
        client = await Client.connect(last.address)
        await all_there(client, 21)
        done(mainstay("cluster", "release", "--address", last.address))
        await start(client, "w-21")
    finally:
        first.kill()
        three.kill()
        last.kill()


async def test_a_secured_cluster_is_backed_up_with_its_key_and_has_it_afterwards(tmp_path: Path) -> None:
    port = dev_cluster_port()
    cluster = begin("cluster", "dev", "--secure", "--headless", "--port", port, "--data-dir", tmp_path / "old")
    try:
        known, tls = secured(cluster)
        stranger = {name: value for name, value in known.items() if name != "TEMPORAL_API_KEY"}
        client = await Client.connect(f"127.0.0.1:{port}", tls=tls, api_key=known["TEMPORAL_API_KEY"])
        for number in range(5):
            await start(client, f"w-{number}")
        refused = mainstay("backup", "create", tmp_path / "copy", known=stranger)
        assert refused.returncode == 1 and "requires authentication" in refused.stderr and not (tmp_path / "copy").exists()
        done(mainstay("backup", "create", tmp_path / "copy", known=known))
    finally:
        cluster.send_signal(signal.SIGINT)
        cluster.wait(WITHIN_S)

    backup("restore", tmp_path / "copy", "--data-dir", tmp_path / "new")
    restored = Server(port=port, log=tmp_path / "log")
    restored._command = [binary(), "server", "start", "--data-dir", str(tmp_path / "new"), "--listen", restored.address,
                         "--certs-dir", str(tmp_path / "old/certs/node-1")]
    try:
        restored.spawn()
        until(lambda: mainstay("cluster", "check", known=known).stdout, lambda seen: "is held" in seen, within_s=WITHIN_S)
        refused = mainstay("cluster", "check", known=stranger)
        assert refused.returncode == 1 and "requires authentication" in refused.stderr
        await all_there(await Client.connect(restored.address, tls=tls, api_key=known["TEMPORAL_API_KEY"]), 5)
    finally:
        restored.kill()
