"""What a server completes when it is given more than it can do.

    tests/venv python benches/overload.py --server path/to/mainstay [--clients 64 320 2048] [--times 2 5] [--small] [--nodes 3] [--rounds 5]

First come more and more clients that wait for their results. Then a process of its own starts a multiple of the best rate, whatever becomes of it.
Each line has a new server. Whoever floods shares this machine, and takes processor time from server and workers.

On one machine the workers are at their limit before the server is. With --small it is the server: it has a part of one core, and the load has the others.
"""

import argparse
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path

from load import await_beginning, build, machine, measure, spread, started
from servers import Subject, cpu_and_memory, mainstay

WARMUP_S = 12
"""Until calls and sticky tasks time out, if they do."""
RIVALS = 4
"""Busy processes with which a small server shares its core."""
LOOKS = 4
"""How often the memory is told during a flood."""
CORES = sorted(os.sched_getaffinity(0))


@contextmanager
def on_a_crowded_core() -> Iterator[None]:
    """What begins in the block runs on the first core, beside its rivals."""
    os.sched_setaffinity(0, CORES[:1])
    # They end by themselves if this process is killed.
    busy = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
    with ExitStack() as rivals:
        for _ in range(RIVALS):
            rivals.enter_context(started([sys.executable, "-c", busy]))
        yield


@contextmanager
def a_server(binary: Path, nodes: int = 1, *, is_small: bool) -> Iterator[Subject]:
    place = on_a_crowded_core() if is_small else nullcontext()
    with place, tempfile.TemporaryDirectory(prefix="mainstay-overload-") as scratch, mainstay(binary, nodes, Path(scratch)) as subject:
        if is_small:
            os.sched_setaffinity(0, CORES[1:])
        yield subject


def flooded(subject: Subject, load: Path, best: float, times: float, seconds: int) -> tuple[float, str]:
    """Which part of the best rate is completed, and a line of the table."""
    command = [load, "-addresses", ",".join(subject.addresses), "-warmup", f"{WARMUP_S}s", "-duration", f"{seconds}s"]
    with started([*command, "-clients", "0"]) as of_workers, started([*command, "-flood", str(best * times)]) as of_callers:
        await_beginning(of_workers)
        await_beginning(of_callers)
        memory = ""
        for _ in range(LOOKS):
            time.sleep(seconds / LOOKS)
            memory += f"{cpu_and_memory([subject.processes[0].pid])[1]:>6.0f}"
        completed, calls = json.loads(of_workers.readline())["per_second"], json.loads(of_callers.readline())
    line = (f"{calls['offered_per_second']:>8.0f}{calls['started_per_second']:>9.0f}{completed:>11.0f}{completed / best:>9.0%}"
            f"{calls['start_p99_ms']:>15.0f}{calls['refused']:>9}{calls['failed']:>8}{calls['cores']:>16.2f}{memory}  {calls.get('failure', '')}")
    return completed / best, line


def one_round(given: argparse.Namespace, load: Path) -> list[float]:
    """Which part of the best rate is completed in each flood. Machines change their speed, so each round finds that rate anew."""
    print(f"{'clients':>8}{'completed':>11}{'processor ms':>14}{'99 % ms':>9}{'MiB':>6}", flush=True)
    best, parts = 0.0, []
    for clients in given.clients:
        with a_server(given.server, given.nodes, is_small=given.small) as subject:
            found = measure(subject, load, clients, given.seconds, WARMUP_S)
        best = max(best, found.per_second)
        print(f"{clients:>8}{found.per_second:>11.0f}{found.cpu_ms:>14.2f}{found.p99_ms:>9.0f}{found.memory_mib:>6.0f}", flush=True)
    print(f"{'offered':>8}{'started':>9}{'completed':>11}{'of best':>9}{'start 99 % ms':>15}{'refused':>9}{'failed':>8}"
          f"{'callers, cores':>16}   MiB, over time", flush=True)
    for times in given.times:
        with a_server(given.server, given.nodes, is_small=given.small) as subject:
            part, line = flooded(subject, load, best, times, given.seconds)
        parts.append(part)
        print(line, flush=True)
    return parts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--clients", type=int, nargs="+", default=[64, 320, 2048])
    parser.add_argument("--times", type=float, nargs="*", default=[2, 5], help="multiples of the best rate")
    parser.add_argument("--seconds", type=int, default=15)
    parser.add_argument("--nodes", type=int, default=1, help="of a cluster, all on this machine")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--small", action="store_true", help="give the server so little that it is at its limit first")
    given = parser.parse_args()
    if given.small and not CORES[1:]:
        parser.error("--small needs two cores")
    load = build()
    print(f"{machine()}; rates are of a second", flush=True)
    rounds = [one_round(given, load) for _ in range(given.rounds)]
    for times, parts in zip(given.times, zip(*rounds, strict=True), strict=True):
        print(f"offered {times:g} times its best rate, it completes {spread([100 * part for part in parts], 0)} % of that")


if __name__ == "__main__":
    main()
