"""What `mainstay replay` finds beyond the commands of running workflows."""

import asyncio

from programs import mainstay, python
from subscription import worker
from support import Server, eventually
from temporalio.client import Client

CASES = [
    ("none", ["--compare", "cost"], 0, ["1 run: 1 replay", "1 recently closed run: 1 replay", "1 answer compared"]),
    ("none", ["--compare", "missing"], 2, ["answer not compared"]),
    ("state", ["--compare", "cost"], 1, ["the query cost has another answer", "new: 21, old: 20"]),
    ("signal", [], 0, ["1 recently closed run: 0 replay, 1 do not", "warning:"]),
    ("signal", ["--closed", "fail"], 1, ["1 recently closed run: 0 replay"]),
    ("field", ["--closed", "skip"], 1, ["at: event 7 ActivityTaskCompleted (quote)", "TypeError", "currency"]),
    ("activity", [], 1, ["Subscription: the worker of task queue q has no activity bill", "event 11", "warning, 1 run:"]),
]


async def test_replay_names_each_change(source: Server) -> None:
    client = await Client.connect(source.address)
    async with worker(client):
        await client.execute_workflow("Subscription", id="ended", task_queue="q", start_signal="end")
        billing = await client.start_workflow("Subscription", id="billing", task_queue="q")
        await eventually(lambda: billing.query("cost"))
        for change, flags, code, texts in CASES:
            ran = await asyncio.to_thread(mainstay, "replay", "--address", source.address, *flags, "--", *python("subscription"), change)
            assert ran.returncode == code and all(text in ran.stdout for text in texts), change + ran.stdout + ran.stderr
