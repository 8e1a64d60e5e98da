"""Three nodes that go from one release to another, one after the other, as people do it: restart, wait for `/readyz`, go on."""

import asyncio
import json
import re
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from cluster.faults import say
from cluster.nodes import Nodes
from recording import RELEASES
from support import Server, eventually, free_port
from support.long_suite import LONG

READY_WITHIN_S = 60.0


class RollingCluster(Nodes):
    """Each node's binary is chosen when it starts."""

    # The earlier release is not optimised, so each of its shards is costly.
    variables = Nodes.variables if LONG else (("MAINSTAY_SHARDS", "3"),)

    def __init__(self, scratch: Path, binary: Path) -> None:
        super().__init__(3, scratch)
        self._health = {server: f"http://127.0.0.1:{free_port()}" for server in self.servers}
        for server, url in self._health.items():
            server._command += ["--metrics-port", url.rsplit(":", 1)[1]]
            server._command[0] = str(binary)
        self._newcomer = self.node("newcomer")
        self._joining: subprocess.Popen | None = None

    async def roll_to(self, binary: Path, name: str) -> None:
        """Every node is stopped and comes back with this binary."""
        for number in range(len(self.servers)):
            began = time.monotonic()
            await self.restart(number, binary)
            say(f"node-{number + 1} runs the {name} release after {time.monotonic() - began:.1f} s")

    async def restart(self, number: int, binary: Path) -> None:
        """One node is stopped and comes back with this binary."""
        server = self.servers[number]
        await asyncio.to_thread(server.stop)
        server._command[0] = str(binary)
        server.spawn()
        await self._await_ready(server)

    async def finalize(self) -> None:
        """Has the newest feature level put in force: refused while a node is down, since that could still come back with the old release."""
        last = self.servers[-1]
        await asyncio.to_thread(last.stop)
        refused = await asyncio.to_thread(lambda: self.command("upgrade", "--finalize"))
        assert refused.returncode == 1 and f"node-{len(self.servers)} does not answer" in refused.stderr, refused
        last.spawn()
        await self._await_ready(last)
        level, newest = await self.levels()
        if level < newest:
            await self._ask("upgrade", "--finalize")
        else:
            refused = await asyncio.to_thread(lambda: self.command("upgrade", "--finalize"))
            assert refused.returncode == 1 and "there is nothing to do" in refused.stderr, refused
        assert await self.levels() == (newest, newest) and newest >= max(RELEASES)
        versions = [node["version"] for node in self.status()["nodes"]]
        assert all(re.fullmatch(r"\d+\.\d+\.\d+", version) for version in versions), f"programs read three numbers: {versions}"

    async def levels(self) -> tuple[int, int]:
        """The feature level in force, and the newest that a node knows, once every node answers."""
        told = await eventually(
            lambda: json.loads(self.command("upgrade", "-o", "json").stdout), lambda told: all(node["answers"] for node in told["nodes"])
        )
        return told["level"], max(node["knows"] for node in told["nodes"])

    def refusal(self, binary: Path) -> str:
        """What a binary says that may no longer run the first node, which must be down."""
        command = [str(binary), *self.servers[0]._command[1:]]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=READY_WITHIN_S)
        assert ended.returncode == 1, ended
        return ended.stderr

    def begin_to_join(self, binary: Path) -> subprocess.Popen:
        """A new node that runs this binary. It gives up after some seconds if it is refused."""
        command = [str(binary), *self._newcomer._command[1:]]
        self._joining = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        return self._joining

    def kill(self) -> None:
        super().kill()
        if self._joining and self._joining.poll() is None:
            self._joining.kill()

    async def let_join(self, binary: Path) -> None:
        """The new node becomes a member, on the directory of any earlier try."""
        members = self.members()
        assert "newcomer" not in members
        self._newcomer._command[0] = str(binary)
        self.servers.append(self._newcomer)
        self._newcomer.spawn()
        await asyncio.to_thread(self._newcomer.await_ready, READY_WITHIN_S)
        await eventually(self.members, lambda now: now == members | {"newcomer"})

    def members(self) -> set[str]:
        return {node["name"] for node in self.status()["nodes"]}

    @asynccontextmanager
    async def led_by(self, number: int) -> AsyncIterator[str]:
        """This node leads everything meanwhile, so that all answers come from its replicas."""
        others = [f"node-{other + 1}" for other in range(len(self.servers)) if other != number]
        for name in others:
            await self._ask("drain", name)
        await eventually(lambda: self._leads_alone(number))
        yield self.servers[number].address
        for name in others:
            await self._ask("resume", name)

    def _leads_alone(self, number: int) -> bool:
        led = {node["name"]: sum(group["leads"] for group in node["groups"]) for node in self.status(number)["nodes"]}
        return led[f"node-{number + 1}"] == sum(led.values()) > 0

    async def _ask(self, *words: str) -> None:
        answer = await asyncio.to_thread(lambda: self.command(*words))
        if answer.returncode:
            raise RuntimeError(f"{words}: {answer.stdout}{answer.stderr}")

    async def _await_ready(self, server: Server) -> None:
        await asyncio.to_thread(server.await_ready, READY_WITHIN_S)
        await eventually(lambda: answers_well(f"{self._health[server]}/readyz"), within_s=READY_WITHIN_S)


def answers_well(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5) as answer:
            return answer.status == 200
    except (urllib.error.URLError, OSError):
        return False
