"""Servers with certificates, and ways to them. Everything is set up as an operator does it: by the `mainstay` command."""

import json
import os
import signal
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import grpc
from support import Server, binary, free_port, until
from temporalio.client import Client
from temporalio.service import TLSConfig

COMMAND_WITHIN_S = 60.0
READY_WITHIN_S = 60.0
TAKES_WITHIN_S = 15.0
"""Within ten seconds a server uses files that were replaced."""


def mainstay(*words: object, environment: dict[str, str] | None = None, text: str = "") -> subprocess.CompletedProcess:
    """Runs a command. What this process knows of servers does not count."""
    own = {name: value for name, value in os.environ.items() if not name.startswith(("TEMPORAL_", "MAINSTAY_"))}
    words = [binary(), *map(str, words)]
    return subprocess.run(words, capture_output=True, text=True, timeout=COMMAND_WITHIN_S, env={**own, **(environment or {})}, input=text)


def done(*words: object, environment: dict[str, str] | None = None) -> str:
    """What a command prints that must succeed."""
    ended = mainstay(*words, environment=environment)
    assert ended.returncode == 0, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout


def refused(*words: object, environment: dict[str, str] | None = None) -> str:
    """What a command says that must fail, as one line."""
    ended = mainstay(*words, environment=environment)
    assert ended.returncode == 1, f"{words}: {ended}"
    return ended.stderr.strip().splitlines()[-1]


@dataclass(frozen=True)
class Way:
    """How a client gets to a server."""

    address: str
    ca: Path
    key: str = ""
    """An API key or a token."""
    certificate: Path | None = None

    def environment(self) -> dict[str, str]:
        """As `temporal`, `mainstay` and the SDKs' own configuration read it."""
        said = {"TEMPORAL_ADDRESS": self.address, "TEMPORAL_TLS": "true", "TEMPORAL_TLS_SERVER_CA_CERT_PATH": str(self.ca)}
        if self.key:
            said["TEMPORAL_API_KEY"] = self.key
        if self.certificate:
            said["TEMPORAL_TLS_CLIENT_CERT_PATH"] = str(self.certificate)
            said["TEMPORAL_TLS_CLIENT_KEY_PATH"] = str(self.certificate.with_suffix(".key"))
        return said

    async def connect(self, namespace: str = "default") -> Client:
        own = self.certificate
        tls = TLSConfig(
            server_root_ca_cert=self.ca.read_bytes(),
            client_cert=own and own.read_bytes(),
            client_private_key=own and own.with_suffix(".key").read_bytes(),
        )
        return await Client.connect(self.address, namespace=namespace, tls=tls, api_key=self.key or None)

    def channel(self) -> grpc.Channel:
        """For calls that no SDK makes. Keys and tokens go with each call, see `metadata`."""
        own = self.certificate
        pair = (own.with_suffix(".key").read_bytes(), own.read_bytes()) if own else (None, None)
        credentials = grpc.ssl_channel_credentials(self.ca.read_bytes(), *pair)
        return grpc.secure_channel(self.address, credentials, [("grpc.use_local_subchannel_pool", 1)])

    @property
    def metadata(self) -> list[tuple[str, str]]:
        return [("authorization", f"Bearer {self.key}")] if self.key else []

    def get(self, port: int, path: str, scheme: str = "https") -> tuple[int, str]:
        """Status and text of a page of another port."""
        request = urllib.request.Request(f"{scheme}://127.0.0.1:{port}{path}", headers=dict(self.metadata))
        try:
            with urllib.request.urlopen(request, timeout=20, context=ssl.create_default_context(cafile=str(self.ca))) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()


class Node(Server):
    """A node whose ports all have TLS. Ready means that it answers a client that believes its authority."""

    def __init__(self, site: Site, name: str, peer_ports: dict[str, int], flags: tuple[object, ...]) -> None:
        super().__init__(log=site.scratch / f"{name}.log")
        self.name, self.data, self.certs = name, site.scratch / name, site.certs / name
        self.http, self.ui, self.metrics = free_port(), free_port(), free_port()
        self.way = Way(self.address, self.certs / "ca.crt")
        join = ",".join(f"127.0.0.1:{port}" for port in peer_ports.values())
        words = ["server", "start", "--data-dir", self.data, "--listen", self.address, "--certs-dir", self.certs, "--node-name", name]
        words += ["--peer-listen", f"127.0.0.1:{peer_ports[name]}", "--join", join, "--bootstrap-expect", len(peer_ports)]
        words += ["--http-port", self.http, "--ui-port", self.ui, "--metrics-port", self.metrics, "--log-level", "warn", *flags]
        self.peer_port = peer_ports[name]
        self._command = [binary(), *map(str, words)]

    def await_ready(self, within_s: float = READY_WITHIN_S) -> float:
        return super().await_ready(within_s)

    def _connect(self) -> None:
        with self.way.channel() as channel:
            grpc.channel_ready_future(channel).result(timeout=0.5)

    def refusal(self) -> str:
        """What it says when it must not start."""
        ended = subprocess.run(self._command, capture_output=True, text=True, timeout=COMMAND_WITHIN_S, stdin=subprocess.DEVNULL)
        assert ended.returncode == 1, ended
        return ended.stderr.strip().splitlines()[-1]

    def command(self, *words: object) -> str:
        """Runs a command through the socket in the data directory, as the administrator of the machine does."""
        return done(*words, "--data-dir", self.data)


class Site:
    """The certificates of a cluster, and its nodes; also a context manager that runs them."""

    def __init__(self, scratch: Path, count: int = 1, *flags: object) -> None:
        self.scratch, self.certs = scratch, scratch / "certs"
        self.certify("create-ca")
        names = [f"node-{number + 1}" for number in range(count)]
        for name in names:
            self.certify("create-node", name, "--to", self.certs / name)
        ports = {name: free_port() for name in names}
        self.nodes = [Node(self, name, ports, flags) for name in names]

    def certify(self, *words: object) -> str:
        return done("certs", *words, "--dir", self.certs)

    def client(self, name: str) -> Path:
        """The certificate of a client."""
        self.certify("create-client", name)
        return self.certs / f"{name}.crt"

    @property
    def first(self) -> Node:
        return self.nodes[0]

    def key(self, name: str, *grants: str) -> str:
        """A new API key."""
        flags = [word for grant in grants for word in ("--grant", grant)]
        return json.loads(self.first.command("auth", "key", "create", name, *flags, "--ttl", "1h", "-o", "json"))["key"]

    def way(self, *grants: str, number: int = 0) -> Way:
        """The way to a node with a new key, or without any."""
        way = self.nodes[number].way
        return replace(way, key=self.key(f"test-{time.monotonic_ns()}", *grants)) if grants else way

    def reload(self) -> None:
        """Has every node look at its files now."""
        for node in self.nodes:
            node.process.send_signal(signal.SIGHUP)

    def __enter__(self) -> Site:
        try:
            for node in self.nodes:
                node.spawn()
            for node in self.nodes:
                node.await_ready()
            self._await_keys()
        except BaseException:
            self.kill()
            raise
        return self

    def _await_keys(self) -> None:
        """A new cluster can have keys when it has found out what all its nodes know."""
        until(
            lambda: mainstay("cluster", "upgrade", "-o", "json", "--data-dir", self.first.data),
            lambda asked: asked.returncode == 0 and json.loads(asked.stdout)["level"] > 1,
        )

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()


def shown(what: object, *words: object) -> dict[str, Any]:
    """What `certs show` says, whether something is wrong or not."""
    return json.loads(mainstay("certs", "show", what, *words, "-o", "json").stdout)
