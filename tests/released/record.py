"""Records what servers of a feature level store. Once for each level, with a server that has it:

    MAINSTAY_BIN=/path/to/released/mainstay tests/venv python tests/released/record.py level-5

The server is stopped once in between, so that there are both tables and logs, and killed at the end.
"""

import asyncio
import dataclasses
import logging
import sys
import tempfile
import time
from pathlib import Path

if __name__ == "__main__":
    tests = Path(__file__).parents[1]
    sys.path[:0] = [str(tests), str(tests / "python")]

import answers
import keys
import level_3
import level_4
import level_5
import work
from recording import ALL, Recording, kill, start
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client
from temporalio.converter import DataConverter, DefaultFailureConverter, PayloadConverter


class WithoutTraces(DefaultFailureConverter):
    """Failures do not name the files of the machine that recorded them."""

    def to_failure(self, exception: BaseException, payload_converter: PayloadConverter, failure: Failure) -> None:
        super().to_failure(exception, payload_converter, failure)
        failure.stack_trace = ""


async def record(recording: Recording) -> None:
    with tempfile.TemporaryDirectory(prefix="mainstay-recording-") as scratch:
        data = Path(scratch)
        nodes = recording.servers(data)
        try:
            await asyncio.to_thread(start, nodes)
            converter = dataclasses.replace(DataConverter.default, failure_converter_class=WithoutTraces)
            client = await Client.connect(nodes[0].address, identity="recorder", data_converter=converter)
            await work.prepare(client)
            await work.leave_closed(client)
            await level_3.leave_closed(client)
            await level_4.leave_migrated(client)
            await asyncio.to_thread(level_5.leave_closed, nodes[0])
            for node in nodes:
                await asyncio.to_thread(node.stop)
            await asyncio.to_thread(start, nodes)
            texts = await keys.leave(nodes[0].address)
            await level_4.leave_open(client)
            await asyncio.to_thread(level_5.leave_open, nodes[0])
            await level_3.leave_open(client)
            await work.leave_open(client)
            told = await answers.read(client) | {"keys": keys.listed(nodes[0].address), "key_texts": texts}
            told["level_3"] = await level_3.read(client)
            told["level_4"] = await level_4.read(client)
            told["level_5"] = await asyncio.to_thread(level_5.read, nodes[0])
            # It runs in this thread, so that the kill follows without a delay.
            level_5.leave_under_way(nodes[0])
        finally:
            kill(nodes)
        recording.write(data, told | {"killed_ns": time.time_ns()})
    size = sum(file.stat().st_size for file in recording.path.iterdir())
    print(f"{recording.name}: {len(told['runs'])} runs in {size // 1024} KiB")


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)  # activities that fail on purpose
    for form in ["one-node", "three-nodes"]:
        asyncio.run(record(Recording(ALL / sys.argv[1] / form)))
    print(f"waiting {level_5.AGE_MIN_S} seconds: a younger recording would give up its notice")
    time.sleep(level_5.AGE_MIN_S)
