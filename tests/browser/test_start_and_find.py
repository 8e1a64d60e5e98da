"""Starting a workflow, seeing why it waits, and finding it again: columns, and the filter of schedules."""

import asyncio
import json
import uuid

import pytest
from chromium import Chromium, Page
from shop import Order
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleSpec
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

BELOW = "/namespaces/default"
HEADINGS = "[...document.querySelectorAll('table.workflows th')].map(cell => cell.innerText)"


@pytest.fixture
def name() -> str:
    return f"find-{uuid.uuid4().hex[:8]}"


async def test_a_form_starts_one_workflow(ui: str, browser: Chromium, client: Client, name: str) -> None:
    page = browser.page(scripts=False)

    def submit(workflow_id: str, request_id: str = "") -> str:
        page.go(f"{ui}{BELOW}/new-workflow")
        for field, text in (("workflow_type", name), ("task_queue", "nobody-polls"), ("workflow_id", workflow_id), ("input", '{"a": 1}')):
            page.type(f"[name={field}]", text)
        request_id = page.js(f"document.querySelector('[name=request_id]').value = {json.dumps(request_id)} || "
                             "document.querySelector('[name=request_id]').value")
        page.leaves(lambda: page.click("main .primary"))
        return request_id

    def starts() -> str:
        page.go(f"{ui}{BELOW}/workflows").leaves(lambda: page.click("main a.button", "Start workflow"))
        assert page.text("h1") == "Start workflow"
        request_id = submit("")
        run, workflow_id = page.js("location.pathname"), page.text("h1")
        assert "was started" in page.text(".done") and '"a": 1' in page.text("#outcome")
        submit("", request_id)
        assert page.js("location.pathname") == run, "the same form again"
        submit(workflow_id)
        assert "already running" in page.text("[role=alert]")
        assert page.js("document.querySelector('[name=input]').value") == '{"a": 1}'
        page.js("document.querySelector('main [name=csrf]').value = ''")
        page.leaves(lambda: page.click("main .primary"))
        assert "CSRF token" in page.text()
        return workflow_id

    run = client.get_workflow_handle(await asyncio.to_thread(starts))
    assert (await run.describe()).workflow_type == name
    await run.terminate()


async def test_a_run_tells_which_queue_no_worker_polls(ui: str, page: Page, client: Client, name: str) -> None:
    async def warns(condition: str) -> None:
        await asyncio.to_thread(page.until, f"(text => {condition})(document.querySelector('#trouble').innerText)")

    run = await client.start_workflow(Order.run, name, id=name, task_queue=name)
    await asyncio.to_thread(page.go, f"{ui}{BELOW}/workflows/{name}")
    await warns(f"text.includes('No worker polls the task queue {name} for workflow tasks')")
    async with Worker(client, task_queue=name, workflows=[Order], workflow_runner=UnsandboxedWorkflowRunner()):
        await warns("text.includes('for activity tasks') && !text.includes('for workflow tasks')")
        assert page.count("#trouble .finding") == 1, "two activities wait in one queue"
        await run.terminate()
        await warns("text === ''")


async def test_columns_are_chosen_and_kept(ui: str, page: Page, client: Client, name: str) -> None:
    colour = TypedSearchAttributes([SearchAttributePair(SearchAttributeKey.for_keyword("Colour"), "<b>teal")])
    run = await client.start_workflow(name, id=name, task_queue="nobody-polls", search_attributes=colour)
    chosen = ["Status", "Workflow", "Type", "Started", "Duration", "Run", "Colour"]

    def chooses() -> None:
        page.go(f"{ui}{BELOW}/workflows?query=WorkflowType='{name}'")
        defaults = page.until(f"document.querySelector('table.workflows') && {HEADINGS}")
        page.click("main button", "Columns")
        for words in ("Task queue", "Run", "Colour"):
            page.click("#columns label", words)
        page.leaves(lambda: page.click("#columns .primary"))
        assert page.js(HEADINGS) == chosen
        assert page.js("[...document.querySelectorAll('td.c-added')].map(cell => cell.innerText)") == [run.result_run_id, "<b>teal"]
        page.leaves(lambda: page.click("th.c-id a"))
        page.leaves(lambda: page.click("#chips button", "Running"))
        link = page.js("location.href")
        assert page.go(f"{ui}{BELOW}/workflows").js(HEADINGS) == chosen, "the browser remembers them"
        page.click("main button", "Columns")
        page.leaves(lambda: page.click("#columns a", "Defaults"))
        assert page.js(HEADINGS) == defaults
        assert page.go(link).js(HEADINGS) == chosen, "a link has them too"

    await asyncio.to_thread(chooses)
    await run.terminate()


async def test_schedules_are_filtered(ui: str, page: Page, client: Client, name: str) -> None:
    schedule = Schedule(action=ScheduleActionStartWorkflow("Nobody", id=name, task_queue="nobody-polls"), spec=ScheduleSpec())
    handles = [await client.create_schedule(f"{name}-{end}", schedule) for end in ("nightly", "weekly")]

    def filtered(query: str) -> str:
        page.type("#query", query)
        return page.leaves(lambda: page.press("Enter")).text("#rows")

    def filters() -> None:
        page.go(f"{ui}{BELOW}/schedules")
        assert "No schedule matches" in filtered(page.js("document.querySelector('#query').placeholder"))
        rows = filtered(f"ScheduleId STARTS_WITH '{name}-n'")
        assert f"{name}-nightly" in rows and "weekly" not in rows
        assert "Shade" in filtered("Shade = 1") and page.count("#query-error") == 1
        page.complaints.clear()  # The console tells of the status 400.

    await asyncio.to_thread(filters)
    for handle in handles:
        await handle.delete()
