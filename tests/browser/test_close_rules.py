"""A namespace's rules about notices and retention, a notice that is not delivered, and keeping a run."""

import asyncio
import uuid
from collections.abc import Callable

import nexusrpc
import pytest
from chromium import Chromium, Page
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from support import Server, eventually
from support.long_suite import long
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest, UpdateNamespaceRequest
from temporalio.client import Client
from temporalio.common import RawValue
from temporalio.worker import Worker
from test_timeline import assert_readable

SECRET = "whsec_" + "c2VjcmV0" * 4
RULES = {
    "owner": "team shop",
    "mainstay.retention.Terminated": "2h",
    "mainstay.retention.Failed.type.<b>Order</b>": "90d",
    "mainstay.onClose.secret": SECRET,
}
NOTICES = {"mainstay.onClose.taskQueue": "alerts", "mainstay.onClose.service": "Alerts", "mainstay.onClose.operation": "closed"}


@service_handler
class Alerts:
    """Asks for a retry, until it is told to refuse."""

    def __init__(self) -> None:
        self.refuses = False

    @sync_operation
    async def closed(self, _context: StartOperationContext, _notice: RawValue) -> None:
        if self.refuses:
            raise nexusrpc.OperationError("the pager is gone", state=nexusrpc.OperationErrorState.FAILED)
        raise nexusrpc.HandlerError("the pager is off", type=nexusrpc.HandlerErrorType.UNAVAILABLE)


@pytest.fixture
async def shop(server: Server, client: Client) -> Client:
    """A client of a new namespace with `RULES`."""
    name = f"rules-{uuid.uuid4().hex[:8]}"
    request = RegisterNamespaceRequest(namespace=name, workflow_execution_retention_period={"seconds": 3 * 86_400}, data=RULES)
    await client.workflow_service.register_namespace(request)
    return await Client.connect(server.address, namespace=name)


async def close_a_run(shop: Client) -> str:
    """Gives the path of the run's page."""
    run = await shop.start_workflow("Order", id="order", task_queue="nobody-polls")
    await run.terminate()
    return f"/namespaces/{shop.namespace}/workflows/order/{run.result_run_id}"


async def send_notices(shop: Client) -> None:
    await shop.workflow_service.update_namespace(UpdateNamespaceRequest(namespace=shop.namespace, update_info={"data": NOTICES}))


async def test_the_rules_are_shown_without_the_secret(ui: str, page: Page, fetch: Callable, shop: Client) -> None:
    await asyncio.to_thread(page.go, f"{ui}/namespaces/{shop.namespace}")
    rows = page.js("[...document.querySelectorAll('#retention tbody tr')].map(row => [...row.cells].map(cell => cell.innerText))")
    assert rows == [["<b>Order</b>", "Failed", "90d"], ["any", "Terminated", "2h"], ["any", "any", "3d"]]
    assert "No notice is sent" in page.text("#notices") and "team shop" in page.text(".facts")
    assert SECRET not in fetch(f"/namespaces/{shop.namespace}")[2]


async def test_a_run_is_kept_and_released(ui: str, page: Page, shop: Client) -> None:
    address = ui + await close_a_run(shop)

    def keep_for(duration: str) -> None:
        page.go(address).click(".actions button", "Keep")
        page.type("#keep input[name=duration]", duration)
        page.leaves(lambda: page.click("#keep .primary"))

    def acts() -> None:
        assert page.go(address).text("#deletion dd") == "in 1h"
        keep_for("soon")
        assert "is not a duration" in page.text(".problem")
        page.complaints.clear()  # The console tells of the status 400.

        keep_for("30d")
        assert (page.text("#kept dd"), page.text("#deletion dd")) == ("in 29d", "in 29d")
        keep_for(" ")
        assert (page.text("#kept dd"), page.count("#deletion")) == ("until it is released", 0)

        page.click(".actions button", "Release")
        page.leaves(lambda: page.click("#release .danger"))
        assert (page.count("#kept"), page.text("#deletion dd")) == (0, "in 1h")

    await asyncio.to_thread(acts)


async def test_a_notice_is_shown_while_it_fails_and_once_it_is_given_up(ui: str, page: Page, fetch: Callable, shop: Client) -> None:
    async def run_page_says(words: str) -> str:
        return await eventually(lambda: asyncio.to_thread(lambda: fetch(path)[2]), lambda text: words in text, what=words)

    def backlog() -> tuple[str, str]:
        page.go(f"{ui}/namespaces/{shop.namespace}")
        return page.text("#pending-notices"), page.text("#given-up-notices")

    alerts = Alerts()
    await send_notices(shop)
    async with Worker(shop, task_queue="alerts", nexus_service_handlers=[alerts]):
        path = await close_a_run(shop)
        assert "the pager is off" in await run_page_says("Notice failing")
        assert await asyncio.to_thread(backlog) == ("1", "0")
        assert "Alerts/closed in the task queue alerts" in page.text("#notices")

        # The run is closed, and its page still follows the notice.
        await asyncio.to_thread(page.go, ui + path)
        assert page.text("#deletion dd") == "not while its notice is pending"
        alerts.refuses = True
        await asyncio.to_thread(page.until, "document.querySelector('.badge').innerText === 'Notice given up'")

    assert await asyncio.to_thread(backlog) == ("0", "1")
    await asyncio.to_thread(page.leaves, lambda: page.click("#given-up-notices a"))
    assert page.text("td.c-id") == "order"


@long
async def test_the_pages_are_readable_everywhere(ui: str, browser: Chromium, shop: Client) -> None:
    await send_notices(shop)
    path = await close_a_run(shop)
    await asyncio.to_thread(assert_readable, browser, f"{ui}/namespaces/{shop.namespace}", "rules")
    await asyncio.to_thread(assert_readable, browser, ui + path, "closed")
