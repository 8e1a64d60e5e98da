"""What the clients of one namespace notice of another one that wants more than the server can do.

    tests/venv python benches/neighbours.py --server path/to/mainstay [--greedy 512 2048 8192]

The greedy clients have the lowest priority on this machine, so what the others lose is what the server gives to the greedy ones.
"""

import argparse
import asyncio
import json
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

from google.protobuf.duration_pb2 import Duration
from load import Figures, await_beginning, build, machine, measure, started
from servers import Subject, mainstay
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from temporalio.client import Client

GREEDY = "greedy"
BEGINS_WITHIN_S = 10
"""Until the greedy clients are all at work."""
AROUND_S = 6
"""How much longer they work than the others are measured."""


async def register(address: str) -> None:
    client = await Client.connect(address)
    retention = Duration()
    retention.FromTimedelta(timedelta(days=1))
    request = RegisterNamespaceRequest(namespace=GREEDY, workflow_execution_retention_period=retention)
    await client.workflow_service.register_namespace(request)


@contextmanager
def greedy(subject: Subject, load: Path, clients: int, seconds: int) -> Iterator[dict[str, float]]:
    """So many clients at a time. What they had is known at the end."""
    had: dict[str, float] = {"per_second": 0.0}
    if not clients:
        yield had
        return
    command: list[str | Path] = [load, "-addresses", subject.addresses[0], "-namespace", GREEDY, "-clients", str(clients), "-warmup", f"{BEGINS_WITHIN_S}s",
               "-duration", f"{seconds + AROUND_S}s"]
    with started(["nice", "-n", "19", *command]) as printed:
        await_beginning(printed)
        yield had
        had |= json.loads(printed.readline() or "{}")


def line(clients: int, found: Figures, had: dict[str, float]) -> str:
    return (f"{clients:>14}{had['per_second']:>14.0f}{found.per_second:>14.0f}{found.median_ms:>11.0f}{found.p99_ms:>9.0f}"
            f"{found.cpu_ms:>14.1f}{found.memory_mib:>7.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--greedy", type=int, nargs="+", default=[512, 2048, 8192], help="clients of the greedy namespace")
    parser.add_argument("--clients", type=int, default=16, help="of the other namespace")
    parser.add_argument("--seconds", type=int, default=15)
    given = parser.parse_args()
    load = build()
    print(machine(), flush=True)
    print(f"{'greedy clients':>14}{'they complete':>14}{'others do':>14}{'median ms':>11}{'99 % ms':>9}{'processor ms':>14}{'MiB':>7}", flush=True)
    with tempfile.TemporaryDirectory(prefix="mainstay-neighbours-") as scratch, mainstay(given.server, 1, Path(scratch)) as subject:
        asyncio.run(register(subject.addresses[0]))
        for clients in [0, *given.greedy]:
            with greedy(subject, load, clients, given.seconds) as had:
                found = measure(subject, load, given.clients, given.seconds)
            print(line(clients, found, had), flush=True)


if __name__ == "__main__":
    main()
