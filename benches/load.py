"""Load on a server by Temporal's Go SDK, and what it costs the server."""

import json
import os
import platform
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from servers import Subject, cpu_and_memory

SOURCE = Path(__file__).resolve().parent / "compare"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstay" / "compare"
ACTIVITIES = 3
SLEEPERS = 100_000
# A server has settled when it takes less than this share of a core for a second. It is not waited for any longer than that many seconds.
SETTLED_CORES = 0.1
SETTLES_WITHIN_S = 30


@dataclass(frozen=True)
class Load:
    description: str
    workflow: str
    """The load program's name for it."""
    runs: int = 1
    """How many runs one workflow has, with its children."""
    is_long: bool = False
    """A workflow can take a large part of the measured time, so only whole ones are measured."""
    has_sleepers: bool = False
    on_restate: bool = True


# What `--load` chooses.
LOADS = {
    "steps": Load("three activities", "steps"),
    "payloads": Load("50 KB into and out of itself and each of three activities", "payloads"),
    "fan-out": Load("50 children at once, each with one activity", "fan-out", runs=51, is_long=True),
    "messages": Load("50 signals and 50 updates from its client, and 49 queries between them", "messages", is_long=True),
    "timers": Load("ten timers of 100 ms, beside workflows that sleep", "timers", is_long=True, has_sleepers=True),
    "children": Load("three children, each with a timer and a signal", "children", runs=4, on_restate=False),
    "python": Load("three activities on a worker of the Python SDK", "steps", on_restate=False),
    "training": Load("an order, which trains the packaged build", "training", on_restate=False),
    "training-claims": Load("a claim, which trains the packaged build", "training-claims", runs=2, on_restate=False),
}


@dataclass(frozen=True)
class Figures:
    cpu_ms: float
    per_second: float
    median_ms: float
    p99_ms: float
    memory_mib: float
    completed: int


def build() -> Path:
    """The load program."""
    if not shutil.which("go"):
        raise SystemExit("Go is missing, which compiles the load program: install it from https://go.dev/dl")
    CACHE.mkdir(parents=True, exist_ok=True)
    program = CACHE / "load"
    if subprocess.run(["go", "build", "-o", program, "."], cwd=SOURCE).returncode:
        raise SystemExit(f"Go did not compile the load program in {SOURCE}")
    return program


@contextmanager
def started(command: list[str | Path]) -> Iterator[IO[str]]:
    """What a load program prints. It ends with the block."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            yield process.stdout
        finally:
            process.kill()


def await_beginning(printed: IO[str]) -> None:
    if printed.readline() != "begin\n":
        raise SystemExit("the load did not begin")


@contextmanager
def python_worker(subject: Subject) -> Iterator[None]:
    with started([sys.executable, SOURCE / "worker.py", *subject.addresses]) as printed:
        await_beginning(printed)
        yield


def command_for(subject: Subject, load: Path) -> list[str | Path]:
    return [load, "-addresses", ",".join(subject.addresses), *subject.credentials]


def settle(subject: Subject) -> None:
    """Waits for the compactions and other work that earlier load has left."""
    for _ in range(SETTLES_WITHIN_S):
        before, _memory = cpu_and_memory(subject.pids)
        time.sleep(1)
        if cpu_and_memory(subject.pids)[0] - before < SETTLED_CORES:
            return


@contextmanager
def sleeping(subject: Subject, load: Path, count: int) -> Iterator[None]:
    """So many workflows sleep during the block. On a server that outlives the measurement they are terminated afterwards."""
    if not count:
        yield
        return

    command = [*command_for(subject, load), "-sleepers", str(count), "-prefix", f"compare-sleeper-{time.time_ns()}"]
    try:
        if subprocess.run(command).returncode:
            raise SystemExit("the workflows that sleep could not be started")
        settle(subject)
        yield
    finally:
        if subject.foreign_pids and subprocess.run([*command, "-terminate", "-workers=false"]).returncode:
            print("workflows of the type Sleeper may be left on the server: terminate them", file=sys.stderr)


def measure(
    subject: Subject,
    load: Path,
    clients: int,
    seconds: int,
    warmup_s: int = 3,
    observer: AbstractContextManager[None] | None = None,
    kind: str = "steps",
    offered_per_second: float | None = None,
) -> Figures:
    """`observer` is entered for the measured time. With `offered_per_second`, workflows arrive at random in place of the clients."""
    is_whole = LOADS[kind].is_long or offered_per_second is not None
    command = [*command_for(subject, load), "-workflow", LOADS[kind].workflow, "-activities", str(ACTIVITIES)]
    command += ["-clients", str(clients)] if offered_per_second is None else ["-offer", str(offered_per_second)]
    command += ["-warmup", f"{warmup_s}s", "-duration", f"{seconds}s", f"-whole={is_whole}", f"-workers={kind != 'python'}"]

    with python_worker(subject) if kind == "python" else nullcontext(), started(command) as printed:
        await_beginning(printed)
        before, _ = cpu_and_memory(subject.pids)
        busy_memory = 0.0
        with observer or nullcontext():
            # The server is idle when the last whole workflow has ended, so its memory is also read while new ones still begin.
            if is_whole:
                time.sleep(seconds * 0.75)
                _, busy_memory = cpu_and_memory(subject.pids)
            found = json.loads(printed.readline() or "{}")
        after, memory = cpu_and_memory(subject.pids)
        # Its workers take their leave.
        printed.read()

    if found.get("failed"):
        raise SystemExit(f"{found['failed']} workflows failed: {found['failure']}")
    if not found.get("completed"):
        raise SystemExit(f"no workflow completed in {seconds} s")
    cpu_ms = (after - before) * 1000 / found["completed"]
    return Figures(cpu_ms, found["per_second"], found["median_ms"], found["p99_ms"], max(memory, busy_memory), found["completed"])


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def machine() -> str:
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return f"{os.cpu_count()} cores, {memory:.0f} GiB, {platform.machine()}"
