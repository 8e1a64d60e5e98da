"""Temporal's own web UI, in front of a server with an archived run."""

import json
from pathlib import Path
from urllib.parse import quote

from chromium import Page
from support import Server, eventually
from support.web_server import web_server
from temporalio import workflow
from temporalio.api.workflowservice.v1 import UpdateNamespaceRequest
from temporalio.client import Client
from temporalio.worker import Worker
from test_held_cluster import mainstay


@workflow.defn(sandboxed=False)
class Brew:
    @workflow.run
    async def run(self, tea: str) -> str:
        return f"a pot of {tea}"


async def archive_runs(server: Server, folder: Path) -> str:
    """Archives the workflows `order-17` and `unwanted`, and returns the run id of the first."""
    client = await Client.connect(server.address)
    mainstay("archival", "start", folder, "--every", "1s", "--address", server.address)
    config = {"workflow_execution_retention_ttl": {"seconds": 1}, "history_archival_state": "ARCHIVAL_STATE_ENABLED"}
    await client.workflow_service.update_namespace(UpdateNamespaceRequest(namespace="default", config=config))

    handle = await client.start_workflow(Brew.run, "sencha", id="order-17", task_queue="kitchen")
    await (await client.start_workflow("Other", id="unwanted", task_queue="nobody")).terminate()
    async with Worker(client, task_queue="kitchen", workflows=[Brew]):
        await eventually(client.count_workflows, lambda counted: counted.count == 0)
    return handle.first_execution_run_id


def await_texts(page: Page, *texts: str) -> None:
    page.until(f"{json.dumps(texts)}.every(text => document.body.innerText.includes(text))")


async def test_archived_run_is_filtered_and_opened(page: Page, tmp_path: Path) -> None:
    (folder := tmp_path / "histories").mkdir()
    with (
        Server("--dynamic-config-value", 'system.namespaceMinRetentionLocal="1s"') as server,
        web_server(tmp_path, {"TEMPORAL_ADDRESS": server.address}) as port,
    ):
        run_id = await archive_runs(server, folder)
        namespace = f"http://127.0.0.1:{port}/namespaces/default"
        # Its pages must not reach Temporal's own sites.
        page("Network.setBlockedURLs", urls=["https://*"])

        await_texts(page.go(f"{namespace}/archival"), "order-17", "unwanted")
        query = quote("WorkflowTypeName = 'Brew'")
        await_texts(page.go(f"{namespace}/archival?query={query}"), "order-17")
        assert "unwanted" not in page.text()

        # The page behind a row of that list.
        page.click("a", "order-17")
        await_texts(page, "Workflow Execution Completed", "Workflow Execution Started")

        # A link from the time when the cluster had the run.
        page.go(f"{namespace}/workflows/order-17/{run_id}/history")
        await_texts(page, "kitchen", "a pot of sencha", "Workflow Execution Completed", "Workflow Execution Started")
        page.go("about:blank")
