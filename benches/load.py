"""Load on a server by Temporal's Go SDK, and what it costs the server."""

import json
import os
import platform
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from servers import Subject, cpu_and_memory

SOURCE = Path(__file__).resolve().parent / "compare"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstay" / "compare"
ACTIVITIES = 3
# What `--load` chooses, and the load program's flags for it.
KINDS = {
    "steps": [],
    "payloads": ["-workflow", "payloads"],
    "children": ["-workflow", "children"],
    "python": ["-workers=false"],
    "training": ["-workflow", "training"],
}


@dataclass(frozen=True)
class Figures:
    cpu_ms: float
    per_second: float
    median_ms: float
    p99_ms: float
    memory_mib: float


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


def measure(
    subject: Subject,
    load: Path,
    clients: int,
    seconds: int,
    warmup_s: int = 3,
    observer: AbstractContextManager[None] | None = None,
    kind: str = "steps",
) -> Figures:
    """`observer` is entered for the measured time."""
    roots = [process.pid for process in subject.processes]
    command: list[str | Path] = [load, "-addresses", ",".join(subject.addresses), "-clients", str(clients), "-activities", str(ACTIVITIES), "-duration", f"{seconds}s"]
    command += ["-warmup", f"{warmup_s}s", *KINDS[kind], *subject.credentials]
    with python_worker(subject) if kind == "python" else nullcontext(), started(command) as printed:
        await_beginning(printed)
        before, _ = cpu_and_memory(roots)
        with observer or nullcontext():
            found = json.loads(printed.readline() or "{}")
        after, memory = cpu_and_memory(roots)
        # Its workers take their leave.
        printed.read()
    if not found.get("completed") or found["failed"]:
        raise SystemExit(f"{found.get('failed')} workflows failed: {found.get('failure')}")
    return Figures((after - before) * 1000 / found["completed"], found["per_second"], found["median_ms"], found["p99_ms"], memory)


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def machine() -> str:
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return f"{os.cpu_count()} cores, {memory:.0f} GiB, {platform.machine()}"
