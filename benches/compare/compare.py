"""The same load on Mainstay, on Temporal's development server and on Restate, in turn, on this machine.

    cargo xtask compare [--clients 1 64] [--rounds 5] [--nodes 3] [--against restate] [--load python]

What counts is the processor time that a server takes for a workflow: clients and workers share the machine, so rates depend on both. Each round
runs every server once, and the table shows medians with the least and the most. The peers are installed once, from the package registries.
A second table counts what Mainstay does for one workflow, in one further run for each number of clients.
"""

import argparse
import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

import counts
from load import ACTIVITIES, CACHE, KINDS, Figures, build, machine, measure, spread
from servers import Subject, cpu_and_memory, listens, mainstay, running, secured, until
from support import free_port

RESTATE = ["@restatedev/restate-server@1", "@restatedev/restate-sdk@1"]
# A cluster of Restate takes calls before its partitions have leaders. It is measured when so many workflows have found theirs.
FIRST_WORKFLOWS = 48
# Temporal's server refuses most of such a load otherwise.
UNLIMITED = ["frontend.rps", "frontend.namespaceRPS", "frontend.namespaceCount", "history.rps", "matching.rps"]


@contextmanager
def temporal(data: Path) -> Iterator[Subject]:
    log, port = data / "temporal.log", free_port()
    command: list[str | Path] = [shutil.which("temporal") or "temporal", "server", "start-dev", "--headless", "--ip", "127.0.0.1"]
    command += ["--port", str(port), "--log-level", "never"]
    command += [word for key in UNLIMITED for word in ("--dynamic-config-value", f"{key}=100000")]
    with running(command, log) as process:
        until("Temporal's server", lambda: listens(port), log)
        yield Subject([f"127.0.0.1:{port}"], [process])


def post(url: str, body: dict[str, str | int]) -> bool:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=10):
            return True
    except (urllib.error.URLError, OSError):
        return False


@contextmanager
def restate(nodes: int, data: Path) -> Iterator[Subject]:
    """Its workers are a process of their own, which is not counted, as the SDK's workers are not."""
    server, log = CACHE / "node_modules" / ".bin" / "restate-server", data / "restate.log"
    fabrics, ingresses, admins = ([free_port() for _ in range(nodes)] for _ in range(3))
    shared = {"DO_NOT_TRACK": "1", "RESTATE_DISABLE_TELEMETRY": "true", "RESTATE_CLUSTER_NAME": "compare"}
    if nodes > 1:
        shared["RESTATE_METADATA_CLIENT__ADDRESSES"] = json.dumps([f"http://127.0.0.1:{port}" for port in fabrics])
        shared["RESTATE_DEFAULT_REPLICATION"] = "2"
    with ExitStack() as stack:
        service = free_port()
        shutil.copy(HERE / "service.mjs", CACHE)
        stack.enter_context(running(["node", CACHE / "service.mjs"], log, {"PORT": str(service)}))
        until("Restate's worker", lambda: listens(service), log)
        processes = []
        for node, (fabric, ingress, admin) in enumerate(zip(fabrics, ingresses, admins, strict=True)):
            env = {
                **shared,
                "RESTATE_NODE_NAME": f"node-{node}",
                "RESTATE_AUTO_PROVISION": "true" if node == 0 else "false",
                "RESTATE_BIND_ADDRESS": f"127.0.0.1:{fabric}",
                "RESTATE_ADVERTISED_ADDRESS": f"http://127.0.0.1:{fabric}",
                "RESTATE_INGRESS__BIND_ADDRESS": f"127.0.0.1:{ingress}",
                "RESTATE_ADMIN__BIND_ADDRESS": f"127.0.0.1:{admin}",
            }
            command: list[str | Path] = [server, "--listen-mode", "tcp", "--base-dir", data / f"restate-{node}"]
            processes.append(stack.enter_context(running(command, log, env)))
        until("Restate", lambda: post(f"http://127.0.0.1:{admins[0]}/deployments", {"uri": f"http://127.0.0.1:{service}"}), log)
        until("Restate's ingress", lambda: all(map(listens, ingresses)), log)
        numbers = itertools.count()
        for _ in range(FIRST_WORKFLOWS if nodes > 1 else 0):
            until("Restate's partitions", lambda: post(f"http://127.0.0.1:{ingresses[0]}/Steps/first-{next(numbers)}/run", {"steps": 0}), log)
        yield Subject([f"http://127.0.0.1:{port}/Steps/ID/run" for port in ingresses], processes)


def install(peers: list[str]) -> Path:
    """Builds the load program, and installs the peers that are missing."""
    load = build()
    if "restate" in peers and not (CACHE / "node_modules" / "@restatedev" / "restate-server").exists():
        subprocess.run(["npm", "install", "--prefix", CACHE, "--silent", "--no-fund", "--no-audit", *RESTATE], check=True)
    return load


@contextmanager
def relative_cpu(subject: Subject, ratios: list[float]) -> Iterator[None]:
    """Adds the server's CPU time in the block, divided by that of clients and workers. A machine that changes its speed changes both."""

    def seconds() -> tuple[float, float]:
        server, everything = (cpu_and_memory(roots)[0] for roots in ([process.pid for process in subject.processes], [os.getpid()]))
        own = os.times()
        return server, everything - server - own.user - own.system

    before = seconds()
    yield
    server, load = (end - begin for begin, end in zip(before, seconds(), strict=True))
    ratios.append(server / load)


def table(found: dict[tuple[int, str], list[Figures]]) -> Iterator[str]:
    yield "| clients | server | processor ms a workflow | times Mainstay's | workflows a second | median ms | 99 % within ms | MiB |"
    yield "|---|---|---|---|---|---|---|---|"
    for (clients, name), runs in found.items():
        ours = median(run.cpu_ms for run in found[clients, "mainstay"])
        times = median(run.cpu_ms for run in runs) / ours
        cells = [spread([run.cpu_ms for run in runs], 2), f"{times:.2f}", spread([run.per_second for run in runs], 0)]
        cells += [spread([run.median_ms for run in runs], 1), spread([run.p99_ms for run in runs], 1), spread([run.memory_mib for run in runs], 0)]
        yield f"| {clients} | {name} | {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask compare", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--before", type=Path, help="another binary of Mainstay, to see what a change did")
    parser.add_argument("--secured", action="store_true", help="also with TLS, and with TLS and API keys")
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16, 64])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="Temporal's development server has one node only")
    parser.add_argument("--against", nargs="*", choices=["temporal", "restate"], default=["temporal", "restate"])
    parser.add_argument("--load", choices=KINDS, default="steps", help="50 KB payloads, child workflows, or a Python worker; not with Restate")
    given = parser.parse_args()
    peers = [peer for peer in given.against if given.nodes == 1 or peer != "temporal"]
    peers = [peer for peer in peers if given.load == "steps" or peer != "restate"]
    load = install(peers)
    found: dict[tuple[int, str], list[Figures]] = {}
    relative: dict[tuple[int, str], list[float]] = {}
    counted: dict[tuple[int, str], counts.Counts] = {}
    with tempfile.TemporaryDirectory(prefix="mainstay-compare-") as scratch:
        for number, clients in itertools.product(range(given.rounds), given.clients):
            starts: dict[str, Callable[[Path], AbstractContextManager[Subject]]] = {"mainstay": lambda data: mainstay(given.server, given.nodes, data)}
            if given.before:
                starts["before"] = lambda data: mainstay(given.before, given.nodes, data)
            if given.secured:
                starts["with TLS"] = lambda data: secured(given.server, data, with_keys=False)
                starts["with TLS and keys"] = lambda data: secured(given.server, data, with_keys=True)
            if "temporal" in peers:
                starts["temporal"] = temporal
            if "restate" in peers:
                starts["restate"] = lambda data: restate(given.nodes, data)
            # The order alternates, so that no server always runs first.
            for name, start in reversed(starts.items()) if number % 2 else starts.items():
                data = Path(scratch) / f"{number}-{clients}-{name.replace(' ', '-')}"
                data.mkdir()
                with start(data) as subject:
                    observer = relative_cpu(subject, relative.setdefault((clients, name), []))
                    figures = measure(subject, load, clients, given.seconds, observer=observer, kind=given.load)
                shutil.rmtree(data, ignore_errors=True)
                found.setdefault((clients, name), []).append(figures)
                print(f"round {number + 1}, {clients} clients, {name}: {figures.cpu_ms:.2f} ms, {figures.per_second:.0f} a second", flush=True)
        binaries = {"mainstay": given.server} | ({"before": given.before} if given.before else {})
        for clients, (name, binary) in itertools.product(given.clients, binaries.items()):
            with tempfile.TemporaryDirectory(dir=scratch) as own:
                counted[clients, name] = counts.count(binary, given.nodes, Path(own), load, clients, given.seconds, given.load)
    print(f"\n{given.nodes} node(s), load {given.load}, {ACTIVITIES} activities or children a workflow; {machine()}; medians of {given.rounds}\n")
    print("\n".join([*table(found), "", *counts.table(counted)]))
    for clients in given.clients if given.before else []:
        changes = [now / before for now, before in zip(relative[clients, "mainstay"], relative[clients, "before"], strict=True)]
        print(f"{clients} clients: {spread(changes, 2)} times the CPU of --before, each relative to its clients and workers")


if __name__ == "__main__":
    main()
