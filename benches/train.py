"""The loads by which `cargo xtask guided` optimises the server of a release.

What runs here becomes faster, and what never runs here is compiled to be small. So a new way that is taken often needs a load here.
No workflow that `cargo xtask compare` measures may run here.
"""

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from load import await_beginning, build, measure, started
from servers import Subject, mainstay, say, secured

SECONDS = 6
# The loads of the Go SDK that run here.
ORDERS = "training"
CLAIMS = "training-claims"
# Workflows as the Go SDK's load does not make them. None has three activities, as the measured ones do.
OTHER_WORKFLOWS = [
    ["--count", "200", "--activities", "2", "--payload", "20000", "--no-sticky"],
    ["--count", "12", "--activities", "40", "--clients", "4"],
    ["--count", "200", "--activities", "4", "--types", "8", "--search-attributes", "3", "--open", "2000", "--open-delay", "2", "--lists"],
]


@contextmanager
def scratch() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="mainstay-train-") as directory:
        yield Path(directory)


def work(server: Path, subject: Subject, load: Path) -> None:
    for clients in (2, 48):
        measure(subject, load, clients, SECONDS, warmup_s=0, kind=ORDERS)
    measure(subject, load, 16, SECONDS, warmup_s=0, kind=CLAIMS)
    for flags in OTHER_WORKFLOWS:
        say(server, "bench", "--address", subject.addresses[0], "--warmup", "0", *flags)


def flood(subject: Subject, load: Path) -> None:
    command: list[str | Path] = [load, "-addresses", subject.addresses[0], "-workflow", ORDERS, "-warmup", "0s", "-duration", f"{2 * SECONDS}s"]
    with started([*command, "-clients", "0"]), started([*command, "-flood", "2000"]) as printed:
        await_beginning(printed)
        printed.readline()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    server, load = parser.parse_args().server, build()
    with scratch() as data, mainstay(server, 1, data) as subject:
        work(server, subject, load)
        say(server, "backup", "create", data / "backup", "--address", subject.addresses[0])
        say(server, "backup", "restore", data / "backup", "--data-dir", data / "restored")
        flood(subject, load)
    with scratch() as data, mainstay(server, 3, data) as subject:
        work(server, subject, load)
    with scratch() as data, secured(server, data, with_keys=True) as subject:
        measure(subject, load, 16, SECONDS, warmup_s=0, kind=ORDERS)


if __name__ == "__main__":
    main()
