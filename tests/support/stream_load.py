"""A Workflow Stream of the Python SDK, as it comes, with readers and writers that check what is delivered.

The tests of streams and `benches/streams.py` share it.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta

from temporalio import workflow
from temporalio.client import Client
from temporalio.contrib.workflow_streams import WorkflowStream, WorkflowStreamClient, WorkflowStreamState
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from .waiting import eventually

TOPIC = "items"
BATCH_INTERVAL = timedelta(milliseconds=200)
"""What Temporal advises for streams of agents."""
WITHIN_S = 120.0
"""For each wait. A workflow task that a killed node has lost comes again only after its timeout."""


def server_flags(readers: int) -> list[str]:
    """The settings that docs/using/streams.md gives a stream with so many readers."""
    settings = {"history.maxInFlightUpdates": 2 * readers, "history.maxTotalUpdates": max(2_000, 40 * readers)}
    return [word for key, value in settings.items() for word in ("--dynamic-config-value", f"{key}={value}")]


@dataclass
class FeedInput:
    events_per_run: int | None
    """A run continues as new when its history is this long, or when the server suggests it."""
    state: WorkflowStreamState | None = None


@workflow.defn
class Feed:
    """Hosts a stream until it is told to close, and carries the whole log from run to run."""

    @workflow.init
    def __init__(self, given: FeedInput) -> None:
        self.stream = WorkflowStream(prior_state=given.state)
        self.is_closed = False

    @workflow.run
    async def run(self, given: FeedInput) -> None:
        def is_long() -> bool:
            info = workflow.info()
            has_enough_events = given.events_per_run is not None and info.get_current_history_length() >= given.events_per_run
            return has_enough_events or info.is_continue_as_new_suggested()

        await workflow.wait_condition(lambda: self.is_closed or is_long())
        if not self.is_closed:
            await self.stream.continue_as_new(lambda state: [FeedInput(given.events_per_run, state)])

        self.stream.detach_pollers()
        await workflow.wait_condition(workflow.all_handlers_finished)

    @workflow.signal
    def close(self) -> None:
        self.is_closed = True


@dataclass
class Traffic:
    """What the writers of one stream have published, and what its readers have received. An item is "writer/number"."""

    client: Client
    workflow_id: str
    received: list[list[str]]
    """For each reader."""
    published_at: dict[str, float] = field(default_factory=dict)
    latencies_s: list[float] = field(default_factory=list)
    """For each item and reader: from the writer's call of `publish` until the reader has it."""
    _callers: list[asyncio.Task[None]] = field(default_factory=list)
    _is_writing: bool = True

    async def runs(self) -> int:
        """How many runs the workflow has had."""
        return (await self.client.count_workflows(f"WorkflowId = '{self.workflow_id}'")).count

    async def await_runs(self, count: int) -> None:
        await self.during(eventually(self.runs, lambda runs: runs >= count, what=f"{count} runs", within_s=WITHIN_S))

    async def during(self, wait: Awaitable[object]) -> None:
        """Awaits something, but fails as soon as a reader or a writer does."""
        waiting = asyncio.ensure_future(wait)
        pending: set[asyncio.Future[object] | asyncio.Task[None]] = {waiting, *self._callers}
        try:
            while waiting in pending:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
        finally:
            waiting.cancel()

    async def _read(self, client: Client, received: list[str]) -> None:
        async for item in WorkflowStreamClient.create(client, self.workflow_id).subscribe(TOPIC, result_type=str):
            assert item.offset == len(received), f"offset {item.offset} came after {len(received)} items"
            received.append(item.data)
            self.latencies_s.append(time.monotonic() - self.published_at[item.data])

    async def _write(self, client: Client, writer: int, items_per_s: float) -> None:
        async with WorkflowStreamClient.create(client, self.workflow_id, batch_interval=BATCH_INTERVAL) as stream:
            topic, began, number = stream.topic(TOPIC, type=str), time.monotonic(), 0
            while self._is_writing:
                item = f"{writer}/{number}"
                self.published_at[item] = time.monotonic()
                topic.publish(item)

                # An open loop: a writer that was held up catches up.
                number += 1
                await asyncio.sleep(max(0.0, began + number / items_per_s - time.monotonic()))

    def _check(self) -> None:
        """Every reader has every item once, all readers have the same order, and that is the order of each writer."""
        first = self.received[0]
        assert sorted(first) == sorted(self.published_at), "items are missing, or came twice"
        assert all(received == first for received in self.received), "readers have different items or orders"

        next_numbers: dict[str, int] = {}
        for item in first:
            writer, number = item.split("/")
            assert int(number) == next_numbers.get(writer, 0), f"{item} is out of order"
            next_numbers[writer] = int(number) + 1


@asynccontextmanager
async def streaming(clients: Sequence[Client], workflow_id: str, *, readers: int, writers: int, items_per_s: float,
                    events_per_run: int | None = None) -> AsyncIterator[Traffic]:
    """Runs a stream while the block runs. Then the writers stop, the readers catch up, and what they got is checked.

    Readers and writers take the clients in turn. Each writer publishes `items_per_s`.
    """
    traffic = Traffic(clients[0], workflow_id, [[] for _ in range(readers)])
    async with Worker(clients[-1], task_queue=workflow_id, workflows=[Feed], workflow_runner=UnsandboxedWorkflowRunner()):
        handle = await clients[0].start_workflow(Feed.run, FeedInput(events_per_run), id=workflow_id, task_queue=workflow_id)
        reading = [asyncio.create_task(traffic._read(clients[number % len(clients)], received))
                   for number, received in enumerate(traffic.received)]
        writing = [asyncio.create_task(traffic._write(clients[number % len(clients)], number, items_per_s)) for number in range(writers)]
        traffic._callers = reading + writing
        try:
            yield traffic

            traffic._is_writing = False
            await traffic.during(asyncio.wait(writing, timeout=WITHIN_S))

            async def slowest_reader() -> int:
                return min(map(len, traffic.received))

            await traffic.during(eventually(slowest_reader, lambda count: count >= len(traffic.published_at), within_s=WITHIN_S))

            # The subscriptions end with the workflow. Until then an item could still come twice.
            await handle.signal(Feed.close)
            await asyncio.wait_for(asyncio.gather(*traffic._callers), WITHIN_S)
        finally:
            for task in traffic._callers:
                task.cancel()
            await asyncio.gather(*traffic._callers, return_exceptions=True)
    traffic._check()
