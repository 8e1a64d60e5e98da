"""The figures of "Testing tools" in docs/using/performance.md.

    MAINSTAY_BIN=mainstay PYTHONPATH=tests tests/venv python tests/testing/speed.py
"""

import asyncio
import statistics
import time

from planted import QUEUE, Mailbox, Order, charge
from programs import mainstay, python
from support import Server, binary
from temporalio.client import Client
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from test_time_skipping import Days, worker

ROUNDS, HISTORIES = 5, 1_000


def show(what: str, values: list[float]) -> None:
    print(f"{what}: {statistics.median(values):.2f}, from {min(values):.2f} to {max(values):.2f}", flush=True)


async def skipping() -> None:
    starts, years = [], []
    for _ in range(ROUNDS):
        began = time.monotonic()
        async with await WorkflowEnvironment.start_time_skipping(test_server_existing_path=binary()) as env:
            starts.append(time.monotonic() - began)
            async with worker(env.client) as running:
                began = time.monotonic()
                await env.client.execute_workflow(Days.run, 365, id="year", task_queue=running.task_queue)
                years.append(time.monotonic() - began)
    show("seconds until the test server answers", starts)
    show("seconds for a year of daily timers", years)


async def record(address: str) -> None:
    """Closed runs of Order, and open ones of Mailbox."""
    client, runner = await Client.connect(address), UnsandboxedWorkflowRunner()

    async def one(number: int) -> None:
        mailbox = await client.start_workflow(Mailbox.run, args=[[], True], id=f"mailbox-{number}", task_queue=QUEUE)
        await client.execute_workflow(Order.run, True, id=f"order-{number}", task_queue=QUEUE)
        await mailbox.query(Mailbox.unread)

    async with Worker(client, task_queue=QUEUE, workflows=[Order, Mailbox], activities=[charge], workflow_runner=runner):
        for first in range(0, HISTORIES, 50):
            await asyncio.gather(*map(one, range(first, first + 50)))


def replay_rate(address: str, workflow: str) -> float:
    ran = mainstay("replay", "--address", address, "--query", f"WorkflowType = '{workflow}'", "--", *python("planted"), "work")
    assert ran.stdout.startswith(f"{HISTORIES} runs: {HISTORIES} replay"), ran.stdout + ran.stderr
    return float(ran.stdout.split("(")[1].split()[0])


if __name__ == "__main__":
    asyncio.run(skipping())
    with Server() as server:
        asyncio.run(record(server.address))
        for state, workflow in [("open", "Mailbox"), ("closed", "Order")]:
            show(f"{state} histories replayed a second", [replay_rate(server.address, workflow) for _ in range(ROUNDS)])
