"""Workflows that have moved to an object store, and a fenced cluster."""

import asyncio
import urllib.error
import urllib.request
import uuid
from pathlib import Path
from urllib.parse import quote

import pytest
from chromium import Page
from support import Server, eventually, free_port
from temporalio.api.workflowservice.v1 import UpdateNamespaceRequest
from temporalio.client import Client
from test_held_cluster import mainstay

NAME = "<b>order</b> 17"


async def test_archived_workflow_is_listed_and_shown(page: Page, tmp_path: Path) -> None:
    port = free_port()
    with Server("--ui-port", str(port), "--dynamic-config-value", 'system.namespaceMinRetentionLocal="1s"', headless=False) as server:
        listed, client = f"http://127.0.0.1:{port}/namespaces/default/archived", await Client.connect(server.address)
        assert "not configured" in page.go(listed).text("[role=alert]")
        mainstay("archival", "start", tmp_path, "--every", "1s", "--address", server.address)
        config = {"workflow_execution_retention_ttl": {"seconds": 1}, "history_archival_state": "ARCHIVAL_STATE_ENABLED"}
        await client.workflow_service.update_namespace(UpdateNamespaceRequest(namespace="default", config=config))
        handle = await client.start_workflow("Order", "tea", id=NAME, task_queue="nobody", memo={"note": "gift"}, static_summary="By Friday")
        await handle.terminate()
        await eventually(client.count_workflows, lambda counted: counted.count == 0)
        assert "No archived workflow" in page.go(f"{listed}?query=WorkflowType='Other'").text("main")
        assert page.go(listed).text("td.c-id") == NAME
        page.click("td.c-id a")
        page.until("!!document.querySelector('#history')")
        assert page.text("h1") == NAME and "tea" in page.text("#outcome") and "terminated" in page.text("#history")
        assert page.text(".title .tag") == "archived" and "Terminated" in page.text(".title")
        assert "Order" in page.text("#summary") and "gift" in page.text("#summary") and "By Friday" in page.text("#metadata")

        # Only a fork can work, since it reads nothing but the history.
        assert page.text(".actions") == "Fork" and page.count("main dialog") == 1 and page.count("nav.tabs") == 0
        page.leaves(lambda: page.click("#history a", "Newest first"))
        assert "terminated" in page.text("ol.events > li")

        # Old links: to the run, to its other tabs, and to the workflow.
        workflow = f"http://127.0.0.1:{port}/namespaces/default/workflows/{quote(NAME, safe='')}"
        run = f"{workflow}/{handle.first_execution_run_id}"
        for link in run, f"{run}/relations", f"{run}/queries", f"{run}/stack", workflow:
            assert page.go(link).text(".title .tag") == "archived" and page.js("location.href") == run, link
        page.go("about:blank")

        for link in f"{workflow}-2", f"{workflow}/{uuid.uuid4()}":
            with pytest.raises(urllib.error.HTTPError, match="404"):
                await asyncio.to_thread(urllib.request.urlopen, link, timeout=20)


def test_fence_is_shown(page: Page, tmp_path: Path) -> None:
    port = free_port()
    with Server("--ui-port", str(port), headless=False) as server:
        mainstay("backup", "start", tmp_path, "--address", server.address)
        mainstay("cluster", "fence", "--drain", "0s", "--address", server.address)
        assert "is fenced" in page.go(f"http://127.0.0.1:{port}/namespaces").text("#held")
        page.go("about:blank")
