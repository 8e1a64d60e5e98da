"""Who may speak to nodes: nobody without a node's certificate, and each node only under its own name."""

import shutil
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from secured import Node, Site, mainstay, shown
from support import until


def answer(site: Site, certificate: Path | None) -> bytes:
    """What the port for nodes says to whoever shows this."""
    context = ssl.create_default_context(cafile=str(site.certs / "peer-ca.crt"))
    if certificate:
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    plain = socket.create_connection(("127.0.0.1", site.first.peer_port), timeout=10)
    with plain, context.wrap_socket(plain, server_hostname="localhost") as stream:
        stream.sendall(b"\0" * 64)
        return stream.recv(1)


def test_only_nodes_get_in(tmp_path: Path) -> None:
    with Site(tmp_path, 3) as site:
        client = site.client("billing")
        for certificate in (None, client, site.first.certs / "node.crt"):
            with pytest.raises((ssl.SSLError, ConnectionError), match=r"(?i)certificate|alert|reset"):
                answer(site, certificate)
        # Without TLS there is nothing to read but the end.
        with socket.create_connection(("127.0.0.1", site.first.peer_port), timeout=10) as plain:
            plain.sendall(b"\0" * 64)
            assert plain.recv(100)[:1] in (b"", b"\x15"), "an alert at most"


def test_a_node_is_only_who_its_certificate_says(tmp_path: Path) -> None:
    """A fourth node comes with the certificate of the third."""
    with Site(tmp_path, 3) as site:
        third = site.nodes[2]
        third.stop()
        for name in ("peer.crt", "peer.key"):
            shutil.copy(site.nodes[1].certs / name, third.certs / name)
        third.spawn()
        until(third.log.read_text, lambda said: all(word in said for word in ("certificate", "node-2", "node-3")))


def test_a_removed_node_does_not_come_back(tmp_path: Path) -> None:
    """Not even if it was down, and all others started again, before it was removed."""
    with Site(tmp_path, 4) as site:
        *others, last = site.nodes
        own = bytes.fromhex(shown(last.certs / "peer.crt")["certificates"][0]["public_key_sha256"])
        # Replicas move to a new node, so one of the others may have none of the metadata.
        until(lambda: sum(is_stored(own, node) for node in others), lambda seen: seen >= 2, what="two other nodes have stored its key")
        last.kill()
        for node in others:
            node.kill()
        for node in others:
            node.spawn()
        for node in others:
            node.await_ready()
        remove = ("cluster", "remove", "node-4", "--data-dir", site.first.data)
        until(lambda: mainstay(*remove), lambda ended: ended.returncode == 0, what="it is removed")
        shutil.rmtree(last.data)
        last.spawn()
        refusal = "that of a node that was removed from the cluster"
        until(lambda: any(refusal in node.log.read_text() for node in site.nodes), what="a node logs the refusal")
        assert "node-4" not in site.first.command("cluster", "nodes")


def is_stored(what: bytes, node: Node) -> bool:
    for file in node.data.rglob("*"):
        # Stores remove files now and then.
        with suppress(FileNotFoundError):
            if file.is_file() and what in file.read_bytes():
                return True
    return False


def test_the_port_for_nodes_shows_whose_it_is(site: Site) -> None:
    look = shown(f"127.0.0.1:{site.first.peer_port}", "--dir", site.certs)["certificates"][0]
    assert (look["name"], look["kind"], look["problems"]) == ("node-1", "peer", [])
