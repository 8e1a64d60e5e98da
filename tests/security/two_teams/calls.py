"""Makes a request for each method from its descriptor, and aims it at `billing` in every way that the request allows.

A field gets its value by its name, so most new methods need no change here. If the result does not succeed for the owner,
the test fails until `_extra_values` completes the request, or `FAILS_FOR_THE_OWNER` says why it cannot succeed.
"""

import base64
import enum
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from . import planting
from .cluster import BILLING, DAY_S, OWNER, SHOP
from .grpc_api import request_of
from .planting import Planted

READING_VERBS = ("Check", "Count", "Describe", "Explain", "Fetch", "Get", "List", "Poll", "Query", "Scan", "Validate")
READING_METHODS = {"ServerReflectionInfo", "Watch", "WhoAmI"}

DISABLED = "PERMISSION_DENIED"
FAILS_FOR_THE_OWNER = {
    # These are the rows "unimplemented" of docs/using/compatibility.md.
    "DescribeDeployment": "UNIMPLEMENTED",
    "DescribeNamespaceRestore": "UNIMPLEMENTED",
    "FetchWorkerConfig": "UNIMPLEMENTED",
    "GetCurrentDeployment": "UNIMPLEMENTED",
    "GetDeploymentReachability": "UNIMPLEMENTED",
    "ListDeployments": "UNIMPLEMENTED",
    "RestoreNamespace": "UNIMPLEMENTED",
    "SetCurrentDeployment": "UNIMPLEMENTED",
    "SoftDeleteNamespace": "UNIMPLEMENTED",
    "TriggerWorkflowRule": "UNIMPLEMENTED",
    "UpdateWorkerConfig": "UNIMPLEMENTED",
    "UpdateWorkerDeploymentVersionComputeConfig": "UNIMPLEMENTED",
    "ValidateWorkerDeploymentVersionComputeConfig": "UNIMPLEMENTED",
    # Legacy worker versioning is refused for every caller, as on Temporal.
    "GetWorkerBuildIdCompatibility": DISABLED,
    "GetWorkerTaskReachability": DISABLED,
    "GetWorkerVersioningRules": DISABLED,
    "UpdateWorkerBuildIdCompatibility": DISABLED,
    "UpdateWorkerVersioningRules": DISABLED,
    # A migration needs an empty namespace, and a copy needs a migration.
    "ImportCopy": "FAILED_PRECONDITION",
    "PutMigration": "FAILED_PRECONDITION",
    # Only a fault of the server sets a workflow aside.
    "ResumeWorkflow": "FAILED_PRECONDITION",
    # The namespace exists, and is the target of an endpoint.
    "RegisterNamespace": "ALREADY_EXISTS",
    "DeleteNamespace": "FAILED_PRECONDITION",
    # The planted job has ended, so that it does not change between the snapshots.
    "StopBatchOperation": "NOT_FOUND",
}
"""Methods whose request cannot succeed even for `billing`, with the status that they must end with."""

ONLY_SUBJECT = {
    # For any other subject these would wait: for a worker, or for the end of the activity.
    "QueryWorkflow": "handler",
    "PollActivityExecution": "closed",
    # The owner cancels the first activity.
    "TerminateActivityExecution": "waiting",
}


def takes_a_task(method: MethodDescriptor) -> bool:
    return method.name.startswith("Poll") and method.name.endswith("TaskQueue")


def only_reads(method: MethodDescriptor) -> bool:
    """Decided by the method's name, and not by the server's table of rights, which is under test."""
    return method.name in READING_METHODS or (method.name.startswith(READING_VERBS) and not takes_a_task(method))


def has_namespace(method: MethodDescriptor) -> bool:
    return "namespace" in method.input_type.fields_by_name


class Aim(enum.Enum):
    NAME = "by the namespace's name"
    ID_AS_NAME = "with the namespace's id in place of its name"
    REFERENCE = "only by an id or a token"
    REFERENCE_FROM_SHOP = "by an id or a token, next to the name of shop"
    SAME_IDS_IN_SHOP = "in shop, with the ids and page tokens of billing"
    """The only aim that the other team may succeed with: it gets or changes what it has itself."""


@dataclass(frozen=True, eq=False)
class Call:
    method: MethodDescriptor
    request: Message
    subject: str = ""
    """Which of the planted runs, activities or operations the request is about."""
    aim: Aim = Aim.NAME

    @property
    def is_representative(self) -> bool:
        """Whether this is among the few subjects that suffice where a denial is expected, which comes before any lookup."""
        return self.subject in planting.REPRESENTATIVES or self.method.name in ONLY_SUBJECT

    def __str__(self) -> str:
        subject = f" of {self.subject}" if self.subject else ""
        return f"{self.method.name}{subject} {self.aim.value}"

    def with_values(self, aim: Aim | None = None, **values: object) -> Call:
        request = type(self.request)()
        request.CopyFrom(self.request)
        for name, value in values.items():
            setattr(request, name, value)
        return replace(self, request=request, aim=aim or self.aim)


def indirectly(call: Call, planted: Planted) -> Iterator[Call]:
    """The call in every way in which its request can point at `billing` without its name."""
    if not has_namespace(call.method):
        return
    yield call.with_values(Aim.ID_AS_NAME, namespace=planted.namespace_id)

    fields = call.method.input_type.fields_by_name
    id_field = "id" if call.method.name == "DescribeNamespace" else "namespace_id"
    by_id = {id_field: planted.namespace_id} if id_field in fields else {}
    has_inner_requests = call.method.name == "ExecuteMultiOperation"
    if by_id or has_inner_requests or "task_token" in fields:
        yield call.with_values(Aim.REFERENCE, namespace="", **by_id)
        yield call.with_values(Aim.REFERENCE_FROM_SHOP, namespace=SHOP, **by_id)
    elif call.method.name != "DeprecateNamespace":
        # In a deprecated `shop`, the other calls would fail before they could reach anything.
        yield call.with_values(Aim.SAME_IDS_IN_SHOP, namespace=SHOP)


def continued(call: Call, response: Message) -> Call | None:
    """The call for the page after this response, if there is one."""
    token = getattr(response, "next_page_token", b"")
    return call.with_values(next_page_token=token) if token else None


class Calls:
    def __init__(self, planted: Planted, scratch: Path) -> None:
        self._planted = planted
        self._scratch = scratch

    def of(self, method: MethodDescriptor) -> list[Call]:
        """One call by name for each subject that the method can be about."""
        return [self.one(method, subject, ids) for subject, ids in self._subjects(method).items()]

    def one(self, method: MethodDescriptor, subject: str, ids: dict[str, object]) -> Call:
        by_name = self._values_by_name() | ids
        by_name["execution"] = by_name["workflow_execution"] = {name: by_name[name] for name in ("workflow_id", "run_id")}

        values = {field.name: by_name[field.name] for field in method.input_type.fields if field.name in by_name}
        if "task_queue" in values and method.input_type.fields_by_name["task_queue"].message_type:
            values["task_queue"] = {"name": values["task_queue"]}

        values |= self._extra_values(by_name["execution"]).get(method.name, {})
        return Call(method, request_of(method, values), subject)

    def _subjects(self, method: MethodDescriptor) -> dict[str, dict[str, object]]:
        """A method that reads is called for everything of its kind, and one that changes for the first."""
        planted = self._planted
        fields = method.input_type.fields_by_name
        if "operation_id" in fields:
            subjects = {name: {"operation_id": name, "run_id": run_id} for name, run_id in planted.operations.items()}
        elif "activity_id" in fields and "workflow_id" not in fields:
            subjects = {name: {"activity_id": name, "run_id": run_id} for name, run_id in planted.activities.items()}
        elif "execution" in fields and only_reads(method):
            subjects = {name: {"workflow_id": run.workflow_id, "run_id": run.run_id} for name, run in planted.runs.items()}
        elif method.name == "GetNexusEndpoint":
            subjects = {name: {"id": endpoint_id} for name, endpoint_id in planted.endpoints.items()}
        else:
            return {"": {}}

        if only_reads(method) and method.name not in ONLY_SUBJECT:
            return subjects
        subject = ONLY_SUBJECT.get(method.name, next(iter(subjects)))
        return {subject: subjects[subject]}

    def _values_by_name(self) -> dict[str, object]:
        order = self._planted.runs["order"]
        return {
            "namespace": BILLING,
            "identity": "two-teams",
            "reason": "test",
            "request_id": str(uuid.uuid4()),
            # What exists in `billing`.
            "workflow_id": order.workflow_id,
            "run_id": order.run_id,
            "activity_id": planting.ACTIVITY_ID,
            "task_token": base64.b64encode(self._planted.activity_token).decode(),
            "task_queue": planting.QUEUE,
            "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY",
            "schedule_id": planting.SCHEDULE_ID,
            "job_id": planting.JOB_ID,
            "rule_id": planting.RULE_ID,
            "worker_instance_key": planting.WORKER_KEY,
            "deployment_name": planting.DEPLOYMENT,
            "deployment_version": {"deployment_name": planting.DEPLOYMENT, "build_id": planting.BUILD_ID},
            "build_id": planting.BUILD_ID,
            "endpoint": planting.EXTERNAL_ENDPOINT,
            "key": str(OWNER),
            # The paths of the unimplemented Deployments API need these.
            "deployment": {"series_name": planting.DEPLOYMENT, "build_id": planting.BUILD_ID},
            "series_name": planting.DEPLOYMENT,
            # A response shows all that it can, in pages that are small enough for there to be page tokens.
            "include_heartbeat_details": True,
            "include_input": True,
            "include_last_failure": True,
            "include_outcome": True,
            "report_config": True,
            "report_stats": True,
            "page_size": 8,
            "maximum_page_size": 8,
            # What changes need to be valid.
            "workflow_type": {"name": "Any"},
            "signal_name": "note",
            "failure": {"message": "failed", "application_failure_info": {}},
            "activity_options": {"heartbeat_timeout": f"{DAY_S}s"},
            "allow_no_pollers": True,
        }

    def _extra_values(self, execution: dict) -> dict[str, dict]:
        """What a field's name does not tell, by method."""
        activity = {"id": planting.ACTIVITY_ID}
        start = {"workflow_id": "new", "workflow_type": {"name": "Any"}, "task_queue": {"name": planting.QUEUE}}
        schedule = {"action": {"start_workflow": start}}
        rule = {"id": "new", "activity_start": {"predicate": "ActivityType = 'absent'"}, "actions": [{"activity_pause": {}}]}
        heartbeat = {"worker_instance_key": "new", "task_queue": planting.QUEUE}
        endpoint = {"id": self._planted.endpoints[planting.HANDLER_ENDPOINT], "version": 1}
        to_shop = {"name": planting.HANDLER_ENDPOINT, "target": {"worker": {"namespace": SHOP, "task_queue": planting.QUEUE}}}
        namespace_id = {"namespace_id": self._planted.namespace_id}

        # The SDK's worker is left out of lists, since it sends heartbeats on its own.
        planted_worker = {"query": f"TaskQueue = '{planting.QUEUE}'"}

        # This update has completed, so its outcome is returned without a worker.
        update = {"meta": {"update_id": planting.UPDATE_ID}, "input": {"name": "up"}}
        completed = {"lifecycle_stage": "UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_COMPLETED"}
        existing = {"workflow_id": execution["workflow_id"]}
        start_or_use = {**start, **existing, "workflow_id_conflict_policy": "WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING"}
        update_with_start = [
            {"start_workflow": {"namespace": BILLING, **start_or_use}},
            {"update_workflow": {"namespace": BILLING, "workflow_execution": existing, "request": update, "wait_policy": completed}},
        ]

        return {
            # Reads.
            "CountWorkers": planted_worker,
            "ListScheduleMatchingTimes": {"start_time": "2030-01-01T00:00:00Z", "end_time": "2030-01-02T00:00:00Z"},
            "ListWorkers": planted_worker,
            "PollNexusOperationExecution": {"wait_stage": "NEXUS_OPERATION_WAIT_STAGE_STARTED"},
            "PollWorkflowExecutionTimeSkipping": {"fast_forward_id": "any"},
            "PollWorkflowExecutionUpdate": {"update_ref": {"workflow_execution": execution, "update_id": planting.UPDATE_ID}},
            "QueryWorkflow": {"query": {"query_type": "__stack_trace"}},
            "ServerReflectionInfo": {"list_services": "*"},
            # Workflows and activities.
            "ExecuteMultiOperation": {"operations": update_with_start},
            "PauseActivity": activity,
            "ResetActivity": activity,
            "ResetWorkflowExecution": {"workflow_task_finish_event_id": planting.FIRST_TASK_COMPLETED},
            "StartActivityExecution": {"activity_id": "new", "activity_type": {"name": "Any"}, "start_to_close_timeout": "60s"},
            "StartNexusOperationExecution": {"operation_id": "new", "service": "svc", "operation": "start"},
            "StartWorkflowExecution": start,
            "UnpauseActivity": activity,
            "UpdateActivityExecutionOptions": {"update_mask": "heartbeatTimeout"},
            "UpdateActivityOptions": {**activity, "update_mask": "heartbeatTimeout"},
            "UpdateWorkflowExecution": {"request": update, "wait_policy": completed},
            "UpdateWorkflowExecutionOptions": {"workflow_execution_options": {"priority": {"priority_key": 1}}, "update_mask": "priority"},
            # Workers.
            "RecordWorkerHeartbeat": {"worker_heartbeat": [heartbeat]},
            "RespondNexusTaskCompleted": {"response": {"start_operation": {"sync_success": {}}}},
            "RespondNexusTaskFailed": {"failure": {"message": "failed", "nexus_handler_failure_info": {"type": "BAD_REQUEST"}}},
            "RespondQueryTaskCompleted": {"completed_type": "QUERY_RESULT_TYPE_ANSWERED"},
            "SetTaskQueueLimits": {"paused": True},
            "UpdateTaskQueueConfig": {"set_fairness_weight_overrides": {"new": 2}},
            # Other entities.
            "CreateSchedule": {"schedule_id": "new", "schedule": schedule},
            "CreateWorkerDeployment": {"deployment_name": "new"},
            "CreateWorkerDeploymentVersion": {"deployment_version": {"deployment_name": planting.DEPLOYMENT, "build_id": "new"}},
            "CreateWorkflowRule": {"spec": rule},
            "DeleteWorkerDeployment": {"deployment_name": "new"},
            "DeleteWorkerDeploymentVersion": {"deployment_version": {"deployment_name": planting.DEPLOYMENT, "build_id": "new"}},
            "PatchSchedule": {"patch": {"unpause": "test"}},
            "SetWorkerDeploymentManager": {"self": True},
            "SetWorkerDeploymentRampingVersion": {"build_id": "ramping", "percentage": 10},
            "StartBatchOperation": {"job_id": "new", "visibility_query": "WorkflowId = 'waiting'", "termination_operation": {}},
            "UpdateSchedule": {"schedule": schedule},
            "UpdateWorkerDeploymentVersionMetadata": {"remove_entries": ["note"]},
            # The namespace.
            "AddSearchAttributes": {"search_attributes": {"New": "INDEXED_VALUE_TYPE_KEYWORD"}},
            "CreateKey": {"name": "new", "grants": [f"{BILLING}:read"], "ttl_s": 60},
            "ImportCopy": {**namespace_id, "deployment": None, "copy": {"removed_run_id": execution["run_id"]}},
            "ImportWorkflow": {"workflow_id": "imported", "history": self._planted.importable_history, "terminate_running": True},
            "PutMigration": {**namespace_id, "migration": {"phase": "PHASE_COPYING", "source_namespace_id": str(uuid.uuid4())}},
            "RegisterNamespace": {"workflow_execution_retention_period": f"{DAY_S}s"},
            "RemoveSearchAttributes": {"search_attributes": [planting.ATTRIBUTE]},
            "RepairWorkflow": {"repair": {"kind": "KIND_TELL_END", "run_id": execution["run_id"]}},
            "UpdateNamespace": {"update_info": {"description": "changed"}},
            # The cluster.
            "CreateNexusEndpoint": {"spec": {**to_shop, "name": "new"}},
            "DeleteNexusEndpoint": endpoint,
            "EndSessions": {"name": str(OWNER)},
            "PutArchive": {"archive": {"address": str(self._scratch / "archive")}},
            "SetNexusCallers": {"all": True},
            "UpdateNexusEndpoint": {**endpoint, "spec": to_shop},
        }
