"""What a Workflow Stream delivers, how late, and what it costs the server, by the number of its readers.

    tests/venv python benches/streams.py --server path/to/mainstay [--readers 10 50 100] [--writers 5] [--seconds 15]

Writers publish at a fixed rate through the Python SDK's stream, in batches of 200 ms. The workflow continues as new when the server suggests
it. A round counts only if every reader has got every item once and in order. Readers, writers and the worker share one Python process, whose
CPU time is shown too: near 100 %, it is that process which limits the stream.
"""

import argparse
import asyncio
import os
import statistics
import tempfile
import time
from pathlib import Path

from load import machine
from support import Server
from support.stream_load import server_flags, streaming
from temporalio.client import Client

COLUMNS = ("readers", "items/s published", "items/s delivered", "p50 latency, ms", "p99 latency, ms", "server CPU, % of a core",
           "server CPU per 1,000 deliveries, ms", "SDK CPU, % of a core", "runs")


async def measure(server: Server, readers: int, options: argparse.Namespace) -> list[float]:
    """One round. Returns its value for each column."""
    client = await Client.connect(server.address)
    async with streaming([client], "feed", readers=readers, writers=options.writers, items_per_s=options.rate) as traffic:
        began, server_began, sdk_began = time.monotonic(), server.cpu_s(), time.process_time()
        await traffic.during(asyncio.sleep(options.seconds))

        seconds = time.monotonic() - began
        server_s, sdk_s = server.cpu_s() - server_began, time.process_time() - sdk_began
        published, delivered = len(traffic.published_at), len(traffic.latencies_s)
        runs = await traffic.runs()

    # The latencies include those of the items that were still on their way when the time was up.
    percentiles = statistics.quantiles(traffic.latencies_s, n=100)
    return [readers, published / seconds, delivered / seconds, 1000 * percentiles[49], 1000 * percentiles[98], 100 * server_s / seconds,
            1e6 * server_s / max(delivered, 1), 100 * sdk_s / seconds, runs]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True)
    parser.add_argument("--readers", type=int, nargs="+", default=[10, 50, 100], help="one round for each number")
    parser.add_argument("--writers", type=int, default=5)
    parser.add_argument("--rate", type=float, default=10, help="items that each writer publishes in a second")
    parser.add_argument("--seconds", type=float, default=15, help="how long the writers publish in each round")
    options = parser.parse_args()
    os.environ["MAINSTAY_BIN"] = str(options.server)

    print(f"{machine()}\n\n| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|")
    for readers in options.readers:
        with tempfile.TemporaryDirectory() as scratch, Server(*server_flags(readers), data_dir=Path(scratch) / "data", level="error") as server:
            figures = asyncio.run(measure(server, readers, options))
        print(f"| {' | '.join(f'{figure:,.0f}' for figure in figures)} |", flush=True)


if __name__ == "__main__":
    main()
