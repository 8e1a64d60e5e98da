"""What Mainstay does for one workflow, counted: entries, syncs, rows, frames, system calls. Counts are steadier than times.

They come from a run of their own, because recording metrics and counting system calls take processor time.
"""

import re
import shutil
import signal
import subprocess
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from load import LOADS, measure
from servers import Subject, mainstay, process_stats

COMPLETED = "workflow_success"
METRICS = {
    "log entries, on each replica": "mainstay_raft_proposals_total",
    "syncs": "mainstay_log_fsyncs_total",
    "bytes of log": "mainstay_log_written_bytes_total",
    "batches of apply": "mainstay_apply_batch_entries_count",
    "row changes that reach RocksDB": "mainstay_state_row_changes_total",
    "frames between nodes": "mainstay_peer_sent_frames_total",
    "socket writes between nodes": "mainstay_peer_writes_total",
    "bytes between nodes": "mainstay_peer_sent_bytes_total",
}
SYSTEM_CALLS = "system calls"
SWITCHES = "context switches"
WRITTEN = "bytes written to files, in whole pages"
ON_DISK = "bytes on disk when closed, on each replica"
ROWS = [*METRICS, SYSTEM_CALLS, SWITCHES, WRITTEN, ON_DISK]
EVENT = "raw_syscalls:sys_enter"

Counts = dict[str, float]


def scrape(subject: Subject) -> Counts:
    """Each metric, summed over its labels and over the nodes."""
    sums: Counts = {}
    for port in subject.metrics_ports:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as answer:
            for name, number in re.findall(r"^(\w+)(?:{.*})? (\S+)$", answer.read().decode(), re.M):
                sums[name] = sums.get(name, 0.0) + float(number)
    return sums


def switches(pids: list[int]) -> Counter[Path]:
    """Of each thread."""
    found: Counter[Path] = Counter()
    for status in (status for pid in pids for status in Path(f"/proc/{pid}/task").glob("*/status")):
        # The thread may have ended.
        with suppress(OSError):
            found[status] = sum(map(int, re.findall(r"ctxt_switches:\s+(\d+)", status.read_text())))
    return found


def written_bytes(pids: list[int]) -> int:
    """By the kernel's count, which has the log, flushes and compactions. A page counts again when it is changed after a sync."""
    accounts = (Path(f"/proc/{pid}/io") for pid in pids)
    return sum(int(number) for io in accounts if io.exists() for number in re.findall(r"^write_bytes: (\d+)", io.read_text(), re.M))


@contextmanager
def system_calls(pids: list[int], totals: Counts) -> Iterator[None]:
    """Counts nothing without `perf`, or where this user may not use the kernel's tracepoints."""
    if not shutil.which("perf"):
        yield
        return
    command = ["perf", "stat", "-x", ",", "-e", EVENT, "-p", ",".join(map(str, pids))]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as perf:
        try:
            yield
        finally:
            perf.send_signal(signal.SIGINT)
        if counted := re.search(rf"^(\d+),[^,]*,{EVENT}", perf.communicate()[1], re.M):
            totals[SYSTEM_CALLS] = int(counted[1])


@contextmanager
def counting(subject: Subject, counts: Counts, runs: int) -> Iterator[None]:
    """Adds to `counts` what the nodes do in the block, for each workflow that they complete in it. One workflow has so many `runs`."""
    pids = list(process_stats(subject.pids))
    totals: Counts = {}
    before = scrape(subject)
    switched = switches(pids)
    written = written_bytes(pids)

    with system_calls(pids, totals):
        yield
        totals[SWITCHES] = (switches(pids) - switched).total()
        totals[WRITTEN] = written_bytes(pids) - written
        after = scrape(subject)

    totals |= {row: after[name] - before.get(name, 0.0) for row, name in METRICS.items() if name in after}
    if completed := after.get(COMPLETED, 0.0) - before.get(COMPLETED, 0.0):
        counts |= {row: total * runs / completed for row, total in totals.items()}


def count(binary: Path, nodes: int, data: Path, load: Path, clients: int, seconds: int, kind: str = "steps") -> Counts:
    """Runs the load on a new server, without workflows that sleep. What this binary or this machine cannot count is left out."""
    counts: Counts = {}
    runs = LOADS[kind].runs
    with mainstay(binary, nodes, data, with_metrics=True) as subject:
        measure(subject, load, clients, seconds, observer=counting(subject, counts, runs), kind=kind)
        completed = scrape(subject)[COMPLETED] / runs
    # A node that stops writes its rows to tables.
    counts[ON_DISK] = sum(table.stat().st_size for table in data.glob("mainstay/**/state/*.sst")) / nodes / completed
    return counts


def table(found: dict[tuple[int, str], Counts]) -> Iterator[str]:
    yield f"| for one workflow, all nodes summed | {' | '.join(f'{name}, {clients} clients' for clients, name in found)} |"
    yield "|---" * (len(found) + 1) + "|"
    for row in ROWS:
        cells = [f"{counts[row]:,.{0 if 'bytes' in row else 1}f}" if row in counts else "-" for counts in found.values()]
        yield f"| {row} | {' | '.join(cells)} |"
