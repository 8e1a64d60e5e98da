"""The same load on Mainstay, on Temporal's development server and on Restate, in turn, on this machine.

    cargo xtask compare [--load fan-out] [--clients 1 64] [--offer 50%] [--rounds 5] [--nodes 3] [--against restate]

What counts is the processor time that a server takes for a workflow: clients and workers share the machine, so rates depend on both. Each round
runs every server once, and the table shows medians with the least and the most. The peers are installed once, from the package registries.
A second table counts what Mainstay does for one workflow, in one further run for each number of clients. Every result is checked.
"""

import argparse
import itertools
import math
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import counts
from load import LOADS, SLEEPERS, Figures, machine, measure, sleeping, spread
from peers import install, restate, running_temporal, temporal
from servers import Subject, cpu_and_memory, mainstay, secured

# Starts a server in a directory.
Start = Callable[[Path], AbstractContextManager[Subject]]


@dataclass(frozen=True)
class Demand:
    """Either clients that each wait for their workflow, or workflows that arrive at random."""

    clients: int = 0
    offered_per_second: float | None = None

    def __str__(self) -> str:
        return f"{self.clients} clients" if self.offered_per_second is None else f"{self.offered_per_second:.4g} a second offered"


@dataclass(frozen=True)
class Offer:
    """A value of --offer."""

    number: float
    is_percent: bool


@dataclass
class Rounds:
    """What one server has done under one demand."""

    figures: list[Figures] = field(default_factory=list)
    relative_cpu: list[float] = field(default_factory=list)


Results = dict[tuple[Demand, str], Rounds]


@contextmanager
def relative_cpu(subject: Subject, ratios: list[float]) -> Iterator[None]:
    """Adds the server's CPU time in the block, divided by that of clients and workers. A machine that changes its speed changes both."""

    def seconds() -> tuple[float, float]:
        server, everything = (cpu_and_memory(roots)[0] for roots in (subject.pids, [os.getpid(), *subject.pids]))
        own = os.times()
        return server, everything - server - own.user - own.system

    before = seconds()
    yield
    server, load = (end - begin for begin, end in zip(before, seconds(), strict=True))
    ratios.append(server / load if load > 0 else math.nan)


def run_rounds(given: argparse.Namespace, starts: dict[str, Start], load: Path, demands: list[Demand]) -> Results:
    results: Results = {(demand, name): Rounds() for demand in demands for name in starts}

    # Each demand has a new server, unless that must be filled with sleepers first, which takes minutes.
    turns = [demands] if given.sleepers and demands else [[demand] for demand in demands]

    for number, turn in itertools.product(range(given.rounds), turns):
        # The order alternates, so that no server always runs first.
        for name, start in reversed(starts.items()) if number % 2 else starts.items():
            with (
                tempfile.TemporaryDirectory(prefix="mainstay-compare-") as data,
                start(Path(data)) as subject,
                # A server that was running already has kept its sleepers.
                sleeping(subject, load, 0 if subject.foreign_pids else given.sleepers),
            ):
                for demand in turn:
                    rounds = results[demand, name]
                    observer = relative_cpu(subject, rounds.relative_cpu)
                    figures = measure(subject, load, demand.clients, given.seconds, given.warmup, observer, given.load, demand.offered_per_second)

                    rounds.figures.append(figures)
                    print(f"round {number + 1}, {demand}, {name}: {figures.cpu_ms:.2f} ms, {figures.per_second:.1f} a second", flush=True)
    return results


def relative_demands(percentages: list[float], results: Results) -> list[Demand]:
    """A percentage is of the highest throughput of the slowest server, so that all can bear the load."""
    highest: dict[str, float] = {}
    for (_, name), rounds in results.items():
        highest[name] = max(highest.get(name, 0.0), median(run.per_second for run in rounds.figures))

    return [Demand(offered_per_second=min(highest.values()) * percent / 100) for percent in percentages]


def count_work(given: argparse.Namespace, load: Path) -> dict[tuple[int, str], counts.Counts]:
    counted = {}
    binaries = {"mainstay": given.server} | ({"before": given.before} if given.before else {})
    for clients, (name, binary) in itertools.product(given.clients, binaries.items()):
        with tempfile.TemporaryDirectory(prefix="mainstay-compare-") as data:
            counted[clients, name] = counts.count(binary, given.nodes, Path(data), load, clients, given.seconds, given.load)
    return counted


def table(results: Results) -> Iterator[str]:
    yield "| demand | server | processor ms a workflow | times Mainstay's | workflows a second | median ms | 99 % within ms | MiB | workflows a round |"
    yield "|---|---|---|---|---|---|---|---|---|"
    for (demand, name), rounds in results.items():
        runs = rounds.figures
        ours = median(run.cpu_ms for run in results[demand, "mainstay"].figures)
        cells = [
            spread([run.cpu_ms for run in runs], 2),
            f"{median(run.cpu_ms for run in runs) / ours:.2f}" if ours else "-",
            spread([run.per_second for run in runs], 1),
            spread([run.median_ms for run in runs], 1),
            spread([run.p99_ms for run in runs], 1),
            spread([run.memory_mib for run in runs], 0),
            f"{median(run.completed for run in runs):.0f}",
        ]
        yield f"| {demand} | {name} | {' | '.join(cells)} |"


def changes_since_before(results: Results) -> Iterator[str]:
    for (demand, name), rounds in results.items():
        if name == "before":
            changes = [now / before for now, before in zip(results[demand, "mainstay"].relative_cpu, rounds.relative_cpu, strict=True)]
            yield f"{demand}: {spread(changes, 2)} times the CPU of --before, each relative to its clients and workers"


def at_least(least: int) -> Callable[[str], int]:
    def whole_number(text: str) -> int:
        if int(text) < least:
            raise argparse.ArgumentTypeError(f"must be at least {least}, got {text}")
        return int(text)

    return whole_number


def rate(text: str) -> Offer:
    number = float(text.removesuffix("%"))
    if not 0 < number < math.inf:
        raise argparse.ArgumentTypeError(f"must be above 0, got {text}")
    return Offer(number, text.endswith("%"))


def arguments() -> argparse.Namespace:
    loads = "In each load, a workflow has:\n" + "\n".join(f"  {name:<17}{load.description}" for name, load in LOADS.items())
    parser = argparse.ArgumentParser(prog="cargo xtask compare", description=__doc__, epilog=loads, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--server", type=Path, required=True, help="the binary of Mainstay")
    add("--before", type=Path, help="another binary of Mainstay, to see what a change did")
    add("--secured", action="store_true", help="also with TLS, and with TLS and API keys")
    add("--load", choices=LOADS, default="steps", help="see below; the first five run on Restate too")
    add("--sleepers", type=at_least(0), help=f"workflows that sleep meanwhile; by default {SLEEPERS:,} with `timers`, and otherwise none")
    add("--clients", type=at_least(1), nargs="*", default=[1, 16, 64])
    add("--offer", type=rate, nargs="+", default=[], metavar="RATE",
        help="then offers all servers the same load: workflows a second, or with %% a share of the slowest one's throughput")
    add("--rounds", type=at_least(1), default=5)
    add("--seconds", type=at_least(1), default=10)
    add("--warmup", type=at_least(0), default=3, metavar="SECONDS")
    add("--no-counts", action="store_true", help="leaves out the second table")
    add("--nodes", type=int, choices=[1, 3], default=1, help="Temporal's development server has one node only")
    add("--against", nargs="*", choices=["temporal", "restate"], help="by default those that can run the load")
    add("--temporal-address", nargs="+", metavar="HOST:PORT", help="also measures a Temporal that runs on this machine already")
    add("--temporal-pids", type=at_least(1), nargs="+", metavar="PID", help="its processes and those of its database; their descendants count too")
    add("--temporal-namespace", metavar="NAME", help="where the load runs on it; `default` unless given")
    given = parser.parse_args()

    if bool(given.temporal_address) != bool(given.temporal_pids) or (given.temporal_namespace and not given.temporal_address):
        parser.error("a Temporal that runs already needs both --temporal-address and --temporal-pids")
    if not given.clients and (not given.offer or any(offer.is_percent for offer in given.offer)):
        parser.error("--clients needs a number, unless --offer gives workflows a second")
    if given.sleepers is None:
        given.sleepers = SLEEPERS if LOADS[given.load].has_sleepers else 0
    return given


def peers_to_start(given: argparse.Namespace) -> list[str]:
    hindrances = {}
    if given.nodes > 1:
        hindrances["temporal"] = "its development server has one node only"
    if not LOADS[given.load].on_restate:
        hindrances["restate"] = f"the load {given.load} is not written for it"

    for peer in hindrances.keys() & set(given.against or []):
        print(f"{peer} is left out: {hindrances[peer]}", file=sys.stderr)
    wanted = ["temporal", "restate"] if given.against is None else given.against
    return [peer for peer in wanted if peer not in hindrances]


def servers_to_start(given: argparse.Namespace, peers: list[str]) -> dict[str, Start]:
    starts: dict[str, Start] = {"mainstay": lambda data: mainstay(given.server, given.nodes, data)}
    if given.before:
        starts["before"] = lambda data: mainstay(given.before, given.nodes, data)
    if given.secured:
        starts["with TLS"] = lambda data: secured(given.server, data, with_keys=False)
        starts["with TLS and keys"] = lambda data: secured(given.server, data, with_keys=True)
    if "temporal" in peers:
        starts["temporal"] = temporal
    if "restate" in peers:
        starts["restate"] = lambda data: restate(given.nodes, data)
    return starts


def main() -> None:
    given = arguments()
    peers = peers_to_start(given)
    starts = servers_to_start(given, peers)
    load = install(peers)

    with ExitStack() as stack:
        if given.temporal_address:
            foreign = running_temporal(given.temporal_address, given.temporal_pids, given.temporal_namespace or "default")
            stack.enter_context(sleeping(foreign, load, given.sleepers))
            starts["running Temporal"] = lambda _: nullcontext(foreign)

        absolute = [Demand(clients) for clients in given.clients]
        absolute += [Demand(offered_per_second=offer.number) for offer in given.offer if not offer.is_percent]
        results = run_rounds(given, starts, load, absolute)

        percentages = [offer.number for offer in given.offer if offer.is_percent]
        results |= run_rounds(given, starts, load, relative_demands(percentages, results))
    counted = {} if given.no_counts else count_work(given, load)

    beside = f" ({given.sleepers:,} sleep)" if given.sleepers else ""
    print(f"\n{given.nodes} node(s), load {given.load}: {LOADS[given.load].description}{beside}; {machine()}; medians of {given.rounds}\n")
    print("\n".join([*table(results), "", *(counts.table(counted) if counted else []), *changes_since_before(results)]))


if __name__ == "__main__":
    main()
