"""The servers that Mainstay is compared with: how they are installed and started."""

import itertools
import json
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from load import CACHE, SOURCE, build
from servers import Subject, listens, running, until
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


def running_temporal(addresses: list[str], pids: list[int], namespace: str) -> Subject:
    """A server that somebody else has started on this machine."""
    for pid in pids:
        try:
            Path(f"/proc/{pid}/smaps_rollup").read_text()
        except (FileNotFoundError, ProcessLookupError):
            raise SystemExit(f"--temporal-pids: there is no process {pid} on this machine") from None
        except PermissionError:
            raise SystemExit(f"--temporal-pids: this user cannot read the memory of process {pid}; run as its user or as root") from None
    return Subject(addresses, [], ("-namespace", namespace), foreign_pids=tuple(pids))


def post(url: str, body: object) -> bool:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=10):
            return True
    except (urllib.error.URLError, OSError):
        return False


@contextmanager
def restate(nodes: int, data: Path) -> Iterator[Subject]:
    """Its workers are a process of their own, which is not counted, as the SDK's workers are not.

    Like Mainstay, it acknowledges a write once that is synced to the disk of its one node, or of two nodes out of three.
    """
    server, log = CACHE / "node_modules" / ".bin" / "restate-server", data / "restate.log"
    fabrics, ingresses, admins = ([free_port() for _ in range(nodes)] for _ in range(3))
    shared = {"DO_NOT_TRACK": "1", "RESTATE_DISABLE_TELEMETRY": "true", "RESTATE_CLUSTER_NAME": "compare"}
    if nodes > 1:
        shared["RESTATE_METADATA_CLIENT__ADDRESSES"] = json.dumps([f"http://127.0.0.1:{port}" for port in fabrics])
        shared["RESTATE_DEFAULT_REPLICATION"] = "2"
    with ExitStack() as stack:
        service = free_port()
        shutil.copy(SOURCE / "service.mjs", CACHE)
        stack.enter_context(running(["node", CACHE / "service.mjs"], log, {"PORT": str(service), "RESTATE_LOGGING": "WARN"}))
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
            until("Restate's partitions", lambda: post(f"http://127.0.0.1:{ingresses[0]}/Steps/first-{next(numbers)}/run", 0), log)
        yield Subject([f"http://127.0.0.1:{port}" for port in ingresses], processes)


def install(peers: list[str]) -> Path:
    """Builds the load program, and installs the peers that are missing."""
    load = build()
    if "restate" in peers and not (CACHE / "node_modules" / "@restatedev" / "restate-server").exists():
        subprocess.run(["npm", "install", "--prefix", CACHE, "--silent", "--no-fund", "--no-audit", *RESTATE], check=True)
    return load
