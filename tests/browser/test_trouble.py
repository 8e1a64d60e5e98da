"""The panel that says why a workflow is stuck, with real workers. crates/ui/tests/all/trouble.rs has the cases that take minutes."""

import asyncio
import contextlib
import html
import re
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta

import pytest
from chromium import Chromium, Page
from shop import QUEUE, Order, Quote, Stocktaking
from support import Server, eventually
from support.long_suite import long
from temporalio import workflow
from temporalio.api.workflowservice.v1 import PauseWorkflowExecutionRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.common import RetryPolicy
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from test_held_cluster import mainstay
from test_timeline import assert_readable

RUNS = "/namespaces/default/workflows"
Start = Callable[..., Awaitable[WorkflowHandle]]


@workflow.defn(sandboxed=False)
class Parent:
    @workflow.run
    async def run(self, queue: str) -> None:
        await workflow.execute_child_workflow("Nobody", id=f"{workflow.info().workflow_id}-child", task_queue=queue)


@pytest.fixture
def name() -> str:
    return f"stuck-{uuid.uuid4().hex[:8]}"


@pytest.fixture
async def start(client: Client, worker: None, name: str) -> AsyncIterator[Start]:
    """Starts the workflow `name`, and ends it after the test."""

    async def starts(run: object, *args: object, task_queue: str = QUEUE, **options: object) -> WorkflowHandle:
        return await client.start_workflow(run, args=args, id=name, task_queue=task_queue, **options)

    yield starts
    with contextlib.suppress(RPCError):
        await client.get_workflow_handle(name).terminate()


@pytest.fixture
def panel(fetch: Callable, name: str) -> Callable[[str], Awaitable[str]]:
    """Waits until the panel of the workflow `name` has these words, and gives its text."""

    def text() -> str:
        markup = re.search(r'<div id="trouble"[^>]*>(.*?)</div><section class="summary"', fetch(f"{RUNS}/{name}")[2], re.S)[1]
        return html.unescape(re.sub(r"<[^>]+>", "", markup))

    return lambda words: eventually(lambda: asyncio.to_thread(text), lambda seen: words in seen, what=words)


async def has_failed_twice(order: WorkflowHandle) -> None:
    await eventually(order.describe, lambda seen: any(activity.attempt > 2 for activity in seen.raw_description.pending_activities))


async def test_a_failing_activity_is_on_the_first_screen(ui: str, page: Page, start: Start, name: str) -> None:
    order = await start(Order.run, name, 1000)
    await has_failed_twice(order)

    def looks() -> None:
        page.go(f"{ui}{RUNS}/{name}")
        assert re.search(r"Failing .\d", page.text("#summary-title"))
        assert page.js("document.querySelector('#trouble').getBoundingClientRect().bottom") < 500
        assert page.js("[...document.querySelectorAll('#trouble .finding > dl > dt')].map(term => term.innerText)") == ["Since", "Why", "Next", "What to do"]
        for words in ("The activity charge has failed", "first attempt was scheduled", f"CardDeclined: card of {name} declined", "without limit"):
            assert words in page.text("#trouble"), words

        page.until("document.querySelector('#pending').innerText.includes('retry interval')")
        assert "id 2" in page.text("#pending") and "worker " in page.text("#pending")

        page.leaves(lambda: page.click("#trouble a", "Pause"))
        page.type("input[name=reason]", "the bank is closed")
        page.leaves(lambda: page.click(".buttons button"))
        assert "The activity charge is paused" in page.text("#trouble") and "the bank is closed" in page.text("#trouble")

    await asyncio.to_thread(looks)
    await order.terminate()
    await asyncio.to_thread(page.until, "document.querySelector('#trouble').innerText === '' && !document.querySelector('.badge')")


async def test_a_workflow_that_only_waits_has_no_panel(start: Start, panel: Callable) -> None:
    waiting = await start(Stocktaking.run)
    await eventually(waiting.describe, lambda seen: seen.history_length >= 4)
    assert await panel("") == ""


async def test_a_failing_workflow_task_shows_its_error(start: Start, panel: Callable) -> None:
    await start(Quote.run, {})
    text = await panel("The workflow task fails")
    assert "KeyError: 'price'" in text and "It first failed" in text and "Fix the code" in text, text


async def test_a_run_that_waits_for_its_retry_shows_the_last_failure(start: Start, panel: Callable, name: str) -> None:
    await start(Order.run, name, 99, retry_policy=RetryPolicy(initial_interval=timedelta(hours=1)))
    text = await panel("this run waits to try it again")
    assert "Attempt 2 is due in 59m" in text and "declined" in text, text


async def test_a_paused_queue_is_named(server: Server, client: Client, start: Start, panel: Callable, name: str) -> None:
    await asyncio.to_thread(mainstay, "task-queue", "pause", "--task-queue", name, "--reason", "stocktaking", "--allow-unknown", "--address", server.address)
    async with Worker(client, task_queue=name, workflows=[Order], workflow_runner=UnsandboxedWorkflowRunner()):
        await start(Order.run, name, task_queue=name)
        assert "Reason: stocktaking" in await panel(f"The task queue {name} is paused")


async def test_a_parent_names_its_stuck_child(client: Client, start: Start, panel: Callable, name: str) -> None:
    async with Worker(client, task_queue=name, workflows=[Parent]):
        await start(Parent.run, "mistyped", task_queue=name)
        await panel(f"In the child {name}-child: No worker polls the task queue mistyped for workflow tasks")


async def test_a_workflow_is_paused_and_unpaused(ui: str, page: Page, client: Client, start: Start, name: str) -> None:
    waiting = await start(Stocktaking.run)

    def pauses() -> None:
        page.go(f"{ui}{RUNS}/{name}")
        page.click(".actions button", "Pause")
        page.type("#pause input[name=reason]", "<b>audit</b>")
        page.leaves(lambda: page.click("#pause .primary"))
        assert "Paused" in page.text("#summary-title") and "Reason: <b>audit</b>" in page.text("#trouble")
        assert "TemporalPauseInfo" not in page.text("#summary")

    def unpauses(button: str) -> None:
        page.js(f"document.querySelector('{button}[popovertarget=unpause]').click()")
        page.leaves(lambda: page.click("#unpause .primary"))
        assert "paused" not in page.text("#trouble")

    await asyncio.to_thread(pauses)
    assert (await waiting.describe()).raw_description.workflow_extended_info.pause_info.reason == "<b>audit</b>"
    await asyncio.to_thread(unpauses, ".actions button")

    # A pause from elsewhere arrives live, with a button that ends it.
    request = PauseWorkflowExecutionRequest(namespace="default", workflow_id=name, request_id=str(uuid.uuid4()))
    await client.workflow_service.pause_workflow_execution(request)
    await asyncio.to_thread(page.until, "!!document.querySelector('#trouble button')")
    await asyncio.to_thread(unpauses, "#trouble button")


@long
@pytest.mark.parametrize("kind", ["activity", "task", "unpolled"])
async def test_the_panel_is_readable_everywhere(ui: str, browser: Chromium, start: Start, panel: Callable, name: str, kind: str) -> None:
    match kind:
        case "activity":
            await start(Order.run, name, 1000)
        case "task":
            await start(Quote.run, {})
        case "unpolled":
            await start(Stocktaking.run, task_queue="a-long-name-of-a-queue-that-nobody-polls-" * 3)
    await panel("What to do")
    await asyncio.to_thread(assert_readable, browser, f"{ui}{RUNS}/{name}", f"stuck-{kind}")
