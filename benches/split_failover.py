"""How long calls wait if the leader of a large shard dies while a split has frozen its slots.

    tests/venv python benches/split_failover.py --server path/to/mainstay [--mib 4300] [--payload 65536] [--no-kill]

Three nodes have one shard, which is filled and then split. Its leader is killed as soon as it logs the freeze. Probes describe some workflows
all the time: those that stay show the failover, and those that move the freeze. It needs ten times that much disk space.
"""

import argparse
import asyncio
import json
import re
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
from backups import fill
from calls import Server
from load import machine
from servers import Subject, listens, running, say, until
from support import free_port
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionRequest

NODES = 3
PROBES = 16
"""So many that both halves have some."""
PROBE_EVERY_S = 0.05
PROBE_TIMEOUT_S = 15.0
SPLIT_TIMEOUT_S = 3600.0
FROZEN = b"the slots are frozen"
IMPORTED = "all rows are imported"


@dataclass(frozen=True)
class Node:
    name: str
    address: str
    log: Path
    process: subprocess.Popen[bytes]


def start_nodes(server: Path, scratch: Path, stack: ExitStack) -> list[Node]:
    port = free_port(range(2 * NODES))
    peers = [f"127.0.0.1:{port + NODES + number}" for number in range(NODES)]

    nodes = []
    for number, peer in enumerate(peers):
        name, address = f"node-{number + 1}", f"127.0.0.1:{port + number}"
        flags = ["--data-dir", f"{scratch}/{name}", "--node-name", name, "--listen", address, "--peer-listen", peer]
        flags += ["--join", ",".join(peers), "--bootstrap-expect", str(NODES), "--shards", "1", "--no-auto-split"]
        log = scratch / f"{name}.log"
        nodes.append(Node(name, address, log, stack.enter_context(running([server, "server", "start", *flags], log))))

    def is_healthy() -> bool:
        check = subprocess.run([server, "cluster", "check", "--address", nodes[0].address], capture_output=True, check=False)
        return check.returncode == 0

    until("Mainstay", lambda: all(listens(port + number) for number in range(NODES)) and is_healthy(), nodes[0].log)
    return nodes


def status(server: Path, node: Node) -> dict[str, Any]:
    told: dict[str, Any] = json.loads(say(server, "cluster", "status", "--address", node.address, "-o", "json"))
    return told


def leader_of_shard(server: Path, nodes: list[Node]) -> Node:
    names = [node["name"] for node in status(server, nodes[0])["nodes"] for group in node["groups"] if group["group"] == 1 and group["leads"]]
    return next(node for node in nodes if node.name in names)


def await_freeze(leader: Node, *, kills: bool) -> None:
    """Blocks. A freeze that nothing disturbs lasts milliseconds, so the log is read without much of a pause."""
    deadline, text = time.monotonic() + SPLIT_TIMEOUT_S, b""
    with leader.log.open("rb") as log:
        while FROZEN not in (text := text[-len(FROZEN) :] + log.read()):
            if time.monotonic() > deadline or leader.process.poll() is not None:
                raise SystemExit(f"{leader.name} did not freeze the slots; it said:\n{leader.log.read_text()[-2000:]}")
            time.sleep(0.0005)
    if kills:
        leader.process.kill()


async def longest_wait_s(client: Server, workflow_id: str, is_frozen: asyncio.Event, is_over: asyncio.Event) -> float:
    """The longest time without an answer about a workflow, from the freeze on."""
    request = DescribeWorkflowExecutionRequest(namespace="default", execution=WorkflowExecution(workflow_id=workflow_id))
    longest, answered, is_last = 0.0, time.monotonic(), False
    while not is_last:
        with suppress(grpc.aio.AioRpcError):
            await client.stub.DescribeWorkflowExecution(request, timeout=PROBE_TIMEOUT_S)
            if is_frozen.is_set():
                longest = max(longest, time.monotonic() - answered)
            answered, is_last = time.monotonic(), is_over.is_set()
        await asyncio.sleep(PROBE_EVERY_S)
    return longest


async def measure(server: Path, leader: Node, asked: Node, *, kills: bool) -> None:
    client, is_frozen, is_over = Server(asked.address, asked.process.pid), asyncio.Event(), asyncio.Event()
    probes = [asyncio.create_task(longest_wait_s(client, await client.start(), is_frozen, is_over)) for _ in range(PROBES)]

    # The command would wait for the end of the split, and fails without that. The freeze shows that it has worked.
    began = time.monotonic()
    command: list[str | Path] = [server, "cluster", "split-shard", "1", "--wait-s", "0", "--address", asked.address]
    with running(command, asked.log.with_name("command.log")):
        await asyncio.to_thread(await_freeze, leader, kills=kills)
    is_frozen.set()
    print(f"the slots were frozen after {time.monotonic() - began:.1f} s", flush=True)

    while (split := (await asyncio.to_thread(status, server, asked))["splits"][0])["phase"] == "PHASE_COPYING":
        if time.monotonic() - began > SPLIT_TIMEOUT_S:
            raise SystemExit(f"the freeze has not ended: {split}")
        await asyncio.sleep(1)
    is_over.set()

    waits = await asyncio.wait_for(asyncio.gather(*probes), SPLIT_TIMEOUT_S)
    await client.close()
    print(f"{split['phase']} {split['abort_reason']}".strip())
    print(f"workflows that stay waited {min(waits):.2f} s, and those that move {max(waits):.2f} s, with a probe every {PROBE_EVERY_S} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--mib", type=int, default=4300, help="of inputs")
    parser.add_argument("--payload", type=int, default=65_536, help="bytes of each input")
    parser.add_argument("--no-kill", action="store_true", help="measures the freeze without a failure")
    given = parser.parse_args()
    print(machine(), flush=True)

    with tempfile.TemporaryDirectory(prefix="mainstay-split-") as scratch, ExitStack() as stack:
        nodes = start_nodes(given.server, Path(scratch), stack)
        asyncio.run(fill(Subject([nodes[0].address], [nodes[0].process]), given.mib, given.payload))

        leader = leader_of_shard(given.server, nodes)
        asked = next(node for node in nodes if node is not leader)
        asyncio.run(measure(given.server, leader, asked, kills=not given.no_kill))

        for node in nodes:
            for line in re.findall(r"^.*(?:frozen_ms|was aborted).*$", node.log.read_text(), re.MULTILINE):
                print(f"{node.name}: {line}")
        if not given.no_kill and IMPORTED in leader.log.read_text():
            raise SystemExit("the leader had handed the slots over before it was killed; run this again")


if __name__ == "__main__":
    main()
