"""Plots latency against offered load for one node of Mainstay, Restate and Temporal's development server.

    tests/venv python benches/latency.py --server path/to/mainstay [--output docs/using/latency.svg]

Workflows arrive at random times, whether or not earlier ones have ended. The servers take turns at each rate, on a new data directory.
A server's curve ends where its median exceeds a second.
"""

import argparse
import json
import math
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from load import machine, measure
from peers import install, restate, temporal
from servers import Subject, mainstay

RATES = [10, 25, 50, 100, 200, 300, 400, 500, 600, 800, 1200, 1600, 2400, 3200]
SATURATED_MS = 1000
COLOURS = ["#0072b2", "#d55e00", "#009e73"]
LEFT, TOP, WIDTH, HEIGHT = 70, 50, 600, 300
DECADES = 4


class Point(NamedTuple):
    rate: int
    median_ms: float
    p99_ms: float


def offer(subject: Subject, load: Path, rate: int, seconds: int) -> Point:
    # Restate takes calls before it serves them, and the backlog of its start would be measured.
    measure(subject, load, 8, 1, warmup_s=2)
    command: list[str | Path] = [load, "-addresses", subject.addresses[0], "-offer", str(rate), "-warmup", "1s", "-duration", f"{seconds}s"]
    found = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=seconds + 60).stdout)
    if found["failed"]:
        print(f"{found['failed']} workflows failed: {found['failure']}")
    return Point(rate, found["median_ms"], found["p99_ms"])


def plot(curves: dict[str, list[Point]]) -> Iterator[str]:
    """The lines of an SVG file."""
    highest = max(point.rate for points in curves.values() for point in points)

    def x(rate: int) -> int:
        return round(LEFT + WIDTH * rate / highest)

    def y(ms: float) -> int:
        return round(TOP + HEIGHT * (1 - math.log10(max(ms, 1)) / DECADES))

    yield f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {LEFT + WIDTH + 30} {TOP + HEIGHT + 55}" font-family="sans-serif" font-size="13">'
    yield '<rect width="100%" height="100%" fill="white"/>'
    for ms in (10**decade for decade in range(DECADES + 1)):
        yield f'<path d="M{LEFT} {y(ms)}h{WIDTH}" stroke="#ddd"/><text x="{LEFT - 6}" y="{y(ms) + 4}" text-anchor="end">{ms:,}</text>'
    for rate in range(0, highest + 1, 100 * math.ceil(highest / 800)):
        yield f'<text x="{x(rate)}" y="{TOP + HEIGHT + 18}" text-anchor="middle">{rate}</text>'
    yield f'<text x="{LEFT + WIDTH // 2}" y="{TOP + HEIGHT + 42}" text-anchor="middle">offered workflows per second ({machine()})</text>'
    yield f'<text transform="translate(14 {TOP + HEIGHT // 2}) rotate(-90)" text-anchor="middle">latency, ms: p50 solid, p99 dashed</text>'
    for number, ((name, points), colour) in enumerate(zip(curves.items(), COLOURS, strict=True)):
        yield f'<text x="{LEFT + 110 * number}" y="28" fill="{colour}" font-weight="bold">{name}</text>'
        for values, dashes in ([point.median_ms for point in points], "none"), ([point.p99_ms for point in points], "5 4"):
            line = " ".join(f"{x(point.rate)},{y(ms)}" for point, ms in zip(points, values, strict=True))
            yield f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}"/>'
        yield from (f'<circle cx="{x(point.rate)}" cy="{y(point.median_ms)}" r="3" fill="{colour}"/>' for point in points)
    yield "</svg>"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--output", type=Path, default=Path("latency.svg"))
    parser.add_argument("--seconds", type=int, default=6, help="at each rate")
    given, load = parser.parse_args(), install(["restate"])
    starts: dict[str, Callable[[Path], AbstractContextManager[Subject]]] = {
        "Mainstay": lambda data: mainstay(given.server, 1, data),
        "Restate": lambda data: restate(1, data),
        "Temporal's development server": temporal,
    }
    curves: dict[str, list[Point]] = {name: [] for name in starts}
    for rate in RATES:
        for name, points in curves.items():
            if not points or points[-1].median_ms < SATURATED_MS:
                with tempfile.TemporaryDirectory(prefix="mainstay-latency-") as data, starts[name](Path(data)) as subject:
                    points.append(offer(subject, load, rate, given.seconds))
                print(f"{name}, {rate} a second: p50 {points[-1].median_ms:.1f} ms, p99 {points[-1].p99_ms:.1f} ms", flush=True)
    given.output.write_text("\n".join(plot(curves)) + "\n")


if __name__ == "__main__":
    main()
