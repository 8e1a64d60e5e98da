"""What backups cost, and how fast a restore is.

    tests/venv python benches/backups.py [--only archiving | restores] [--rounds 5] [--mib 1000]

First the same load on a server that archives itself and on one that does not, in turn. Then restores of a backup and of an archive, each with ten times
as little data as well. The tables show medians with the least and the most.

Everything is in one temporary directory, so on one disk; TMPDIR chooses another. What is restored was written just before, so the system has most of it
in memory. Archives are read some 100 MiB ahead: that memory does not grow with the data shows above that, as with --mib 1000.
"""

import argparse
import asyncio
import calendar
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

import grpc
from calls import Server, repeat
from load import ACTIVITIES, Figures, build, machine, measure, spread
from servers import Subject, mainstay, running, say, until
from support import binary

ARCHIVED_WITHIN_S = 600.0
READ_WITHIN_S = 60.0
LOOK_EVERY_S = 0.01
LOG_SHARE = 0.4
"""How much is logged after a full copy, compared with it. The server makes a new copy when it is half as much."""


# --- archiving ---


@dataclass(frozen=True)
class Loaded:
    figures: Figures
    behind_s: float
    """How far the archive was behind at the end, if there is one."""
    standby_speed: float
    """The time of the load, divided by the time in which a standby then applied it."""


def status(server: Path, subject: Subject) -> dict[str, Any]:
    told: dict[str, Any] = json.loads(say(server, "backup", "status", "-o", "json", "--address", subject.addresses[0]))
    if told["problem"]:
        raise SystemExit(f"the archive has a problem: {told['problem']}")
    return told


def begin_archive(server: Path, subject: Subject, data: Path, every: str = "10s") -> str:
    """Answers the moment of the first full copy, once that is complete."""
    archive = data / "archive"
    archive.mkdir()
    say(server, "backup", "start", archive, "--every", every, "--address", subject.addresses[0])
    until("the first full copy", lambda: bool(status(server, subject)["spans"]), data / "mainstay.log", ARCHIVED_WITHIN_S)
    return str(status(server, subject)["spans"][0]["from"])


def follow(server: Path, data: Path, moment: str) -> float:
    """Runs a standby until it is past a moment, and answers the seconds."""
    directory, log, began = data / "standby", data / "standby.log", time.monotonic()

    def is_past() -> bool:
        told = subprocess.run([server, "standby", "status", "-o", "json", "--data-dir", directory], capture_output=True, check=False)
        return str(json.loads(told.stdout or "{}").get("restore_point") or "") > moment

    with running([server, "standby", "follow", data / "archive", "--data-dir", directory], log):
        until("the standby", is_past, log, ARCHIVED_WITHIN_S)
        return time.monotonic() - began


def under_load(server: Path, load: Path, data: Path, given: argparse.Namespace, *, archived: bool) -> Loaded:
    with mainstay(server, 1, data) as subject:
        # Both servers are as old and have done the same: a new one takes more time for a workflow.
        begin_archive(server, subject, data, given.every)
        if not archived:
            say(server, "backup", "stop", "--address", subject.addresses[0])
        else:
            follow(server, data, "")
        began = time.monotonic()
        figures = measure(subject, load, given.clients, given.seconds)
        loaded_s, ended = time.monotonic() - began, time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + 1))
        if not archived:
            return Loaded(figures, 0, 0)
        complete = status(server, subject)["complete_until"]
        behind_s = time.time() - calendar.timegm(time.strptime(complete[:19], "%Y-%m-%dT%H:%M:%S"))
        until("the archive", lambda: status(server, subject)["complete_until"] > ended, data / "mainstay.log", ARCHIVED_WITHIN_S)
    return Loaded(figures, behind_s, loaded_s / follow(server, data, ended))


MEASURES: dict[str, tuple[Callable[[Figures], float], int]] = {
    "workflows a second": (lambda figures: figures.per_second, 0),
    "99 % within ms": (lambda figures: figures.p99_ms, 1),
    "processor ms a workflow": (lambda figures: figures.cpu_ms, 2),
}


def archiving(server: Path, load: Path, scratch: Path, given: argparse.Namespace) -> Iterator[str]:
    """Yields the table, and then what it says."""
    runs: dict[bool, list[Loaded]] = {False: [], True: []}
    for number in range(given.rounds):
        # Neither is always the first.
        for archived in (False, True) if number % 2 == 0 else (True, False):
            data = scratch / f"load-{number}-{archived}"
            data.mkdir()
            run = under_load(server, load, data, given, archived=archived)
            shutil.rmtree(data)
            runs[archived].append(run)
            name = "with an archive" if archived else "without"
            print(f"round {number + 1}, {name}: {run.figures.per_second:.0f} a second, {run.figures.cpu_ms:.2f} ms", flush=True)
    yield f"| {given.clients} clients, {ACTIVITIES} activities a workflow | without an archive | with one | difference within a round, % |"
    yield "|---|---|---|---|"
    said = []
    for name, (of, digits) in MEASURES.items():
        without, with_archive = ([of(run.figures) for run in runs[key]] for key in (False, True))
        # The machine may do other things in another round.
        changes = [100 * (one / other - 1) for one, other in zip(with_archive, without, strict=True)]
        yield f"| {name} | {spread(without, digits)} | {spread(with_archive, digits)} | {spread(changes, 1)} |"
        is_clear = min(changes) > 0 or max(changes) < 0
        said.append(f"{name} {median(changes):+.1f} %" + ("" if is_clear else " (more in some rounds, less in others)"))
    behind = max(run.behind_s for run in runs[True])
    yield f"\nArchiving at full load: {', '.join(said)}. The archive was {behind:.0f} s behind at most."
    yield f"A standby applies the log {spread([run.standby_speed for run in runs[True]], 1)} times as fast as it was written."


# --- restores ---


@dataclass(frozen=True)
class Copies:
    """A backup, and an archive whose full copy has the same rows."""

    data: Path
    workflow_id: str
    rows: int
    mib: float
    copied_at: str
    logged_mib: float


@dataclass(frozen=True)
class Restored:
    seconds: float
    answered_s: float
    """From the beginning of the restore to the first answer of a server."""
    peak_mib: float
    commands: int


async def fill(subject: Subject, mib: float, payload: int) -> str:
    """Workflows with inputs that cannot be compressed. Answers the id of one of them."""
    server = Server(subject.addresses[0], subject.processes[0].pid)
    first = await server.start(data=os.urandom(payload))
    await repeat(round(mib * 2**20 / payload), lambda: server.start(data=os.urandom(payload)))
    await server.close()
    return first


def copies(server: Path, mib: float, payload: int, data: Path) -> Copies:
    log = data / "mainstay.log"
    with mainstay(server, 1, data) as subject:
        workflow_id = asyncio.run(fill(subject, mib, payload))
        copied_at = begin_archive(server, subject, data)
        say(server, "backup", "create", data / "backup", "--address", subject.addresses[0])
        asyncio.run(fill(subject, mib * LOG_SHARE, payload))
        # Such times are in the order of their texts.
        filled = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + 1))
        until("the archive", lambda: status(server, subject)["complete_until"] > filled, log, ARCHIVED_WITHIN_S)
    shutil.rmtree(data / "mainstay")
    manifest = (data / "backup" / "manifest.toml").read_text()
    rows, unpacked = (sum(map(int, re.findall(rf"^{name} = (\d+)$", manifest, re.MULTILINE))) for name in ("rows", "unpacked"))
    return Copies(data, workflow_id, rows, unpacked / 2**20, copied_at, mib * LOG_SHARE)


async def first_answer(subject: Subject, workflow_id: str) -> None:
    server = Server(subject.addresses[0], subject.processes[0].pid)
    end = time.monotonic() + READ_WITHIN_S
    while True:
        try:
            await server.read(workflow_id)
            break
        except grpc.aio.AioRpcError as error:
            if time.monotonic() > end:
                raise SystemExit(f"the restored server did not answer within {READ_WITHIN_S:.0f} s: {error.details()}") from None
        await asyncio.sleep(LOOK_EVERY_S)
    await server.close()


def restore(server: Path, of: Copies, words: list[str | Path]) -> Restored:
    new = of.data / "new"
    new.mkdir()
    peak_kib, began = 0, time.monotonic()
    command = [server, "backup", "restore", *words, "--data-dir", new / "mainstay"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            while process.poll() is None:
                # The system's own peak of a child that has ended may be that of this process.
                with suppress(OSError):
                    found = re.search(r"^VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text(), re.MULTILINE)
                    peak_kib = max(peak_kib, int(found[1]) if found else 0)
                time.sleep(LOOK_EVERY_S)
        except BaseException:
            process.kill()
            raise
        seconds = time.monotonic() - began
        told = process.stdout.read() if process.stdout else ""
    if process.returncode:
        raise SystemExit(f"the restore failed: {told.strip()}")
    with mainstay(server, 1, new) as subject:
        asyncio.run(first_answer(subject, of.workflow_id))
        answered_s = time.monotonic() - began
    shutil.rmtree(new)
    commands = re.search(r"and (\d+) commands", told)
    return Restored(seconds, answered_s, peak_kib / 1024, int(commands[1]) if commands else 0)


KINDS: dict[str, Callable[[Copies], list[str | Path]]] = {
    "a backup": lambda of: [of.data / "backup"],
    "an archive without its log": lambda of: [of.data / "archive", "--at", of.copied_at],
    "an archive with its log": lambda of: [of.data / "archive"],
}


def restores(server: Path, scratch: Path, given: argparse.Namespace) -> Iterator[str]:
    """Yields the table, and then what it says."""
    made = []
    for mib in (given.mib / 10, given.mib):
        data = scratch / f"restore-{mib:g}"
        data.mkdir()
        made.append(copies(server, mib, given.payload, data))
        print(f"made a backup and an archive of {made[-1].mib:.0f} MiB", flush=True)
    runs: dict[tuple[str, Copies], list[Restored]] = {(kind, of): [] for kind in KINDS for of in made}
    for number in range(given.rounds):
        for (kind, of), found in runs.items():
            found.append(restore(server, of, KINDS[kind](of)))
            print(f"round {number + 1}, {kind}, {of.mib:.0f} MiB: {found[-1].seconds:.2f} s", flush=True)
    yield "| restore of | MiB | entries | seconds | MiB a second | entries a second | first answer after s | most memory, MiB |"
    yield "|---|---|---|---|---|---|---|---|"
    for (kind, of), found in runs.items():
        commands = found[0].commands
        mib, entries = of.mib + (of.logged_mib if commands else 0), of.rows + commands
        cells = [f"{mib:.0f}", f"{entries:,}", spread([run.seconds for run in found], 2)]
        cells += [f"{median(size / run.seconds for run in found):,.0f}" for size in (mib, entries)]
        cells += [spread([run.answered_s for run in found], 2), spread([run.peak_mib for run in found], 0)]
        yield f"| {kind} | {' | '.join(cells)} |"
    yield f"\nEntries are rows of a copy and commands of the log behind it, of workflows with inputs of {given.payload:,} bytes."
    large = made[-1]
    for kind in KINDS:
        memory = [median(run.peak_mib for run in runs[kind, of]) for of in made]
        answered_s = median(run.answered_s for run in runs[kind, large])
        yield f"Restore of {kind}: a server answers after {answered_s:.1f} s. Ten times the data take {memory[1] / memory[0]:.2f} times the memory."
    _, copy, whole = (runs[kind, large] for kind in KINDS)
    log_s = median(run.seconds for run in whole) - median(run.seconds for run in copy)
    if log_s > 0:
        commands = whole[0].commands
        yield f"The log alone: {commands:,} commands in {log_s:.2f} s, {commands / log_s:,.0f} a second, {large.logged_mib / log_s:.0f} MiB a second."


def positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{number} is less than 1")
    return number


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", help="the binary of Mainstay. Default: MAINSTAY_BIN, or else the release build, or else the debug build")
    parser.add_argument("--only", choices=["archiving", "restores"])
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--seconds", type=positive, default=10, help="of load in each round: 10 or more, since an archive gets something every 10 seconds")
    parser.add_argument("--every", default="10s", help="the time between restore points")
    parser.add_argument("--clients", type=positive, default=64)
    parser.add_argument("--mib", type=positive, default=300, help="how much data the backup has; it takes some five times as much room on the disk")
    parser.add_argument("--payload", type=positive, default=65_536, help="bytes of input of each workflow in it")
    given = parser.parse_args()
    if given.server:
        os.environ["MAINSTAY_BIN"] = given.server
    server = Path(binary("release", "debug")).absolute()
    load = None if given.only == "restores" else build()
    # As an interrupt does, so that servers are ended and files removed.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("ended by a signal"))
    said: list[str] = []
    try:
        with tempfile.TemporaryDirectory(prefix="mainstay-backups-") as scratch:
            if load:
                said += [*archiving(server, load, Path(scratch), given), ""]
            if given.only != "archiving":
                said += restores(server, Path(scratch), given)
    except grpc.aio.AioRpcError as error:
        sys.exit(f"the server refused what was to be restored: {error.details()}")
    except KeyboardInterrupt:
        sys.exit("interrupted")
    print(f"\n{say(server, '--version').strip()} at {server}; {machine()}; medians of {given.rounds}\n")
    print("\n".join(said))


if __name__ == "__main__":
    main()
