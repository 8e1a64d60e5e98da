"""How long the automatic split of a large shard takes, and how long calls wait for it.

    tests/venv python benches/split.py --server path/to/mainstay [--mib 4300] [--payload 65536]

One shard is filled beyond its limit of 4 GiB with workflows whose tasks wait. Clients run other workflows until the split has cleaned up.
It needs three times that much disk space.
"""

import argparse
import asyncio
import json
import re
import tempfile
import time
from pathlib import Path

from backups import fill
from load import machine
from servers import Subject, cpu_and_memory, listens, running, say, until
from support import free_port

DONE_WITHIN_S = 1800


def run_load(server: Path, subject: Subject) -> None:
    """Prints a line every ten seconds until a split is done."""
    began, address = time.monotonic(), ["--address", subject.addresses[0]]
    while time.monotonic() - began < DONE_WITHIN_S:
        found = json.loads(say(server, "bench", *address, "--clients", "4", "--warmup", "0").splitlines()[-1])
        splits = json.loads(say(server, "cluster", "status", *address, "-o", "json"))["splits"]
        phase, memory = splits[0]["phase"] if splits else "no split", cpu_and_memory([subject.processes[0].pid])[1]
        latency = f"p99 {found['p99_ms']:.0f} ms, slowest {found['max_ms']:.0f} ms"
        print(f"{time.monotonic() - began:.0f} s, {phase}: {found['per_second']:.0f} a second, {latency}, {found['errors']} errors, {memory:.0f} MiB", flush=True)
        if phase == "PHASE_DONE":
            print(splits[0]["reason"])
            return
    raise SystemExit(f"no split was done within {DONE_WITHIN_S} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--mib", type=int, default=4300, help="of inputs")
    parser.add_argument("--payload", type=int, default=65_536, help="bytes of each input")
    given, port = parser.parse_args(), free_port()
    print(machine(), flush=True)
    with tempfile.TemporaryDirectory(prefix="mainstay-split-") as scratch:
        log, address = Path(scratch) / "log", f"127.0.0.1:{port}"
        flags = ["--data-dir", f"{scratch}/data", "--listen", address, "--shards", "1", "--scaling-delay", "1m"]
        with running([given.server, "server", "start", *flags], log) as process:
            until("Mainstay", lambda: listens(port), log)
            subject = Subject([address], [process])
            asyncio.run(fill(subject, given.mib, given.payload))
            run_load(given.server, subject)
        print(*re.findall(r"^.*(?:frozen_ms|new shard serves).*$", log.read_text(), re.M), sep="\n")


if __name__ == "__main__":
    main()
