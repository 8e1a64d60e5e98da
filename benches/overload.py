"""What a server completes when it is given more than it can do.

    tests/venv python benches/overload.py --server path/to/mainstay [--clients 64 320 2048] [--times 2 5] [--small] [--twin] [--nodes 3] [--rounds 5]

First come more and more clients that wait for their results. Then a process of its own starts a multiple of the best rate, whatever becomes of it.
Each line has a new server. Whoever floods shares this machine, and takes processor time from server and workers.

On one machine the workers are at their limit before the server is. With --small it is the server: it has a part of one core, and the load has the others.

A machine may change its speed by more than a flood costs. With --twin a second server works at its best rate beside the flooded one, at the same time, and
is what that is compared with.
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path

from load import Figures, await_beginning, build, machine, measure, spread, started
from servers import Subject, cpu_and_memory, mainstay

WARMUP_S = 12
"""Until calls and sticky tasks time out, if they do."""
RIVALS = 4
"""Busy processes with which a small server shares its core."""
LOOKS = 10
"""How often rate and memory are told during a flood."""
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
def some_servers(count: int, binary: Path, nodes: int = 1, *, is_small: bool) -> Iterator[list[Subject]]:
    with on_a_crowded_core() if is_small else nullcontext(), ExitStack() as running:
        scratch = [running.enter_context(tempfile.TemporaryDirectory(prefix="mainstay-overload-")) for _ in range(count)]
        subjects = [running.enter_context(mainstay(binary, nodes, Path(data))) for data in scratch]
        if is_small:
            os.sched_setaffinity(0, CORES[1:])
        yield subjects


@contextmanager
def a_server(given: argparse.Namespace, load: Path, clients: int) -> Iterator[tuple[Subject, Future[Figures] | None]]:
    """A new server, and with --twin what so many clients get of a second one meanwhile."""
    with ThreadPoolExecutor() as aside, some_servers(1 + given.twin, given.server, given.nodes, is_small=given.small) as (subject, *twins):
        of_twin = aside.submit(measure, twins[0], load, clients, given.seconds, WARMUP_S) if twins else None
        yield subject, of_twin
        if of_twin:
            of_twin.result()


@dataclass(frozen=True)
class Flood:
    """What callers have seen, and for each look the workflows completed a second and the memory."""

    calls: dict[str, float | str]
    rates: list[float]
    memory_mib: list[float]


def flooded(subject: Subject, load: Path, starts_per_second: float, seconds: int) -> Flood:
    command: list[str | Path] = [load, "-addresses", ",".join(subject.addresses), "-warmup", f"{WARMUP_S}s", "-duration", f"{seconds}s"]
    with started([*command, "-clients", "0", "-parts", str(LOOKS)]) as of_workers, started([*command, "-flood", str(starts_per_second)]) as of_callers:
        await_beginning(of_workers)
        await_beginning(of_callers)
        rates, memory = [], []
        for _ in range(LOOKS):
            rates.append(json.loads(of_workers.readline())["per_second"])
            memory.append(cpu_and_memory([subject.processes[0].pid])[1])
        return Flood(json.loads(of_callers.readline()), rates, memory)


def tell(flood: Flood, best: float) -> None:
    calls, completed = flood.calls, statistics.mean(flood.rates)
    print(f"{calls['offered_per_second']:>8.0f}{calls['started_per_second']:>9.0f}{completed:>11.0f}{best:>6.0f}{completed / best:>9.0%}"
          f"{calls['start_p99_ms']:>15.0f}{calls['refused']:>9}{calls['failed']:>8}{calls['cores']:>16.2f}  {calls.get('failure', '')}")
    for name, curve in ("completed", flood.rates), ("MiB", flood.memory_mib):
        print(f"{name:>17}, over time" + "".join(f"{value:>6.0f}" for value in curve), flush=True)


def one_round(given: argparse.Namespace, load: Path) -> list[float]:
    """Which part of the best rate is completed in each flood. Machines change their speed, so each round finds that rate anew."""
    print(f"{'clients':>8}{'completed':>11}{'processor ms':>14}{'99 % ms':>9}{'MiB':>6}", flush=True)
    rates, parts = [], []
    for clients in given.clients:
        with a_server(given, load, clients) as (subject, _):
            found = measure(subject, load, clients, given.seconds, WARMUP_S)
        rates.append((found.per_second, clients))
        print(f"{clients:>8}{found.per_second:>11.0f}{found.cpu_ms:>14.2f}{found.p99_ms:>9.0f}{found.memory_mib:>6.0f}", flush=True)
    best_before, clients = max(rates)
    print(f"{'offered':>8}{'started':>9}{'completed':>11}{'best':>6}{'of best':>9}{'start 99 % ms':>15}{'refused':>9}{'failed':>8}"
          f"{'callers, cores':>16}", flush=True)
    for times in given.times:
        with a_server(given, load, clients) as (subject, of_twin):
            flood = flooded(subject, load, best_before * times, given.seconds)
        best = of_twin.result().per_second if of_twin else best_before
        parts.append(statistics.mean(flood.rates) / best)
        tell(flood, best)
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
    parser.add_argument("--twin", action="store_true", help="measure the best rate during the flood, on a second server")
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
