"""What grows, and how fast: server time for each piece of work while there is more and more of it.

    tests/venv python benches/growth.py --server path/to/mainstay

Each line compares a size with one that is ten times smaller. If the last column is about 1, time grows as the work does. Processor time of the server
counts, so other programs on the machine hardly matter.
"""

import argparse
import asyncio
import os
import tempfile
import uuid
from collections.abc import Awaitable, Callable
from pathlib import Path

from calls import CALLERS, WITHIN_S, Server, repeat
from servers import mainstay
from temporalio.api.command.v1 import Command, RecordMarkerCommandAttributes
from temporalio.api.enums.v1 import CommandType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

MARKERS = 1_000
POLLS_PER_CHANNEL = 2_500
POLL_WITHIN_S = 600


async def signals(server: Server, count: int) -> tuple[float, int]:
    """The last thousand of so many signals to one workflow."""
    workflow_id = await server.start()
    await repeat(count - 1_000, lambda: server.signal(workflow_id, b"x"))
    return await server.cost(lambda: repeat(1_000, lambda: server.signal(workflow_id, b"x"))), 1_000


async def history(server: Server, events: int) -> tuple[float, int]:
    """Reads of a history of so many events, page by page. A worker writes it with markers."""
    queue = str(uuid.uuid4())
    workflow_id = await server.start(queue)
    marker = Command(command_type=CommandType.COMMAND_TYPE_RECORD_MARKER,
                     record_marker_command_attributes=RecordMarkerCommandAttributes(marker_name="m"))
    for _ in range(events // MARKERS):
        poll = api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=queue), identity="growth")
        task = await server.stub.PollWorkflowTaskQueue(poll, timeout=WITHIN_S)
        done = api.RespondWorkflowTaskCompletedRequest(namespace="default", task_token=task.task_token, commands=[marker] * MARKERS)
        await server.stub.RespondWorkflowTaskCompleted(done, timeout=WITHIN_S)
        await server.signal(workflow_id, b"x")
    times = 2_000_000 // events

    async def read() -> None:
        for _ in range(times):
            assert await server.read(workflow_id) >= events

    return await server.cost(read), times * events


async def payloads(server: Server, size: int) -> tuple[float, int]:
    """Starts with an input of so many bytes."""
    data, count = os.urandom(size), max(200, 20_000_000 // size)
    return await server.cost(lambda: repeat(count, lambda: server.start(data=data))), count * size


async def polls(server: Server, count: int) -> tuple[float, int]:
    """Workflows that are started and given to workers while so many polls wait."""
    queue = str(uuid.uuid4())
    waiting: dict[int, asyncio.Task[None]] = {}
    taken: asyncio.Queue[int] = asyncio.Queue()

    async def poll(number: int, at: str) -> None:
        request = api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=at), identity="growth")
        answer = await server.stubs[number // POLLS_PER_CHANNEL].PollWorkflowTaskQueue(request, timeout=POLL_WITHIN_S)
        assert answer.task_token
        taken.put_nowait(number)

    def wait(number: int) -> None:
        # Half wait where nothing comes.
        waiting[number] = asyncio.ensure_future(poll(number, queue if number % 2 else f"{queue}-quiet"))

    async def one() -> None:
        await server.start(queue)
        wait(await asyncio.wait_for(taken.get(), WITHIN_S))

    for number in range(count):
        wait(number)
    # The first ones show that those before them have arrived.
    await repeat(CALLERS, one)
    spent = await server.cost(lambda: repeat(1_000, one))
    for call in waiting.values():
        call.cancel()
    await asyncio.gather(*waiting.values(), return_exceptions=True)
    return spent, 1_000


KINDS: dict[str, tuple[str, Callable[[Server, int], Awaitable[tuple[float, int]]], list[int]]] = {
    "signals": ("signals to one workflow, µs for each of the last", signals, [1_000, 10_000]),
    "history": ("events of a history, µs to read each", history, [5_000, 50_000]),
    "payloads": ("bytes of payload, ns for each", payloads, [10_000, 100_000]),
    "polls": ("waiting polls, µs to start a workflow and its task", polls, [1_000, 10_000]),
}


async def measure(address: str, pid: int, kinds: list[str]) -> None:
    server = Server(address, pid)
    print(f"{'what':55}{'size':>10}{'each':>10}{'times':>8}")
    for kind in kinds:
        name, work, sizes = KINDS[kind]
        before = None
        for size in sizes:
            spent, count = await work(server, size)
            each = spent / count * (1e9 if kind == "payloads" else 1e6)
            print(f"{name:55}{size:>10,}{each:>10.1f}{'' if before is None else f'{each / before:.2f}':>8}", flush=True)
            before = each
    await server.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--only", nargs="+", choices=KINDS, default=list(KINDS))
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="mainstay-growth-") as scratch, mainstay(given.server, 1, Path(scratch)) as subject:
        asyncio.run(measure(subject.addresses[0], subject.processes[0].pid, given.only))


if __name__ == "__main__":
    main()
