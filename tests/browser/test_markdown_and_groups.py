"""Markdown in details, and the SDK's event groups."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from chromium import Chromium, Page
from support import eventually
from support.long_suite import long
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker
from test_timeline import assert_readable, rows

DETAILS = """# Order 17
For **Ada**, see [the ticket](https://tickets.example/17) or [this](javascript:alert(1)).

| item | price |
|---|---|
| `tea` | 4 |

![the parcel](/parcel.png) <img src="/pixel.png">

<script>document.title = 'ran'</script>
"""


@workflow.defn(sandboxed=False)
class Checkout:
    @workflow.run
    async def run(self) -> None:
        with workflow.create_event_group("payment", label="Take the *payment*").scope():
            await workflow.sleep(0.01, summary="Reserve")
            with workflow.create_event_group("card").scope():
                await workflow.sleep(0.01, summary="Charge")
        workflow.set_current_details("Waiting for **approval**")
        await workflow.sleep(3600, summary="Deadline")

    @workflow.signal
    async def approve(self) -> None:
        await workflow.sleep(3600, summary="Notify")


@pytest.fixture(scope="module")
async def checkout(ui: str, client: Client) -> AsyncIterator[str]:
    async def timers() -> int:
        return sum(event.HasField("timer_started_event_attributes") for event in (await run.fetch_history()).events)

    async with Worker(client, task_queue="checkout", workflows=[Checkout]):
        run = await client.start_workflow(Checkout.run, id="checkout", task_queue="checkout", static_details=DETAILS)
        await eventually(timers, lambda count: count == 3)
        await run.signal(Checkout.approve)
        await eventually(timers, lambda count: count == 4)
        yield f"{ui}/namespaces/default/workflows/checkout/{run.result_run_id}"
        await run.terminate()


async def test_markdown_is_formatted_and_loads_nothing(checkout: str, page: Page) -> None:
    await asyncio.to_thread(lambda: page.go(checkout).until("document.querySelector('#current strong')?.innerText === 'approval'"))

    assert (page.text("#metadata h3"), page.text("#metadata strong"), page.text("#metadata td code")) == ("Order 17", "Ada", "tea")
    assert page.js("[...document.querySelectorAll('#metadata .markdown a')].map(link => link.href)") == ["https://tickets.example/17"]
    assert "image: the parcel" in page.text("#metadata") and "<script>" in page.text("#metadata")
    assert not page.count("main img, main script") and page.js("document.title") != "ran"
    assert not page.js("performance.getEntriesByType('resource').some(entry => entry.name.endsWith('.png'))")


async def test_rows_stand_below_their_event_groups(checkout: str, page: Page) -> None:
    def names() -> list[str]:
        return [row for row in rows(page).split("|") if row not in ("Workflow tasks", "Signals and updates")]

    await asyncio.to_thread(page.go, checkout)
    assert [name.split()[0] for name in names()] == ["Take", "Reserve", "card", "Charge", "Deadline", "Signal", "Notify"]
    assert page.js("[...document.querySelectorAll('#history .group-tag')].map(tag => tag.innerText)") == [
        "Take the payment", "Take the payment", "card", "Signal approve"]

    await asyncio.to_thread(page.go, f"{checkout}?rows=card")
    assert [name.split()[0] for name in names()] == ["card", "Charge"]


@long
async def test_both_are_readable_everywhere(checkout: str, browser: Chromium) -> None:
    await asyncio.to_thread(assert_readable, browser, checkout, "markdown")
