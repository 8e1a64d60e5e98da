"""What clients can read of what a server has stored, as plain JSON, and how two such answers differ."""

from collections.abc import Iterator
from typing import Any

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import (
    CountWorkflowExecutionsRequest,
    DescribeBatchOperationRequest,
    DescribeNamespaceRequest,
    DescribeScheduleRequest,
    DescribeWorkflowExecutionRequest,
    ListSchedulesRequest,
)
from temporalio.client import Client

Answers = dict[str, dict[str, Any]]
"""By kind, then by name."""

LISTS = [
    "City = 'city-1'",
    "Count > 20",
    "Note = 'größe'",
    "ExecutionStatus = 'Failed'",
    "WorkflowType = 'Order' AND ExecutionStatus = 'Running'",
    "WorkflowId STARTS_WITH 'short-' ORDER BY Count DESC",
    "City IN ('city-0', 'city-2') ORDER BY City ASC, Count ASC",
    "ExecutionStatus = 'Completed' ORDER BY CloseTime ASC",
]
OF_OPEN_RUNS = ("execution", "type", "startTime", "memo", "searchAttributes", "parentExecution", "rootExecution", "firstRunId", "taskQueue")
"""What is said of an open run that time does not change."""
CHANGES = ("futureActionTimes", "conflictToken", "currentTime")


async def read(client: Client) -> Answers:
    service = client.workflow_service
    answers: Answers = {"histories": {}, "runs": {}, "lists": {}, "counts": {}, "schedules": {}, "namespaces": {}, "jobs": {}}
    async for run in client.list_workflows(""):
        name, execution = f"{run.id} {run.run_id}", WorkflowExecution(workflow_id=run.id, run_id=run.run_id)
        history = await client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history()
        answers["histories"][name] = [plain(event) for event in history.events]
        described = plain(await service.describe_workflow_execution(DescribeWorkflowExecutionRequest(namespace="default", execution=execution)))
        answers["runs"][name] = lasting(described)
    for query in LISTS:
        answers["lists"][query] = [run.id async for run in client.list_workflows(query)]
    for query in ["", "GROUP BY ExecutionStatus"]:
        answers["counts"][query] = plain(await service.count_workflow_executions(CountWorkflowExecutionsRequest(namespace="default", query=query)))
    for listed in (await service.list_schedules(ListSchedulesRequest(namespace="default"))).schedules:
        described = await service.describe_schedule(DescribeScheduleRequest(namespace="default", schedule_id=listed.schedule_id))
        answers["schedules"][listed.schedule_id] = {"listed": plain(listed), "described": plain(described)}
    for name in ["default", "second", "brief"]:
        answers["namespaces"][name] = plain(await service.describe_namespace(DescribeNamespaceRequest(namespace=name)))
    answers["jobs"]["job"] = plain(await service.describe_batch_operation(DescribeBatchOperationRequest(namespace="default", job_id="job")))
    return answers


def plain(message: Message) -> dict[str, Any]:
    """As JSON, without what goes on with time."""

    def clean(value: object) -> object:
        if isinstance(value, dict):
            return {key: clean(inner) for key, inner in value.items() if key not in CHANGES}
        return [clean(inner) for inner in value] if isinstance(value, list) else value

    return clean(MessageToDict(message))


def lasting(described: dict[str, Any]) -> dict[str, Any]:
    """A closed run as a whole; of an open one what does not change until somebody does something."""
    info = described["workflowExecutionInfo"]
    if "closeTime" in info:
        return described
    pending = described.get("pendingActivities", [])
    return {
        "config": described["executionConfig"],
        "info": {key: info[key] for key in OF_OPEN_RUNS if key in info},
        "activities": [{key: one.get(key) for key in ("activityId", "activityType", "paused")} for one in pending],
        "children": described.get("pendingChildren", []),
    }


def losses(kind: str, old: object, new: object) -> list[str]:
    """How an answer lacks what an earlier one had. Open runs may have more history by now."""
    if kind == "histories" and isinstance(old, list) and isinstance(new, list):
        new = new[: len(old)]
    return list(differences(old, new))


def all_losses(old: Answers, new: Answers) -> list[str]:
    """Those of every answer, and what has appeared."""
    lost = [f"{kind} {name}{loss}" for kind in old for name in old[kind] for loss in losses(kind, old[kind][name], new[kind].get(name))]
    return lost + [f"{kind} {name} was not there" for kind in old for name in new[kind].keys() - old[kind].keys()]


def differences(old: object, new: object, path: str = "") -> Iterator[str]:
    """What a later server tells beyond the old answer is no difference."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key in new:
                yield from differences(value, new[key], f"{path}.{key}")
            else:
                yield f"{path}.{key} is gone"
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for at, (before, after) in enumerate(zip(old, new, strict=True)):
            yield from differences(before, after, f"{path}[{at}]")
    elif old != new:
        yield f"{path}: {old!r:.120} became {new!r:.120}"
