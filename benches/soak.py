"""Whether a server stays as fast as it was: full load for a long time, while a million workflows wait for their timers.

    tests/venv python benches/soak.py --server path/to/mainstay [--minutes 30] [--timers 1000000]

A line a minute tells rate, waiting time, memory and disk. At its end the server is killed and started again: its start, and the memory that it takes
before anybody asks for anything.
"""

import argparse
import re
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from load import build, machine, measure
from servers import Subject, cpu_and_memory, mainstay, say

WAITS_S = 7 * 24 * 3600
SETTLES_S = 5


def disk_mib(data: Path) -> float:
    """What the files of the data directory take."""
    return sum(file.stat().st_blocks for file in data.rglob("*") if file.is_file()) / 2**11


def memory_by_part(subject: Subject) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{subject.metrics_ports[0]}/metrics", timeout=30) as answer:
        parts = re.findall(r'^mainstay_memory_used_bytes{.*part="(\w+)".*} (\S+)$', answer.read().decode(), re.M)
    return "MiB by part: " + ", ".join(f"{part} {float(used) / 2**20:.0f}" for part, used in parts if float(used) >= 2**19)


def with_timers(server: Path, subject: Subject, count: int) -> float:
    """Starts workflows that have nothing to do for a week. Answers how long that took."""
    began = time.monotonic()
    say(server, "bench", "--address", subject.addresses[0], "--clients", "256", "--open", str(count), "--open-delay", str(WAITS_S), "--count", "1")
    return time.monotonic() - began


def minutes(subject: Subject, load: Path, data: Path, given: argparse.Namespace) -> Iterator[str]:
    yield f"{'minute':>7}{'a second':>10}{'processor ms':>14}{'median ms':>11}{'99 % ms':>9}{'MiB':>7}{'disk MiB':>10}"
    for minute in range(1, given.minutes + 1):
        found = measure(subject, load, given.clients, 57)
        yield (f"{minute:>7}{found.per_second:>10.0f}{found.cpu_ms:>14.2f}{found.median_ms:>11.0f}{found.p99_ms:>9.0f}{found.memory_mib:>7.0f}"
               f"{disk_mib(data):>10.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--minutes", type=int, default=30)
    parser.add_argument("--timers", type=int, default=1_000_000)
    parser.add_argument("--clients", type=int, default=64)
    given = parser.parse_args()
    load = build()
    print(machine(), flush=True)
    with tempfile.TemporaryDirectory(prefix="mainstay-soak-") as scratch:
        data = Path(scratch)
        with mainstay(given.server, 1, data, with_metrics=True) as subject:
            if given.timers:
                took = with_timers(given.server, subject, given.timers)
                memory = cpu_and_memory([subject.processes[0].pid])[1]
                print(f"{given.timers:,} workflows with timers began in {took:.0f} s; {memory:.0f} MiB of memory, {disk_mib(data):.0f} MiB of disk", flush=True)
            for line in minutes(subject, load, data, given):
                print(line, flush=True)
            print(memory_by_part(subject))
            subject.processes[0].kill()
            subject.processes[0].wait()
        began = time.monotonic()
        with mainstay(given.server, 1, data) as subject:
            say(given.server, "cluster", "status", "--address", subject.addresses[0])
            took = time.monotonic() - began
            time.sleep(SETTLES_S)
            spent, memory = cpu_and_memory([subject.processes[0].pid])
            print(f"after a kill it serves again in {took:.1f} s, with {memory:.0f} MiB of memory and {spent:.1f} s of processor time")


if __name__ == "__main__":
    main()
