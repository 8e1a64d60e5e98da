"""What a server completes when it is given more than it can do.

    tests/venv python benches/overload.py --server path/to/mainstay [--clients 64 320 2048] [--times 2 5]

First come more and more clients that wait for their results. Then a process of its own starts a multiple of the best rate, whatever becomes of it.
Each line has a new server. Whoever floods shares this machine, and takes processor time from server and workers.
"""

import argparse
import json
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from load import await_beginning, build, machine, measure, started
from servers import Subject, cpu_and_memory, mainstay

WARMUP_S = 12
"""Until calls and sticky tasks time out, if they do."""


@contextmanager
def a_server(binary: Path) -> Iterator[Subject]:
    with tempfile.TemporaryDirectory(prefix="mainstay-overload-") as scratch, mainstay(binary, 1, Path(scratch)) as subject:
        yield subject


def flooded(subject: Subject, load: Path, best: float, times: float, seconds: int) -> str:
    command = [load, "-addresses", subject.addresses[0], "-warmup", f"{WARMUP_S}s", "-duration", f"{seconds}s"]
    with started([*command, "-clients", "0"]) as of_workers, started([*command, "-flood", str(best * times)]) as of_callers:
        await_beginning(of_workers)
        await_beginning(of_callers)
        completed, calls = json.loads(of_workers.readline())["per_second"], json.loads(of_callers.readline())
        _, memory = cpu_and_memory([subject.processes[0].pid])
    return (f"{calls['offered_per_second']:>8.0f}{calls['started_per_second']:>9.0f}{completed:>11.0f}{completed / best:>9.0%}"
            f"{calls['start_p99_ms']:>15.0f}{calls['refused']:>9}{calls['failed']:>8}{memory:>6.0f}  {calls.get('failure', '')}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--clients", type=int, nargs="+", default=[64, 320, 2048])
    parser.add_argument("--times", type=float, nargs="*", default=[2, 5], help="multiples of the best rate")
    parser.add_argument("--seconds", type=int, default=15)
    given = parser.parse_args()
    load, best = build(), 0.0
    print(f"{machine()}; rates are of a second\n{'clients':>8}{'completed':>11}{'processor ms':>14}{'99 % ms':>9}{'MiB':>6}", flush=True)
    for clients in given.clients:
        with a_server(given.server) as subject:
            found = measure(subject, load, clients, given.seconds, WARMUP_S)
        best = max(best, found.per_second)
        print(f"{clients:>8}{found.per_second:>11.0f}{found.cpu_ms:>14.2f}{found.p99_ms:>9.0f}{found.memory_mib:>6.0f}", flush=True)
    print(f"{'offered':>8}{'started':>9}{'completed':>11}{'of best':>9}{'start 99 % ms':>15}{'refused':>9}{'failed':>8}{'MiB':>6}", flush=True)
    for times in given.times:
        with a_server(given.server) as subject:
            print(flooded(subject, load, best, times, given.seconds), flush=True)


if __name__ == "__main__":
    main()
