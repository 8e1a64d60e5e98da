"""What a released server stored opens whole in this one, and open work completes. One server, or three, for each recording."""

import asyncio
import json
import time
import urllib.parse
import urllib.request
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import answers
import keys
import level_3
import level_4
import level_5
import pytest
import work
from answers import Answers
from recording import Recording, kill, recordings, start
from support import eventually, free_port
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.operatorservice.v1 import ListNexusEndpointsRequest
from temporalio.api.workflowservice.v1 import ListNamespacesRequest, UnpauseActivityRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner

COMPLETES_WITHIN_S = 120.0


class Opened:
    """A recording that today's server runs on."""

    def __init__(self, recording: Recording, data: Path) -> None:
        self.told, self.level = recording.answers(), recording.level
        self.http, self.ui = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        ports = [url.rsplit(":", 1)[1] for url in (self.http, self.ui)]
        self.data = data
        recording.unpack(data)
        self.nodes = recording.servers(data, "--http-port", ports[0], "--ui-port", ports[1])
        self.now: Answers = {}

    async def connect(self) -> Client:
        return await Client.connect(self.nodes[0].address)


@pytest.fixture(scope="module", params=recordings(), ids=lambda recording: recording.name)
async def opened(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Opened]:
    opened = Opened(request.param, tmp_path_factory.mktemp("data"))
    try:
        await asyncio.to_thread(start, opened.nodes)
        opened.now = await answers.read(await opened.connect())
        yield opened
    finally:
        kill(opened.nodes)


@pytest.mark.parametrize("kind", ["histories", "runs", "lists", "counts", "schedules", "namespaces", "jobs"])
async def test_everything_reads_as_before(opened: Opened, kind: str) -> None:
    old, new = opened.told[kind], opened.now[kind]
    lost = {name: answers.losses(kind, answer, new.get(name)) for name, answer in old.items()}
    lost = {name: differences for name, differences in lost.items() if differences}
    assert old
    assert not lost, f"{len(lost)} of {len(old)} {kind} differ: {json.dumps(lost, indent=1)[:3000]}"
    assert set(new) == set(old), "something came that was not there"


async def test_what_level_5_added_reads_as_before_and_completes(opened: Opened) -> None:
    """Earlier recordings have none of it. It comes before the other levels, since the pauses between a notice's attempts grow."""
    if opened.level < 5:
        client = await opened.connect()
        namespaces = (await client.workflow_service.list_namespaces(ListNamespacesRequest())).namespaces
        assert level_5.NAMESPACE not in [namespace.namespace_info.name for namespace in namespaces]
        return

    node, told = opened.nodes[0], opened.told["level_5"]
    assert all(told.values()) and all(told["retention"].values())
    assert not answers.all_losses(told, await asyncio.to_thread(level_5.read, node))
    await asyncio.to_thread(level_5.finish, node, opened.told["killed_ns"])


async def test_what_level_3_added_reads_as_before_and_completes(opened: Opened) -> None:
    """Earlier recordings have none of it."""
    client = await opened.connect()
    if opened.level < 3:
        assert not (await client.operator_service.list_nexus_endpoints(ListNexusEndpointsRequest())).endpoints
        return
    assert all(opened.told["level_3"].values())
    assert not answers.all_losses(opened.told["level_3"], await level_3.read(client))
    await asyncio.wait_for(level_3.finish(client), COMPLETES_WITHIN_S)


async def test_what_level_4_added_reads_as_before_and_completes(opened: Opened) -> None:
    """Earlier recordings have none of it."""
    client = await opened.connect()
    if opened.level < 4:
        namespaces = (await client.workflow_service.list_namespaces(ListNamespacesRequest())).namespaces
        assert level_4.NAMESPACE not in [namespace.namespace_info.name for namespace in namespaces]
        return

    assert all(opened.told["level_4"].values())
    assert not answers.all_losses(opened.told["level_4"], await level_4.read(client))
    await asyncio.wait_for(level_4.finish(client), COMPLETES_WITHIN_S)


async def test_api_keys_are_good_or_revoked_as_before(opened: Opened) -> None:
    """The first release has none."""
    address = opened.nodes[0].address
    assert await asyncio.to_thread(keys.listed, address) == opened.told.get("keys", {})
    for name, text in opened.told.get("key_texts", {}).items():
        told = await asyncio.to_thread(keys.ask, address, "whoami", "--tls=false", "--api-key", text)
        assert (name in json.dumps(told)) == (name == keys.GOOD), told


async def test_what_had_a_short_retention_is_gone(opened: Opened) -> None:
    """It closed in a namespace that keeps runs for an hour. A recording that was just made may be younger."""
    if len(opened.nodes) == 1:
        # A single node pauses retention after downtime. This is its clock history once the grace period is over.
        await asyncio.to_thread(opened.nodes[0].stop)
        [history] = opened.data.rglob("clock")
        history.write_text(f"last = {time.time_ns()}\n")
        await asyncio.to_thread(start, opened.nodes)
    brief = await Client.connect(opened.nodes[0].address, namespace="brief")

    async def is_gone() -> bool:
        over = datetime.now(UTC) - timedelta(hours=1)
        return not [run async for run in brief.list_workflows("") if run.close_time < over]

    await eventually(is_gone)


async def test_pages_and_http_show_it(opened: Opened) -> None:
    """Both read the rows in ways of their own."""

    def get(url: str) -> str:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return answer.read().decode()

    for name, history in opened.told["histories"].items():
        workflow_id, run_id = name.split()
        path = f"workflows/{urllib.parse.quote(workflow_id)}/history?execution.runId={run_id}"
        found = json.loads(await asyncio.to_thread(get, f"{opened.http}/api/v1/namespaces/default/{path}"))
        assert not answers.losses("histories", history, found["history"]["events"]), name
    listed = await asyncio.to_thread(get, f"{opened.ui}/namespaces/default/workflows")
    assert "order-11" in listed
    for name in ["short-13", "order-6"]:
        run_id = next(key.split()[1] for key in opened.told["runs"] if key.startswith(f"{name} "))
        page = await asyncio.to_thread(get, f"{opened.ui}/namespaces/default/workflows/{name}/{run_id}")
        assert name in page and run_id in page


async def test_open_work_completes(opened: Opened) -> None:
    """The last test on a recording, since it changes what is there."""
    client = await opened.connect()
    paused = UnpauseActivityRequest(namespace="default", execution=WorkflowExecution(workflow_id="order-6"), type="picky")
    await client.workflow_service.unpause_activity(paused)
    receipt = client.get_workflow_handle("order-7").get_update_handle("receipt", result_type=str)
    activities = work.Activities()
    async with asyncio.timeout(COMPLETES_WITHIN_S), work.worker(client, activities), work.worker(client, activities, work.SLOW_QUEUE):
        ends = await asyncio.gather(*(work.finish(client, number) for number in range(work.ORDERS)), return_exceptions=True)
        for number, end in enumerate(ends):
            if number == 5:
                assert isinstance(end, WorkflowFailureError), "it was asked to cancel"
            else:
                assert isinstance(end, list) and work.expected(number) <= set(end), f"order-{number}: {end!r}"
        assert await receipt.result() == "paid"
        assert await client.get_workflow_handle("counting").result() == f"counting went on from {work.COUNTED}"
        assert await client.get_workflow_handle("waits").result() == "did 4"
    replayer = Replayer(workflows=work.WORKFLOWS, workflow_runner=UnsandboxedWorkflowRunner())
    # The replayer waits for ever on a history without a finished task.
    async for run in client.list_workflows("ExecutionStatus NOT IN ('Running', 'Terminated')"):
        await replayer.replay_workflow(await client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history())
