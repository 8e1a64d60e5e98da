"""Three nodes in network namespaces, and what they tell an operator."""

import os
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support import Server, binary, eventually, free_port
from temporalio.client import Client

from ..nodes import Nodes
from ..test_members import done
from .forwarding import forwarded
from .network import PEER_PORT, Network, address, inside

ALL = (0, 1, 2)
SHARDS = 3
"""One for each node to lead."""
GROUPS = SHARDS + 1
REPORTED_WITHIN_S = 20.0
RECOVERS_WITHIN_S = 120.0
"""Some notices stay in `cluster check` for a minute."""


class NamespacedNodes(Nodes):
    """Clients and commands reach them on 127.0.0.1, like any other `Nodes`."""

    def __init__(self, scratch: Path) -> None:
        self.network = Network(len(ALL))
        self.metrics_ports = [free_port() for _ in ALL]
        self.key: str | None = None
        """An administrator's API key, once keys are enforced."""
        self._scratch = scratch
        self.servers = [self._server(number) for number in ALL]

    def _server(self, number: int) -> Server:
        name = f"node-{number + 1}"
        server = Server(log=self._scratch / f"{name}.log")
        server._command = [*inside(self.network.namespaces[number]), binary(), "server", "start", "--insecure",
                           "--data-dir", str(self.directory(name)), "--node-name", name, "--shards", str(SHARDS),
                           "--listen", server.address, "--metrics-port", str(self.metrics_ports[number]),
                           "--peer-listen", f"{address(number)}:{PEER_PORT}", "--advertise", address(number),
                           "--join", ",".join(f"{address(other)}:{PEER_PORT}" for other in ALL), "--bootstrap-expect", str(len(ALL))]
        return server

    @contextmanager
    def running(self) -> Iterator[NamespacedNodes]:
        with self.network.created(), ExitStack() as stack:
            for namespace, server, metrics_port in zip(self.network.namespaces, self.servers, self.metrics_ports, strict=True):
                stack.enter_context(forwarded(server.port, namespace))
                stack.enter_context(forwarded(metrics_port, namespace))
            stack.callback(self.kill)
            self.start()
            yield self

    def mainstay(self, *words: object, at: int = 0, within_s: float = 90.0) -> subprocess.CompletedProcess:
        """Runs a command in a node's namespace, as an operator does on its machine."""
        environment = {**os.environ, "TEMPORAL_ADDRESS": self.servers[at].address}
        if self.key:
            environment |= {"TEMPORAL_API_KEY": self.key, "TEMPORAL_TLS": "false"}
        return subprocess.run([*inside(self.network.namespaces[at]), binary(), *map(str, words)], env=environment,
                              capture_output=True, text=True, timeout=within_s)

    def command(self, *words: str, asked: int = 0, within_s: float = 90.0) -> subprocess.CompletedProcess:
        return self.mainstay("cluster", *words, at=asked, within_s=within_s)

    def create_key(self, name: str, grant: str) -> str:
        created = done(self.mainstay("auth", "key", "create", name, "--grant", grant, "--ttl", "1d"))
        return created.strip()

    def enforce_keys(self) -> None:
        self.key = self.create_key("operator", "cluster:admin")
        done(self.mainstay("auth", "enforce"))

    async def client(self, number: int) -> Client:
        return await Client.connect(self.servers[number].address, api_key=self.key, tls=False)

    def get(self, number: int, path: str, key: str | None = None) -> tuple[int, str]:
        """The status and text of a page of the metrics port. The status is 0 if there is no answer."""
        headers = {"Authorization": f"Bearer {key}"} if key else {}
        request = urllib.request.Request(f"http://127.0.0.1:{self.metrics_ports[number]}{path}", headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def metric(self, number: int, name: str, label: str = "") -> list[float]:
        """The values of those series of a metric whose labels contain this text."""
        series = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", self.get(number, "/metrics", self.key)[1], re.M)
        return [float(value) for labels, value in series if label in labels]

    def has_leader(self, number: int) -> list[float]:
        """The gauge, for each group."""
        return self.metric(number, "mainstay_raft_has_leader")

    def check(self, asked: int) -> tuple[int, str]:
        answer = self.command("check", asked=asked)
        return answer.returncode, answer.stdout + answer.stderr

    def replicas(self) -> list[list[dict]]:
        """Those of each node that serves."""
        try:
            return [node["groups"] for node in self.status()["nodes"] if node["state"] == "serves"]
        except RuntimeError:
            return []

    async def await_readyz(self, number: int, status: int) -> None:
        await eventually(lambda: self.get(number, "/readyz"), lambda answer: answer[0] == status,
                         what=f"/readyz of node-{number + 1} is {status}", within_s=REPORTED_WITHIN_S)

    async def await_problem(self, pattern: str, asked: int) -> None:
        await eventually(lambda: self.check(asked), lambda answer: answer[0] == 1 and re.search(pattern, answer[1]),
                         what=f"`cluster check` at node-{asked + 1} says {pattern!r}", within_s=REPORTED_WITHIN_S)

    async def await_whole(self) -> None:
        """Every node is ready, votes in every group and leads a shard, so that the next fault hits a leader."""

        def is_whole(nodes: list[list[dict]]) -> bool:
            votes = [sum(group["voter"] for group in groups) for groups in nodes]
            return votes == [GROUPS] * len(ALL) and all(any(group["leads"] and group["group"] for group in groups) for groups in nodes)

        await eventually(self.replicas, is_whole, what="every node votes and leads", within_s=RECOVERS_WITHIN_S)
        for number in ALL:
            await self.await_readyz(number, 200)

    async def await_recovery(self) -> None:
        await self.await_whole()
        for number in ALL:
            await eventually(lambda number=number: self.check(number), lambda answer: answer[0] == 0,
                             what=f"`cluster check` at node-{number + 1} finds nothing", within_s=RECOVERS_WITHIN_S)
