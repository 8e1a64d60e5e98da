"""What developers wrote for the UI, and the controls of the timeline."""

import asyncio
import os
from collections.abc import AsyncIterator
from datetime import timedelta

import nexusrpc
import pytest
from chromium import Chromium, Page
from nexusrpc.handler import service_handler
from support import Server, eventually
from temporalio import activity, nexus, workflow
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import Worker
from test_accessibility import CONTRAST, nameless
from test_held_cluster import mainstay

TIMEOUT, LABEL = timedelta(seconds=10), "<img src=x> **Print** the label"
THRICE = RetryPolicy(initial_interval=timedelta(milliseconds=1), backoff_coefficient=500, maximum_interval=timedelta(hours=1))


@activity.defn
async def step(fails: bool) -> None:
    assert not fails


@workflow.defn(sandboxed=False)
class Parcel:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(step, False, start_to_close_timeout=TIMEOUT, summary="Weigh the parcel")


@nexusrpc.service
class Post:
    send: nexusrpc.Operation[None, None]


@service_handler(service=Post)
class PostOffice:
    @nexus.workflow_run_operation
    async def send(self, context: nexus.WorkflowRunOperationContext, _input: None) -> nexus.WorkflowHandle[None]:
        return await context.start_workflow(Parcel.run, id="handler/1")


@workflow.defn(sandboxed=False)
class Sale:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(step, False, start_to_close_timeout=TIMEOUT, summary=LABEL)
        await workflow.execute_child_workflow(Parcel.run, static_summary="Pack")
        await workflow.create_nexus_client(service=Post, endpoint="post").execute_operation(Post.send, None, summary="Ship")
        workflow.start_activity(step, True, start_to_close_timeout=TIMEOUT, summary="Send the invoice", retry_policy=THRICE)
        workflow.set_current_details("<i>Waiting</i> for a return")
        await workflow.sleep(timedelta(days=30), summary="Return window")


@pytest.fixture(scope="module")
async def sale(ui: str, client: Client) -> AsyncIterator[str]:
    for name in "post", "unserved":
        target = EndpointTarget(worker=EndpointTarget.Worker(namespace="default", task_queue=name))
        await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=EndpointSpec(name=name, target=target)))
    async with Worker(client, task_queue="post", workflows=[Sale, Parcel], activities=[step], nexus_service_handlers=[PostOffice()]):
        run = await client.start_workflow(Sale.run, id="sale", task_queue="post", static_summary="<b>Tea</b> for the office", static_details="Two boxes\nBy post")
        job = await client.start_activity(step, True, id="invoice", task_queue="post", start_to_close_timeout=TIMEOUT, retry_policy=THRICE)
        await eventually(run.describe, lambda seen: any(it.attempt > 3 for it in seen.raw_description.pending_activities))
        yield f"{ui}/namespaces/default/workflows/sale/{run.result_run_id}"
        await run.terminate()
        await job.terminate()


def rows(page: Page) -> str:
    return page.js("[...document.querySelectorAll('.timeline tbody th')].map(cell => cell.innerText).join('|')")


def assert_readable(browser: Chromium, address: str, name: str) -> None:
    """On a desktop and a phone, light and dark. SCREENSHOTS names a directory for pictures."""
    for width in 1280, 390:
        for dark in False, True:
            page = browser.page(width=width, dark=dark, mobile=width < 500).go(address)
            if folder := os.environ.get("SCREENSHOTS"):
                page.screenshot(f"{folder}/{name}-{width}-{dark}.png", whole=True)
            assert page.js("document.documentElement.scrollWidth") <= width and not nameless(page) and not page.js(CONTRAST)
            page.go("about:blank")


async def test_summaries_and_details_have_markdown_and_no_html(sale: str, page: Page) -> None:
    await asyncio.to_thread(page.go(sale).until, "document.querySelector('#current').innerText.includes('<i>Waiting</i> for a return')")
    assert all(label in rows(page) for label in ("<img src=x> Print the label", "Pack", "Ship", "Return window 30 d")), rows(page)
    assert page.text(".timeline th strong") == "Print"
    assert "<b>Tea</b> for the office" in page.text("#metadata") and "Two boxes\nBy post" in page.text("#metadata")
    assert "failed, timed out or canceled" in page.text(".legend") and not page.count("main img")


async def test_child_unfolds_and_rows_are_filtered(sale: str, page: Page, browser: Chromium) -> None:
    def looks() -> None:
        assert "Weigh" not in rows(page.go(sale))
        assert "Weigh the parcel" in rows(page.leaves(lambda: page.click("a.unfold")))
        assert_readable(browser, unfolded := page.js("location.href").split("#")[0], "run")
        page.type("input[name=rows]", "weigh")
        assert rows(page.leaves(lambda: page.click(".rows button"))) == "Weigh the parcel"
        assert rows(page.go(f"{unfolded}&rows=failed")) == "Send the invoice attempt 4"
        assert "Weigh" not in rows(page.go(unfolded).leaves(lambda: page.click("a.unfold")))
    await asyncio.to_thread(looks)


async def test_nexus_caller_and_handler_link_to_each_other(sale: str, page: Page) -> None:
    assert page.go(f"{sale}/relations").text("#linked li") == "Calls handler/1 in default"
    page.go(sale).leaves(lambda: page.click("th.operation a.icon"))
    assert page.text("h1") == "handler/1" and page.text("#linked ul") == "Called by sale in default"
    assert page.leaves(lambda: page.click("#linked a")).text("h1") == "sale"


@pytest.mark.usefixtures("sale")
async def test_nexus_page_shows_callers_and_pollers(ui: str, server: Server, page: Page, browser: Chromium) -> None:
    mainstay("nexus", "callers", "unserved", "--only", "default", "--address", server.address)
    cells = page.go(f"{ui}/nexus").js("[...document.querySelectorAll('tbody tr')].map(row => [...row.cells].map(cell => cell.innerText))")
    shown = {row[0].split()[0]: row[2:4] for row in cells}
    assert (shown["post"], shown["unserved"]) == (["1 polling", "all namespaces"], ["no worker polls", "default"])
    assert_readable(browser, f"{ui}/nexus", "nexus")


@pytest.mark.usefixtures("sale")
@pytest.mark.parametrize("kind", ["workflows", "activities"])
async def test_lists_show_a_failing_activity(ui: str, page: Page, browser: Chromium, kind: str) -> None:
    address = f"{ui}/namespaces/default/{kind}?query=TaskQueue='post'"
    assert page.go(address).text("table.list").count("Failing") == 1
    assert_readable(browser, address, kind)
