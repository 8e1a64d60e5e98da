"""Servers that are measured: how they are started and ended, and what they take of the machine."""

import itertools
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from support.ports import dev_cluster_port, free_port

STARTS_WITHIN_S = 60.0
ENDS_WITHIN_S = 15.0
LOOK_EVERY_S = 0.05
# How far the port of a node's metrics is above that of its API, as `cluster dev` has it.
METRICS_OFFSET = 300
TICK_S = 1 / os.sysconf("SC_CLK_TCK")


@dataclass
class Subject:
    """A running server, or a cluster."""

    addresses: list[str]
    processes: list[subprocess.Popen[bytes]]
    credentials: tuple[str | Path, ...] = ()
    """How the load program proves who it is, and where it may work."""
    metrics_ports: tuple[int, ...] = ()
    foreign_pids: tuple[int, ...] = ()
    """The processes of a server that was not started here, and that outlives the measurement."""

    @property
    def pids(self) -> list[int]:
        return [*(process.pid for process in self.processes), *self.foreign_pids]


def process_stats(roots: list[int]) -> dict[int, list[str]]:
    """The fields of /proc/PID/stat after the name, of processes and all their descendants."""
    children: dict[int, list[int]] = {}
    stats: dict[int, list[str]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = stat.read_text().rpartition(")")[2].split()
        except OSError:
            continue
        pid = int(stat.parent.name)
        children.setdefault(int(fields[1]), []).append(pid)
        stats[pid] = fields
    tree, left = [], list(roots)
    while left:
        tree.append(left.pop())
        left += children.get(tree[-1], [])
    return {pid: stats[pid] for pid in tree if pid in stats}


def cpu_and_memory(roots: list[int]) -> tuple[float, float]:
    """Seconds of processor time, and MiB, of processes and all their descendants."""
    total, memory = 0.0, 0.0
    for pid, fields in process_stats(roots).items():
        total += sum(map(int, fields[11:15])) * TICK_S
        try:
            rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
        except OSError:
            continue
        memory += sum(int(line.split()[1]) for line in rollup.splitlines() if line.startswith("Pss:")) / 1024
    return total, memory


@contextmanager
def running(command: list[str | Path], log: Path, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("ab") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env={**os.environ, **(env or {})})
    try:
        yield process
    finally:
        process.send_signal(signal.SIGINT)
        try:
            with suppress(subprocess.TimeoutExpired):
                process.wait(ENDS_WITHIN_S)
        finally:
            # Also if somebody is impatient and interrupts this, too.
            process.kill()
            process.wait()


def until(what: str, is_so: Callable[[], bool], log: Path, within_s: float = STARTS_WITHIN_S) -> None:
    end = time.monotonic() + within_s
    while not is_so():
        if time.monotonic() > end:
            raise SystemExit(f"{what} was not ready within {within_s:.0f} s; it said:\n{log.read_text(errors='replace')[-2000:]}")
        time.sleep(LOOK_EVERY_S)


def listening() -> set[int]:
    """The ports that somebody listens on."""
    tables = (Path(f"/proc/net/{table}").read_text().splitlines()[1:] for table in ("tcp", "tcp6"))
    lines = map(str.split, itertools.chain.from_iterable(tables))
    # The second field is address and port, the fourth one the state; 0A is "listen".
    return {int(fields[1].rpartition(":")[2], 16) for fields in lines if fields[3] == "0A"}


def listens(port: int) -> bool:
    return port in listening()


@contextmanager
def mainstay(binary: Path, nodes: int, data: Path, *, with_metrics: bool = False) -> Iterator[Subject]:
    """The data are in the directory `mainstay` of `data`."""
    log = data / "mainstay.log"
    port = dev_cluster_port(nodes)
    command: list[str | Path]
    if nodes == 1:
        command = [binary, "server", "start", "--data-dir", data / "mainstay", "--listen", f"127.0.0.1:{port}", "--log-level", "error"]
        command += ["--metrics-port", str(port + METRICS_OFFSET)] if with_metrics else []
    else:
        command = [binary, "cluster", "dev", "--nodes", str(nodes), "--port", str(port), "--headless", "--data-dir", data / "mainstay"]
    ports = range(port, port + nodes)
    metrics_ports = tuple(one + METRICS_OFFSET for one in ports if with_metrics)
    with running(command, log) as process:

        def serves() -> bool:
            if process.poll() is not None:
                raise SystemExit(f"Mainstay ended as soon as it began; it said:\n{log.read_text(errors='replace')[-2000:]}")
            return listening().issuperset(ports) and (nodes == 1 or "Ctrl-C" in log.read_text())

        until("Mainstay", serves, log)
        yield Subject([f"127.0.0.1:{one}" for one in ports], [process], metrics_ports=metrics_ports)


def say(binary: Path, *words: str | Path) -> str:
    """What a command of Mainstay answers."""
    ended = subprocess.run([binary, *words], capture_output=True, text=True)
    if ended.returncode:
        raise SystemExit(f"mainstay {words[0]} {words[1]}: {ended.stderr.strip()}")
    return ended.stdout


@contextmanager
def secured(binary: Path, data: Path, *, with_keys: bool) -> Iterator[Subject]:
    """A single node of ours with TLS, and with API keys that it asks for."""
    certs, directory, log, port = data / "certs", data / "mainstay", data / "mainstay.log", free_port()
    say(binary, "certs", "create-ca", "--dir", certs)
    say(binary, "certs", "create-node", "one", "--dir", certs, "--to", certs / "one")
    flags: list[str | Path] = ["--listen", f"127.0.0.1:{port}", "--certs-dir", certs / "one", "--log-level", "error"]
    with running([binary, "server", "start", "--data-dir", directory, *flags], log) as process:
        until("Mainstay", lambda: listens(port) and (directory / "admin.sock").exists(), log)
        credentials: tuple[str | Path, ...] = ("-authority", certs / "one" / "ca.crt")
        if with_keys:
            said = say(binary, "auth", "key", "create", "compare", "--grant", "cluster:admin", "--ttl", "1d", "-o", "json", "--data-dir", directory)
            say(binary, "auth", "enforce", "--data-dir", directory)
            credentials += ("-key", json.loads(said)["key"])
        yield Subject([f"127.0.0.1:{port}"], [process], credentials)
