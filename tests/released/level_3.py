"""What a recorded server has from feature level 3 on: Nexus, standalone activities, queue limits, a rule, skipped time, a large payload.

It is in a namespace of its own. Workers on a later server finish it, so the workflows here and in `billing.py` must replay these histories.
"""

import asyncio
import json
from datetime import timedelta

import billing
import work
from answers import Answers, lasting, plain
from large_payloads import MIB, RAISED
from support import eventually
from temporalio import workflow
from temporalio.api.operatorservice.v1 import ListNexusEndpointsRequest
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker
from test_backups import done, mainstay

NAMESPACE, PAUSED_QUEUE = "third", "paused"
SWITCHES = ["nexusoperation.enableStandalone", "frontend.workflowRulesAPIsEnabled", "frontend.WorkflowTimeSkippingEnabled"]
FLAGS = [*RAISED, *(word for name in SWITCHES for word in ("--dynamic-config-value", f"{name}=true"))]
LARGE = "x" * (3 * MIB)
WHILE_OPEN = ("activityId", "activityType", "operationId", "operationToken", "endpoint", "runId", "scheduleTime", "status", "taskQueue")
"""What time does not change in the description of an open standalone activity or operation."""


@workflow.defn
class Skipping:
    """Skips a day on the recorded server, and another on a later one."""

    def __init__(self) -> None:
        self.may_end = False

    @workflow.run
    async def run(self) -> str:
        await workflow.sleep(timedelta(days=1))
        await workflow.wait_condition(lambda: self.may_end)
        await workflow.sleep(timedelta(days=1))
        return "rested"

    @workflow.signal
    def finish(self) -> None:
        self.may_end = True


def skipping_worker(client: Client) -> Worker:
    return Worker(client, task_queue="skipping", workflows=[Skipping], workflow_runner=UnsandboxedWorkflowRunner())


def in_namespace(client: Client) -> Client:
    return Client(**client.config() | {"namespace": NAMESPACE})


async def queue_command(client: Client, *words: object) -> str:
    where = ["--task-queue", PAUSED_QUEUE, "--namespace", NAMESPACE, "--address", client.service_client.config.target_host]
    return done(await asyncio.to_thread(mainstay, "task-queue", *words, *where))


async def start_operation(client: Client, name: str, operation: str, argument: object) -> None:
    """Without a workflow."""
    request = api.StartNexusOperationExecutionRequest(
        namespace=NAMESPACE, operation_id=name, request_id=name, endpoint="billing", service="Billing", operation=operation,
        input=work.json_payload(json.dumps(argument)), identity=client.identity,
    )
    await client.workflow_service.start_nexus_operation_execution(request)


async def describe_operation(client: Client, name: str) -> api.DescribeNexusOperationExecutionResponse:
    request = api.DescribeNexusOperationExecutionRequest(namespace=NAMESPACE, operation_id=name, include_input=True, include_outcome=True)
    return await client.workflow_service.describe_nexus_operation_execution(request)


async def leave_closed(client: Client) -> None:
    client, service = in_namespace(client), client.workflow_service
    await service.register_namespace(api.RegisterNamespaceRequest(namespace=NAMESPACE, workflow_execution_retention_period=work.CENTURY))
    # A new cluster reaches its level a moment after its start.
    await eventually(lambda: billing.create_endpoint(client, "billing", namespace=NAMESPACE), ignoring=RPCError)
    rule = {"id": "kept", "activity_start": {"predicate": "ActivityType = 'never'"}, "actions": [{"activity_pause": {}}]}
    await service.create_workflow_rule(api.CreateWorkflowRuleRequest(namespace=NAMESPACE, spec=rule, description="kept"))
    async with billing.caller(client), billing.handler(client), work.worker(client, work.Activities(is_recording=True)):
        once = {"task_queue": work.QUEUE, "start_to_close_timeout": work.SOON, "retry_policy": RetryPolicy(maximum_attempts=1)}
        handles = [await billing.purchase(client, "billing", bill) for bill in (billing.Bill("paid", 1), billing.Bill("refused", -1))]
        handles += [await client.start_activity(kind, name, id=name, **once) for kind, name in [("step", "completed"), ("picky", "failed")]]
        await asyncio.gather(*(handle.result() for handle in handles), return_exceptions=True)
        await start_operation(client, "completed", "price", 5)
        await eventually(lambda: describe_operation(client, "completed"), lambda described: described.HasField("result"))
    await (await client.start_activity("step", "x", id="terminated", **once)).terminate(reason="kept")
    await (await client.start_activity("step", "x", id="canceled", **once)).cancel(reason="kept")
    await (await client.start_workflow("Large", LARGE, id="large", task_queue="nobody")).terminate()


async def leave_open(client: Client) -> None:
    client, service = in_namespace(client), client.workflow_service
    async with billing.caller(client):
        async with billing.handler(client):
            await billing.until_started(await billing.purchase(client, "billing", billing.Bill("started", 2, waits=True)))
            await start_operation(client, "started", "charge", {"name": "standalone", "amount": 4, "waits": True})
            await eventually(lambda: describe_operation(client, "started"), lambda described: described.info.operation_token)
        scheduled = await billing.purchase(client, "billing", billing.Bill("scheduled", 3))
        await eventually(scheduled.describe, lambda described: described.raw_description.pending_nexus_operations)

    async with skipping_worker(client):
        await service.start_workflow_execution(api.StartWorkflowExecutionRequest(
            namespace=NAMESPACE, workflow_id="skipping", request_id="skipping", workflow_type={"name": "Skipping"},
            task_queue={"name": "skipping"}, time_skipping_config={"enabled": True}, identity=client.identity,
        ))
        await eventually(client.get_workflow_handle("skipping").fetch_history,
                         lambda history: any(event.HasField("timer_fired_event_attributes") for event in history.events))

    retried = {"start_to_close_timeout": work.SOON, "retry_policy": RetryPolicy(maximum_interval=timedelta(seconds=1))}
    async with work.worker(client, work.Activities(is_recording=True)):
        retrying = await client.start_activity("picky", "retrying", id="retrying", task_queue=work.QUEUE, **retried)
        await eventually(retrying.describe, lambda described: described.attempt >= 2)
    await queue_command(client, "limit", "--allow-unknown", "--max-running", 3, "--max-running-per-key", 2)
    await queue_command(client, "pause", "--reason", "kept")
    await client.start_activity("step", "paused", id="paused", task_queue=PAUSED_QUEUE, **retried)
    await client.start_activity("count", "running", id="running", task_queue=work.SLOW_QUEUE, heartbeat_timeout=work.SOON, **retried)
    await work.start_heartbeat(client)


async def read(client: Client) -> Answers:
    client, service = in_namespace(client), client.workflow_service
    answers: Answers = {"histories": {}, "runs": {}, "activities": {}, "operations": {}}
    async for run in client.list_workflows(""):
        handle = client.get_workflow_handle(run.id)
        answers["histories"][run.id] = [plain(event) for event in (await handle.fetch_history()).events]
        answers["runs"][run.id] = lasting(plain((await handle.describe()).raw_description))
    async for listed in client.list_activities(""):
        request = api.DescribeActivityExecutionRequest(namespace=NAMESPACE, activity_id=listed.activity_id, include_input=True, include_outcome=True)
        answers["activities"][listed.activity_id] = lasting_of_standalone(plain(await service.describe_activity_execution(request)))
    for listed in (await service.list_nexus_operation_executions(api.ListNexusOperationExecutionsRequest(namespace=NAMESPACE))).operations:
        answers["operations"][listed.operation_id] = lasting_of_standalone(plain(await describe_operation(client, listed.operation_id)))
    queue = json.loads(await queue_command(client, "describe", "-o", "json"))
    answers["settings"] = {
        "endpoints": plain(await client.operator_service.list_nexus_endpoints(ListNexusEndpointsRequest())),
        "rules": plain(await service.list_workflow_rules(api.ListWorkflowRulesRequest(namespace=NAMESPACE))),
        "queue": {key: queue[key] for key in ("paused", "maxRunning", "maxRunningPerKey")},
    }
    return answers


def lasting_of_standalone(described: dict) -> dict:
    info = described["info"]
    if "closeTime" in info:
        return {key: value for key, value in described.items() if key != "longPollToken"}
    return {"input": described["input"], "info": {key: info[key] for key in WHILE_OPEN if key in info}}


async def finish(client: Client) -> None:
    """Completes all that `leave_open` left, and checks the results."""
    client, activities = in_namespace(client), work.Activities()
    await queue_command(client, "resume")
    for name, signal in [("charge-started", "approve"), ("charge-standalone", "approve"), ("skipping", "finish")]:
        await client.get_workflow_handle(name).signal(signal)
    async with billing.caller(client), billing.handler(client), skipping_worker(client):
        for name, expected in [("purchase-started", "charged 6"), ("purchase-scheduled", "charged 9"), ("skipping", "rested")]:
            assert (result := await client.get_workflow_handle(name).result()) == expected, (name, result)
        ended = await eventually(lambda: describe_operation(client, "started"), lambda described: described.HasField("result"))
        assert json.loads(ended.result.data) == "charged 4", ended
    for name, queue, expected in [
        ("retrying", work.QUEUE, "at last retrying"),
        ("paused", PAUSED_QUEUE, "did paused"),
        ("running", work.SLOW_QUEUE, f"running went on from {work.COUNTED}"),
    ]:
        async with work.worker(client, activities, queue):
            assert (result := await client.get_activity_handle(name).result()) == expected, (name, result)
