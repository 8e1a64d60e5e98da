"""The commands of docs/using/migrating.md move a namespace from Temporal's development server to this one."""

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from conftest import a_worker
from support import Server, binary, eventually, free_port
from temporalio import activity, workflow
from temporalio.api.operatorservice.v1 import ListSearchAttributesRequest
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleIntervalSpec, ScheduleSpec, ScheduleState
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.service import RPCError
from workflows import TEN_SECONDS, Notes

PAGE = Path(__file__).parents[2] / "docs/using/migrating.md"
TEMPORAL = Path(sys.executable).with_name("temporal")
WITHIN_S = 120
CHILD = "order 17/ü"
CHARGED: list[str] = []


@activity.defn
def charge(order: str) -> None:
    CHARGED.append(order)


@workflow.defn(sandboxed=False)
class Purchase(Notes):
    """Charges, and waits for a signal while a timer is pending."""

    @workflow.run
    async def run(self) -> list[str]:
        await workflow.execute_activity(charge, workflow.info().workflow_id, start_to_close_timeout=TEN_SECONDS)
        self.notes.append("charged")
        await workflow.wait_condition(lambda: "end" in self.notes, timeout=timedelta(days=1))
        return self.notes


@workflow.defn(sandboxed=False)
class Basket:
    @workflow.run
    async def run(self) -> list[str]:
        return await workflow.execute_child_workflow(Purchase.run, id=CHILD)


@pytest.fixture
def old_address() -> Iterator[str]:
    port = free_port()
    command = [TEMPORAL, "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", str(port), "--log-level", "never",
               "--namespace", "shop", "--search-attribute", "Customer=Keyword", "--search-attribute", "Tags=KeywordList"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


async def connect(address: str) -> Client:
    """Waits until the server has its namespace and search attributes."""

    async def attempt() -> Client:
        client = await Client.connect(address, namespace="shop")
        await client.count_workflows("Customer = 'Ada' AND Tags = 'new'")
        return client

    return await eventually(attempt, within_s=WITHIN_S, ignoring=(RuntimeError, RPCError))


async def fill(old: Client) -> None:
    """Two open workflows that can move, one that cannot, a closed one, and two schedules."""
    of_ada = TypedSearchAttributes([SearchAttributePair(SearchAttributeKey.for_keyword("Customer"), "Ada")])
    action = ScheduleActionStartWorkflow(Purchase.run, id="bill", task_queue="shop")
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(days=999))], cron_expressions=["0 0 29 2 *"])
    await old.create_schedule("billing/eu 1", Schedule(action, spec), memo={"team": "eu"}, search_attributes=of_ada)
    await old.create_schedule("resting", Schedule(action, spec, state=ScheduleState(note="by Ada", paused=True)))
    await old.start_workflow(Purchase.run, id="delayed", task_queue="shop", start_delay=timedelta(days=1))
    await (await old.start_workflow(Purchase.run, id="closed", task_queue="nobody")).terminate()
    async with a_worker(old, "shop", [Basket, Purchase], [charge]):
        await old.start_workflow(Basket.run, id="basket", task_queue="shop", search_attributes=of_ada)

        async def has_charged() -> bool:
            return bool(CHARGED and await old.get_workflow_handle(CHILD).query(Purchase.seen))
        await eventually(has_charged, within_s=WITHIN_S)
    await old.get_workflow_handle(CHILD).signal(Purchase.note, "no worker has seen this")

    async def is_listed() -> bool:
        return await running(old) == {"basket", CHILD, "delayed"} and len([entry async for entry in await old.list_schedules()]) == 2
    await eventually(is_listed, within_s=WITHIN_S)


async def running(client: Client) -> set[str]:
    return {run.id async for run in client.list_workflows("ExecutionStatus = 'Running'")}


def follow_page(folder: Path, addresses: dict[str, str]) -> subprocess.CompletedProcess:
    script = "".join(re.findall(r"^```sh\n(.*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE))
    for example, address in addresses.items():
        script = script.replace(example, address)
    assert "example.com" not in script
    (folder / "dynamic.yaml").write_text("limit.blobSize.error:\n  - value: 1000000\n")
    (folder / "bin").mkdir()
    (folder / "bin/mainstay").symlink_to(Path(binary()).resolve())
    (folder / "bin/temporal").symlink_to(TEMPORAL)
    environment = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}", "HOME": str(folder)}
    return subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=folder, env=environment, stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, timeout=WITHIN_S)


async def test_the_page_moves_a_namespace(tmp_path: Path, old_address: str) -> None:
    CHARGED.clear()
    http_port = free_port()
    with Server("--http-port", str(http_port), log=tmp_path / "log") as server:
        async with asyncio.timeout(WITHIN_S):
            old = await connect(old_address)
            await fill(old)
        answer = follow_page(tmp_path, {"temporal.example.com:7233": old_address, "mainstay.example.com:7233": server.address,
                                        "mainstay.example.com:7243": f"127.0.0.1:{http_port}"})
        assert answer.returncode == 0, answer.stdout + answer.stderr
        assert "limit.blobSize.error" in answer.stdout
        assert "had not begun to work" in answer.stderr and "warning" not in answer.stderr
        assert len(list((tmp_path / "open").iterdir())) == 1

        new = await Client.connect(server.address, namespace="shop")
        settings = []
        for client in (old, new):
            described = await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace="shop"))
            listed = await client.operator_service.list_search_attributes(ListSearchAttributesRequest(namespace="shop"))
            settings.append((described.config.workflow_execution_retention_ttl.seconds, dict(listed.custom_attributes)))
        assert settings[0] == settings[1] and {"Customer", "Tags"} <= settings[1][1].keys()
        assert await running(new) == {"basket", CHILD}
        assert [run.id async for run in new.list_workflows("Customer = 'Ada'")] == ["basket"]
        statuses = [(await old.get_workflow_handle(name).describe()).status.name for name in ("basket", CHILD, "delayed")]
        assert statuses == ["TERMINATED", "TERMINATED", "RUNNING"]

        before, billing = [await client.get_schedule_handle("billing/eu 1").describe() for client in (old, new)]
        assert before.schedule.state.paused and not billing.schedule.state.paused
        assert (billing.schedule.spec, await billing.memo()) == (before.schedule.spec, {"team": "eu"})
        assert billing.search_attributes["Customer"] == ["Ada"]
        resting = (await new.get_schedule_handle("resting").describe()).schedule.state
        assert (resting.paused, resting.note) == (True, "by Ada")

        async with a_worker(new, "shop", [Basket, Purchase], [charge]), asyncio.timeout(WITHIN_S):
            await new.get_workflow_handle(CHILD).signal(Purchase.note, "end")
            assert await new.get_workflow_handle("basket").result() == ["charged", "no worker has seen this", "end"]
        assert CHARGED == [CHILD], "what was done on Temporal stays done"
