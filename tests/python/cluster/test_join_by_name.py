"""`--join` may be one DNS name that stands for several nodes, of which the first is the joining node itself."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from plain_client import PlainClient
from support import Server, binary, free_port, until

from .test_small_failures import accepts_connections

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD, and several loopback addresses")

NodeAt = Callable[..., Server]


@pytest.fixture
def node_at(tmp_path: Path) -> Iterator[NodeAt]:
    """Makes nodes that have the same peer port at different loopback addresses. `resolves_to`: what the name is for that node."""
    resolver, port = tmp_path / "resolver.so", free_port()
    subprocess.run(["cc", "-shared", "-fPIC", "-o", resolver, Path(__file__).with_name("round_robin.c"), "-ldl"], check=True)
    made: list[Server] = []

    def make(host: str, *, resolves_to: str) -> Server:
        name = f"node-{len(made) + 1}"
        server = Server(log=tmp_path / f"{name}.log")
        server.variables = (("LD_PRELOAD", str(resolver)), ("NODES_ADDRESSES", resolves_to), ("MAINSTAY_SHARDS", "1"))
        server._command = [binary(), "server", "start", "--data-dir", str(tmp_path / name), "--node-name", name,
                           "--listen", server.address, "--peer-listen", f"{host}:{port}", "--join", f"nodes.test:{port}"]
        made.append(server)
        return server

    yield make
    for server in made:
        server.kill()


def test_an_empty_node_waits_for_the_other_addresses_of_the_name_and_joins_through_them(node_at: NodeAt) -> None:
    member = node_at("127.0.0.2", resolves_to="127.0.0.2").start(60)
    PlainClient(member).start("running")
    member.kill()

    empty = node_at("127.0.0.3", resolves_to="127.0.0.3,127.0.0.2")
    empty.spawn()
    until(lambda: accepts_connections(empty) or "so this node keeps waiting" in empty._tail(), within_s=60)
    time.sleep(1)
    assert not accepts_connections(empty), "it has founded a second cluster"

    member.spawn()
    empty.await_ready(60)
    assert PlainClient(empty).history("running")


def test_a_node_that_joins_localhost_founds_a_cluster(node_at: NodeAt) -> None:
    alone = node_at("127.0.0.1", resolves_to="127.0.0.1,::1").start(60)

    PlainClient(alone).start("first")
    assert PlainClient(alone).history("first")
