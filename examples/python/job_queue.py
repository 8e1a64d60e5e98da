"""A job queue without workflows: standalone activities, of which at most two run at once for each customer."""

import asyncio
import os
from collections import Counter
from datetime import timedelta

from temporalio import activity
from temporalio.client import Client
from temporalio.common import Priority
from temporalio.worker import Worker

LIMIT = "task-queue limit --task-queue mails --max-running-per-key 2 --allow-unknown"

running: Counter[str] = Counter()


@activity.defn
async def send_mail(customer: str) -> int:
    """Returns how many mails of this customer were being sent."""
    running[customer] += 1
    await asyncio.sleep(0.5)
    running[customer] -= 1
    return running[customer] + 1


async def main() -> None:
    command = await asyncio.create_subprocess_exec(os.environ.get("MAINSTAY_BIN", "mainstay"), *LIMIT.split(), stdout=asyncio.subprocess.DEVNULL)
    if await command.wait() != 0:
        raise SystemExit("the limit was not set")
    client = await Client.connect(os.environ.get("TEMPORAL_ADDRESS", "localhost:7233"))

    async def send(number: int, customer: str) -> int:
        return await client.execute_activity(
            send_mail,
            customer,
            id=f"mail-{number}",
            task_queue="mails",
            start_to_close_timeout=timedelta(minutes=1),
            priority=Priority(fairness_key=customer),
        )

    async with Worker(client, task_queue="mails", activities=[send_mail]):
        at_once = await asyncio.gather(*(send(number, customer) for number, customer in enumerate(["ada"] * 7 + ["bob"] * 3)))
    print(f"sent {len(at_once)} mails")
    print(f"at most {max(at_once)} at once for a customer")


if __name__ == "__main__":
    asyncio.run(main())
