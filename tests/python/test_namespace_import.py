"""A namespace that was deleted by mistake comes back from a backup, in the server that lost it."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

import pytest
from conftest import a_worker
from google.protobuf.duration_pb2 import Duration
from plain_client import HOUR, PlainClient
from support import Server, eventually
from temporalio import workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, DeleteNamespaceRequest
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest, RegisterNamespaceRequest, ResetWorkflowExecutionRequest
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleIntervalSpec, ScheduleSpec
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from test_backups import done, mainstay, refused
from workflows import Notes

RETENTION_S = 5 * 86_400
ENDS_WITHIN_S = 60
RULES_ON = ("--dynamic-config-value", "frontend.workflowRulesAPIsEnabled=true")
CALLBACKS_ON = ("--dynamic-config-value", "activity.enableCallbacks=true")
RULE = {"id": "hold", "activity_start": {"predicate": "ActivityType = 'Refund'"}, "actions": [{"activity_pause": {}}]}
PAYMENTS = {"task_queue": "payments", "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY"}


@workflow.defn(sandboxed=False)
class Family(Notes):
    """So many generations, of which the last one waits for a signal."""

    @workflow.run
    async def run(self, below: int) -> list[str]:
        if below > 0:
            return await workflow.execute_child_workflow(Family.run, below - 1, id=f"{workflow.info().workflow_id}/child")
        await workflow.wait_condition(lambda: below < 0 or bool({"end", "anew"} & set(self.notes)))
        if "anew" in self.notes:
            workflow.continue_as_new(-1)
        return self.notes


async def register(server: Server, name: str) -> Client:
    client = await Client.connect(server.address, namespace=name)
    await client.workflow_service.register_namespace(RegisterNamespaceRequest(
        namespace=name, description="of the shop", workflow_execution_retention_period=Duration(seconds=RETENTION_S)))
    return client


@asynccontextmanager
async def a_family(client: Client, below: int) -> AsyncIterator[str]:
    """Gives the id of its youngest, when that waits."""
    async with a_worker(client, "families", [Family], []):
        await client.start_workflow(Family.run, below, id="family", task_queue="families")
        youngest = "family" + "/child" * below

        async def waits() -> bool:
            is_there = (await client.count_workflows(f"WorkflowId = '{youngest}'")).count
            return bool(is_there) and (await client.get_workflow_handle(youngest).describe()).history_length >= 4
        await eventually(waits)
        yield youngest


def back_up(server: Server, scratch: Path) -> Path:
    done(mainstay("backup", "create", scratch / "copy", "--address", server.address))
    done(mainstay("backup", "restore", scratch / "copy", "--data-dir", scratch / "then"))
    return scratch / "then"


async def test_a_deleted_namespace_comes_back(tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await register(server, "shop")
        await client.operator_service.add_search_attributes(AddSearchAttributesRequest(
            namespace="shop", search_attributes={"Customer": IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD}))
        of_ada = TypedSearchAttributes([SearchAttributePair(SearchAttributeKey.for_keyword("Customer"), "Ada")])
        later = {"start_delay": timedelta(days=1)}
        for name, options in {"order": {"search_attributes": of_ada}, "delayed": later, "told": later, "cron": {"cron_schedule": "0 0 29 2 *"}}.items():
            await client.start_workflow(Family.run, 0, id=name, task_queue="families", **options)
        action = ScheduleActionStartWorkflow(Family.run, -1, id="bill", task_queue="families")
        await client.create_schedule("billing", Schedule(action, ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(days=999))])))
        async with a_family(client, 2) as youngest:
            for name in (youngest, "told"):
                await client.get_workflow_handle(name).signal(Family.note, "early")
        due = {name: (await client.get_workflow_handle(name).describe()).execution_time for name in ("delayed", "cron")}
        then = back_up(server, tmp_path)
        await client.operator_service.delete_namespace(DeleteNamespaceRequest(namespace="shop"))

        bring = ("namespace", "import", then, "--address", server.address, "-n")
        assert "there is no namespace shob; there are: " in refused(mainstay(*bring, "shob"))
        for _ in range(2):
            told = done(mainstay(*bring, "shop", "--dry-run"))
            assert "namespace shop is missing" in told and "workflows: 7 are missing" in told and "schedule billing is missing" in told
        told = done(mainstay(*bring, "shop"))
        assert "workflows: 7 go on" in told and "schedules: 1 are back, paused" in told, told

        described = await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace="shop"))
        assert (described.namespace_info.description, described.config.workflow_execution_retention_ttl.seconds) == ("of the shop", RETENTION_S)
        assert [run.id async for run in client.list_workflows("Customer = 'Ada'")] == ["order"]
        assert (await client.get_schedule_handle("billing").describe()).schedule.state.paused
        for name, time in due.items():
            assert abs((await client.get_workflow_handle(name).describe()).execution_time - time) < timedelta(seconds=5)
        events = (await client.get_workflow_handle("told").fetch_history()).events
        assert [event.workflow_execution_signaled_event_attributes.signal_name for event in events] == ["", "note"]
        async with a_worker(client, "families", [Family], []), asyncio.timeout(ENDS_WITHIN_S):
            await client.get_workflow_handle(youngest).signal(Family.note, "end")
            assert await client.get_workflow_handle("family").result() == ["early", "end"]
        assert "workflows: 0 go on, 7 are there already" in done(mainstay(*bring, "shop")), "what has ended does not run again"


async def test_one_that_is_refused_keeps_no_other_out(tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server, Server(log=tmp_path / "log") as other:
        client = await Client.connect(server.address)
        async with a_family(client, 1) as youngest:
            await client.start_workflow(Family.run, 0, id="order", task_queue="families")
        bring = ("namespace", "import", back_up(server, tmp_path), "--address", other.address)
        await (await Client.connect(other.address)).start_workflow(Family.run, 0, id=youngest, task_queue="of a stranger")
        answer = mainstay(*bring)
        assert "1 did not come back" in refused(answer)
        assert "workflow family is refused: the workflow waited for its child" in answer.stdout and "1 go on, 1 are there" in answer.stdout
        assert "1 go on, 2 are there" in done(mainstay(*bring, "--accept-lost-children"))


def controls(server: Server) -> tuple[list[str], float, dict[str, float], int]:
    """The rules of `shop`, and the rate limit, weights and concurrency limit of its queue `payments`."""
    client = PlainClient(server, "shop")
    config = client.call("DescribeTaskQueue", **PAYMENTS | {"task_queue": {"name": "payments"}}, report_config=True).config
    rules = [rule.spec.id for rule in client.call("ListWorkflowRules").rules]
    limits = json.loads(done(mainstay("task-queue", "describe", "-t", "payments", "-n", "shop", "-o", "json", "--address", server.address)))
    return rules, config.queue_rate_limit.rate_limit.requests_per_second, dict(config.fairness_weight_overrides), limits.get("maxRunning") or 0


async def test_rules_limits_and_callbacks_come_back_with_a_deleted_namespace(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with Server(*RULES_ON, *CALLBACKS_ON, data_dir=tmp_path / "data", log=log) as server, Server(*CALLBACKS_ON, log=log) as without_rules:
        operator, client = (await register(server, "shop")).operator_service, PlainClient(server, "shop")
        limit = ("task-queue", "limit", "-t", "payments", "-n", "shop", "--allow-unknown", "--address", server.address)
        client.call("CreateWorkflowRule", spec=RULE)
        client.call("UpdateTaskQueueConfig", **PAYMENTS, update_queue_rate_limit={"rate_limit": {"requests_per_second": 5}},
                    set_fairness_weight_overrides={"gold": 2})
        done(mainstay(*limit, "--max-running", "3"))
        client.call("StartActivityExecution", activity_id="charge", activity_type={"name": "Charge"}, task_queue={"name": "payments"},
                    start_to_close_timeout=HOUR, completion_callbacks=[{"nexus": {"url": "temporal://system"}}])
        bring = ("namespace", "import", back_up(server, tmp_path), "-n", "shop", "--address")

        client.call("DeleteWorkflowRule", rule_id="hold")
        done(mainstay(*limit, "--clear"))
        done(mainstay(*bring, server.address))
        assert controls(server) == ([], 5, {"gold": 2}, 0), "what an operator has lifted since the backup stays lifted"

        await operator.delete_namespace(DeleteNamespaceRequest(namespace="shop"))
        told = done(mainstay(*bring, server.address, "--dry-run"))
        assert "workflow rule hold is missing" in told and told.count("of task queue payments is missing") == 2, told
        told = done(mainstay(*bring, server.address))
        assert "workflow rule hold is there again" in told, told
        assert controls(server) == (["hold"], 5, {"gold": 2}, 3)
        callbacks = client.call("DescribeActivityExecution", activity_id="charge").callbacks
        assert [shown.info.callback.nexus.url for shown in callbacks] == ["temporal://system"]

        client.call("UpdateTaskQueueConfig", **PAYMENTS, update_queue_rate_limit={"rate_limit": {"requests_per_second": 9}})
        assert "there again" not in done(mainstay(*bring, server.address))
        assert controls(server) == (["hold"], 9, {"gold": 2}, 3)

        told = done(mainstay(*bring, without_rules.address))
        assert "workflow rule hold is refused" in told and "standalone activities: 1 go on" in told, told


@pytest.mark.parametrize("how", ["continues as new", "is reset"])
async def test_a_parent_that_came_back_hears_of_a_later_run_of_its_child(tmp_path: Path, how: str) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        async with a_family(await Client.connect(server.address), 1) as youngest:
            then = back_up(server, tmp_path)
        client, file = await register(server, "another"), tmp_path / "history.json"
        for name in (youngest, "family"):
            file.write_text(done(mainstay("data", "history", then, name)))
            done(mainstay("workflow", "import", file, "-n", "another", "--address", server.address))
        parent, child = client.get_workflow_handle("family"), client.get_workflow_handle(youngest)

        async def is_adopted() -> bool:
            return (await child.describe()).parent_run_id == (await parent.describe()).run_id
        await eventually(is_adopted)
        if how == "is reset":
            await client.workflow_service.reset_workflow_execution(ResetWorkflowExecutionRequest(
                namespace="another", workflow_execution=WorkflowExecution(workflow_id=youngest), workflow_task_finish_event_id=4, request_id="r"))
        async with a_worker(client, "families", [Family], []), asyncio.timeout(ENDS_WITHIN_S):
            await child.signal(Family.note, "end" if how == "is reset" else "anew")
            assert await parent.result() == (["end"] if how == "is reset" else [])
