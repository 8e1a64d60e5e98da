"""Standalone activities, what is stuck, and the limits of a task queue."""

import asyncio
from datetime import timedelta

from chromium import Page
from support import eventually
from temporalio import activity
from temporalio.client import ActivityExecutionStatus, Client
from temporalio.common import RetryPolicy
from temporalio.worker import Worker
from test_accessibility import nameless

HOSTILE = "<b>no/way</b>"
SOON = RetryPolicy(initial_interval=timedelta(milliseconds=10), backoff_coefficient=2)


@activity.defn
async def refuse(_text: str) -> None:
    raise ValueError(HOSTILE)


def follow(page: Page, selector: str) -> None:
    page.leaves(lambda: page.click(selector))


async def test_a_stuck_activity_is_found_and_terminated(ui: str, page: Page, client: Client) -> None:
    async with Worker(client, task_queue="refusals", activities=[refuse]), asyncio.timeout(60):
        handle = await client.start_activity(
            refuse, HOSTILE, id=HOSTILE, task_queue="refusals", start_to_close_timeout=timedelta(minutes=1), retry_policy=SOON)
        await eventually(handle.describe, lambda described: described.attempt > 5)
    page.go(f"{ui}/namespaces/default/activities")
    follow(page, "main .actions a:nth-child(3)")
    assert page.text("table.list tbody a") == HOSTILE
    assert nameless(page) == []
    follow(page, "table.list tbody a")
    assert (page.text("h1"), page.text("summary.bad")) == (HOSTILE, HOSTILE)
    assert "The activity refuse has failed" in page.text(".finding") and "Failing" in page.text(".title")
    assert nameless(page) == []
    page.type("input[name=reason]", "enough")
    follow(page, "button[value=terminate]")
    assert page.text(".title .st") == "Terminated"
    assert (await handle.describe()).status == ActivityExecutionStatus.TERMINATED


def test_a_bad_filter_is_explained(ui: str, page: Page) -> None:
    page.go(f"{ui}/namespaces/default/activities?query=Colour+%3D+1")
    assert "Colour" in page.text("[role=alert]")


def test_a_queue_is_limited_paused_and_freed(ui: str, page: Page) -> None:
    page.go(f"{ui}/namespaces/default/task-queues/mails")
    page.type("input[name=max_running]", "20")
    follow(page, "button[value=limit]")
    page.type("#limits input[name=reason]", HOSTILE)
    follow(page, "button[value=pause]")
    assert "paused, 20 at once" in page.text("#queue") and HOSTILE in page.text("#queue")
    page.go(f"{ui}/namespaces/default/task-queues")
    assert "mails paused, 20 at once" in page.text("#rows")
    page.go(f"{ui}/namespaces/default/task-queues/mails")
    follow(page, "button[value=resume]")
    page.js("document.querySelector('input[name=max_running]').value = ''")
    follow(page, "button[value=limit]")
    assert "are not limited" in page.text("#queue")
