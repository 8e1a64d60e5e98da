"""Workflows that have moved to an object store, and a fenced cluster."""

from pathlib import Path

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
        await (await client.start_workflow("Order", "tea", id=NAME, task_queue="nobody")).terminate()
        await eventually(client.count_workflows, lambda counted: counted.count == 0)
        assert "No archived workflow" in page.go(f"{listed}?query=WorkflowType='Other'").text("main")
        assert page.go(listed).text("td.c-id") == NAME
        page.click("td.c-id a")
        page.until("!!document.querySelector('#history')")
        assert page.text("h1") == NAME and "tea" in page.text("#outcome") and "terminated" in page.text("#history")
        page.go("about:blank")


def test_fence_is_shown(page: Page, tmp_path: Path) -> None:
    port = free_port()
    with Server("--ui-port", str(port), headless=False) as server:
        mainstay("backup", "start", tmp_path, "--address", server.address)
        mainstay("cluster", "fence", "--drain", "0s", "--address", server.address)
        assert "is fenced" in page.go(f"http://127.0.0.1:{port}/namespaces").text("#held")
        page.go("about:blank")
