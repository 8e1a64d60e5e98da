"""Draws the pictures of docs/using/ui.md: a server, a shop that works, a browser, and a page after the other.

    tests/venv python tests/browser/pictures.py [DIRECTORY]

It knows which pages are shown at which size. Without a directory, those that the manual shows go to docs/using/ui.
A directory gets all of them: wide and narrow, light and dark.
"""

import asyncio
import contextlib
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.parse
from datetime import timedelta
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parent), str(Path(__file__).parent.parent)]

from temporalio.api.common.v1 import Payload
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.api.workflowservice.v1 import PauseWorkflowExecutionRequest, UpdateNamespaceRequest
from temporalio.client import (Client, Schedule, ScheduleActionStartWorkflow, ScheduleCalendarSpec, ScheduleIntervalSpec,
                               ScheduleRange, ScheduleSpec)
from temporalio.worker import Worker

from chromium import Chromium
from guarded import Guarded, guarded
from shop import ACTIVITIES, QUEUE, WORKFLOWS, Order, Quote, Refund, Stocktaking
from support import Server, binary, dev_cluster_port, free_port

DESK = dict(width=1280, height=800)
PHONE = dict(width=360, height=740, mobile=True)
SHARDS = 12
"""By default their number depends on the machine's cores."""
MANUAL = Path(__file__).parents[2] / "docs/using/ui.md"
WHOLE = ("workflow", "stuck-task", "stuck-queue", "stuck-whole", "namespace")
"""These pages are drawn to their end, and the others as far as the screen goes."""


async def work(client: Client) -> None:
    """Enough of every kind, some of it still going on."""
    rules = {"mainstay.retention.Completed": "1h", "mainstay.retention.Failed.type.Refund": "90d",
             "mainstay.onClose.taskQueue": "alerts", "mainstay.onClose.statuses": "Failed,TimedOut"}
    await client.workflow_service.update_namespace(UpdateNamespaceRequest(namespace="default", update_info={"data": rules}))
    orders = [await client.start_workflow(Order.run, args=[f"order-{1040 + n}", (0, 0, 2, 0, 1)[n % 5]], id=f"order-{1040 + n}", task_queue=QUEUE)
              for n in range(14)]
    for n in range(3):
        await client.start_workflow(Refund.run, f"order-{990 + n}", id=f"refund-{990 + n}", task_queue=QUEUE)
    await client.start_workflow(Stocktaking.run, id="stocktaking-north", task_queue=QUEUE)
    pause = PauseWorkflowExecutionRequest(namespace="default", workflow_id="stocktaking-north", reason="the scanners are down", request_id="pause")
    await client.workflow_service.pause_workflow_execution(pause)
    ended = await client.start_workflow(Stocktaking.run, id="stocktaking-south", task_queue=QUEUE)
    await ended.terminate("the warehouse is closed")
    late = await client.start_workflow(Stocktaking.run, id="stocktaking-west", task_queue=QUEUE, run_timeout=timedelta(seconds=1))
    await client.start_workflow("Invoice", id="invoice-2026-11", task_queue="billing")
    await client.create_schedule("nightly-stocktaking", Schedule(
        action=ScheduleActionStartWorkflow(Stocktaking.run, id="stocktaking", task_queue=QUEUE),
        spec=ScheduleSpec(calendars=[ScheduleCalendarSpec(hour=[ScheduleRange(2)], minute=[ScheduleRange(30)])], time_zone_name="Europe/Berlin")))
    await client.create_schedule("poll-suppliers", Schedule(
        action=ScheduleActionStartWorkflow(Refund.run, "supplier", id="supplier", task_queue=QUEUE),
        spec=ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(minutes=15))])))
    await asyncio.gather(*(order.result() for order in orders))
    try:
        await late.result()
    except Exception:
        pass
    await client.start_workflow(Order.run, args=["order-2000", 1000], id="order-2000", task_queue=QUEUE,
                                static_summary="Two boxes of tea for **Ada**")
    await client.start_workflow(Quote.run, {}, id="quote-31", task_queue=QUEUE,
                                static_details="Asked for by phone.\n\n- see [the ticket](https://tickets.example/31)\n- answer by *Friday*")
    target = EndpointTarget(worker=EndpointTarget.Worker(namespace="default", task_queue="billing"))
    description = Payload(metadata={"encoding": b"json/plain"}, data=b'"Charges a card **once** for each `order_id`."')
    await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=EndpointSpec(name="billing", target=target, description=description)))
    await client.create_nexus_client("Billing", "billing").start_operation("charge", "order-2000", id="charge-2000")
    await client.start_workflow(Order.run, args=["order-2001", 0, True], id="order-2001", task_queue=QUEUE)
    # By then the stuck order has failed five times, and waits half a minute for its next attempt.
    await asyncio.sleep(19)


def draw(browser: Chromium, ui: str, into: Path) -> None:
    order = f"{ui}/namespaces/default/workflows/order-1042"
    pages = {
        "workflows": f"{ui}/namespaces/default/workflows",
        "workflow": order,
        "stuck": f"{ui}/namespaces/default/workflows/order-2000",
        "stuck-whole": f"{ui}/namespaces/default/workflows/order-2000",
        "stuck-task": f"{ui}/namespaces/default/workflows/quote-31",
        "stuck-queue": f"{ui}/namespaces/default/workflows/invoice-2026-11",
        "paused": f"{ui}/namespaces/default/workflows/stocktaking-north",
        "notice": f"{ui}/namespaces/default/workflows/refund-990",
        "nexus": f"{ui}/nexus",
        "operations": f"{ui}/namespaces/default/nexus-operations",
        "error": f"{ui}/namespaces/default/workflows?query=" + urllib.parse.quote("WorkflowType = 'Order' XOR a"),
        "schedules": f"{ui}/namespaces/default/schedules",
        "schedule": f"{ui}/namespaces/default/schedules/nightly-stocktaking",
        "task-queues": f"{ui}/namespaces/default/task-queues",
        "task-queue": f"{ui}/namespaces/default/task-queues/billing",
        "batches": f"{ui}/namespaces/default/batches",
        "namespaces": f"{ui}/namespaces",
        "namespace": f"{ui}/namespaces/default",
        "alone": f"{ui}/cluster",
        "missing": f"{ui}/namespaces/default/workflows/never-was",
    }
    for size, shape in (("desk", DESK), ("phone", PHONE)):
        for colours in ("light", "dark"):
            page = browser.page(dark=colours == "dark", **shape)
            for name, address in pages.items():
                page.go(address)
                page.js("new Promise(done => setTimeout(done, 150))")
                wide = page.js("document.documentElement.scrollWidth")
                if wide > shape["width"]:
                    print(f"{name} is {wide} wide on {size}")
                page.screenshot(into / f"{name}-{size}-{colours}.png", whole=name in WHOLE)

            page.go(pages["workflows"]).click("#rows input[type=checkbox]")
            page.screenshot(into / f"chosen-{size}-{colours}.png")
            page.go(pages["operations"]).leaves(lambda page=page: page.click("table.list a"))
            page.screenshot(into / f"operation-{size}-{colours}.png")
            for action in "keep", "pause":
                page.go(pages["stuck"]).click(f".actions button[popovertarget={action}]")
                page.screenshot(into / f"{action}-{size}-{colours}.png")
            browser.close_pages()


@contextlib.contextmanager
def cluster(scratch: Path):
    """Three nodes on this machine; gives where the first one's pages are."""
    first = dev_cluster_port()
    command = [binary(), "cluster", "dev", "--nodes", "3", "--shards", str(SHARDS), "--port", str(first), "--data-dir", str(scratch)]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        for line in process.stdout:
            if line.startswith("Ctrl-C"):
                break
        yield f"http://127.0.0.1:{first + 1000}"
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(30)


def draw_cluster(browser: Chromium, into: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch, cluster(Path(scratch)) as ui:
        for colours in ("light", "dark"):
            for size, shape in (("desk", {**DESK, "height": 525}), ("phone", PHONE)):
                page = browser.page(dark=colours == "dark", **shape)
                page.go(f"{ui}/cluster").until(f"document.querySelectorAll('.map .leads').length > {SHARDS}")
                page.screenshot(into / f"cluster-{size}-{colours}.png")
                browser.close_pages()


def draw_logins(browser: Chromium, site: Guarded, run: str, into: Path) -> None:
    """What people see who must say who they are, and may only look."""
    key = site.key("ada", "default:read")
    pages = {"login": "/login", "grey": run, "refused": "/namespaces/billing/workflows"}
    for size, shape in (("desk", DESK), ("phone", PHONE)):
        for colours in ("light", "dark"):
            page = browser.page(dark=colours == "dark", **shape)
            for name, path in pages.items():
                page.go(site.ui + path)
                if name == "login":
                    # Its port is another one each time.
                    page.js("document.querySelector('.system a').textContent = 'Log in with login.example'")
                page.screenshot(into / f"{name}-{size}-{colours}.png")
                if name == "login":
                    page.type("input[name=key]", key)
                    page.leaves(lambda page=page: page.press("Enter"))


async def main(into: Path) -> None:
    into.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        port = free_port()
        flags = ("--ui-port", str(port), "--dynamic-config-value", "nexusoperation.enableStandalone=true",
                 "--dynamic-config-value", "frontend.WorkflowPauseEnabled=true")
        with Server(*flags, data_dir=Path(scratch) / "data", log=Path(scratch) / "log", headless=False) as server:
            client = await Client.connect(server.address, identity="shop-1")
            async with Worker(client, task_queue=QUEUE, workflows=WORKFLOWS, activities=ACTIVITIES):
                await work(client)
                with Chromium() as browser:
                    await asyncio.to_thread(draw, browser, f"http://127.0.0.1:{port}", into)
                    await asyncio.to_thread(draw_cluster, browser, into)
    with tempfile.TemporaryDirectory() as scratch, guarded(Path(scratch)) as site, Chromium() as browser:
        client = await site.client(site.key("shop", "default:write"))
        run = await client.start_workflow(Stocktaking.run, id="stocktaking-north", task_queue=QUEUE)
        path = f"/namespaces/default/workflows/{run.id}/{run.first_execution_run_id}"
        await asyncio.to_thread(draw_logins, browser, site, path, into)


def renew_manual() -> None:
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(main(Path(scratch)))
        for picture in Path(scratch).iterdir():
            if f"ui/{picture.name}" in MANUAL.read_text():
                shutil.copy(picture, MANUAL.parent / "ui")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        asyncio.run(main(Path(sys.argv[1])))
    else:
        renew_manual()
