"""Nothing is accepted and ignored: every field of a request or command is obeyed, refused, or documented as without effect.

api_fields.toml has the decisions, and the server's reflection service has the fields. `MAINSTAY_WRITE=1` rewrites docs/using/api-fields.md.
"""

import tomllib
import uuid
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message
from raw_calls import take_task
from support import Server
from temporalio.api.operatorservice.v1 import service_pb2 as operator_service
from temporalio.api.workflowservice.v1 import service_pb2 as workflow_service
from test_compatibility_page import ALL_FEATURES, AS_IN_PRODUCTION, NAMESPACE, OFF, PAGE, SUPPORTED, assert_current, methods, states

DECISIONS = tomllib.loads(Path(__file__).with_name("api_fields.toml").read_text())
FIELDS_PAGE = PAGE.with_name("api-fields.md")

OPAQUE = {
    "Payload", "Payloads", "Failure", "Header", "Link", "Memo", "SearchAttributes", "UserMetadata", "EventGroupMarker",
    "WorkflowTaskCompletedMetadata", "MeteringMetadata", "WorkerHeartbeat",
}
"""Data that is stored or passed on as a whole."""

EXECUTION = {"workflow_id": "absent"}
START = {"workflow_id": "refused", "workflow_type": {"name": "Any"}, "task_queue": {"name": "queue"}}
SCHEDULE = {"schedule_id": "refused", "request_id": "r", "schedule": {"action": {"start_workflow": START}}}
MINIMAL = {
    "CreateSchedule": SCHEDULE,
    "CreateWorkerDeploymentVersion": {"deployment_version": {"deployment_name": "d", "build_id": "b"}},
    "RegisterNamespace": {"namespace": "refused", "workflow_execution_retention_period": "86400s"},
    "ResetWorkflowExecution": {"workflow_execution": EXECUTION, "request_id": "r", "workflow_task_finish_event_id": 4},
    "SignalWithStartWorkflowExecution": {**START, "signal_name": "s"},
    "StartBatchOperation": {"job_id": "refused", "reason": "r", "visibility_query": "WorkflowId = 'absent'"},
    "StartNexusOperationExecution": {"operation_id": "refused", "endpoint": "e", "service": "s", "operation": "o"},
    "StartWorkflowExecution": START,
    "UpdateActivityExecutionOptions": {**EXECUTION, "activity_id": "a"},
    "UpdateActivityOptions": {"execution": EXECUTION, "id": "a"},
    "UpdateSchedule": SCHEDULE,
    "UpdateWorkflowExecution": {"workflow_execution": EXECUTION, "request": {"meta": {"update_id": "u"}, "input": {"name": "u"}}},
    "UpdateWorkflowExecutionOptions": {"workflow_execution": EXECUTION},
}
"""What a request needs besides its namespace to get as far as the field under test."""

REFUSALS = [pytest.param(refusal, request, id=f"{request['method']}-{refusal['message']}")
            for refusal in DECISIONS["refused"] for request in refusal["requests"]]

INTRODUCTION = """# API fields that are refused or have no effect

Every field of every request and workflow command of the [supported methods](compatibility.md#methods) is obeyed unless this page lists it.
Obeyed means acted on, or stored and shown where the API has a place for it. Payloads, failures, headers and links are passed on as they are.

This page is generated from `tests/python/api_fields.toml` by `tests/python/test_api_fields.py`, which fails if a field of the API has no
decision there, and sends every refused field to a server. `MAINSTAY_WRITE=1` makes it rewrite the page.
"""


class Api:
    """Calls by the server's own descriptors, which can be newer than the SDK's."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.channel = channel
        self.methods = {method.name: method for method in methods(channel)}

    def request(self, method: str, **fields: object) -> Message:
        request = message_factory.GetMessageClass(self.methods[method].input_type)(namespace=NAMESPACE)
        if method == "RespondWorkflowTaskCompleted":
            request.task_token = take_task(self.channel, f"task-{uuid.uuid4()}")
        for part in (MINIMAL.get(method, {}), fields):
            json_format.ParseDict(part, request)
        return request

    def send(self, method: str, request: Message) -> Message:
        described = self.methods[method]
        answer = self.channel.unary_unary(f"/{described.containing_service.full_name}/{method}")(request.SerializeToString(), timeout=20)
        return message_factory.GetMessageClass(described.output_type).FromString(answer)

    def call(self, method: str, **fields: object) -> Message:
        return self.send(method, self.request(method, **fields))

    def refusal(self, method: str, **fields: object) -> tuple[str, str]:
        """The code and the text of a call that must fail."""
        request = self.request(method, **fields)
        with pytest.raises(grpc.RpcError) as refused:
            self.send(method, request)
        return refused.value.code().name, refused.value.details()


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    log = tmp_path_factory.mktemp("fields") / "log"
    with Server(*ALL_FEATURES, *AS_IN_PRODUCTION, "--namespace", "other", log=log) as server, grpc.insecure_channel(server.address) as channel:
        yield Api(channel)


def name_of(field: FieldDescriptor) -> str:
    """`Message.field`, without the package."""
    return field.full_name.removeprefix(f"{field.file.package}.")


def is_opaque(message: Descriptor) -> bool:
    return message.name in OPAQUE or message.file.package == "google.protobuf"


def message_of(field: FieldDescriptor) -> Descriptor | None:
    """The message that a field holds; of a map, that of its values."""
    message = field.message_type
    return message.fields_by_name["value"].message_type if message and message.GetOptions().map_entry else message


def decided(kind: str) -> list[str]:
    return [name for group in DECISIONS[kind] for name in group["fields"].split()]


def obeyed() -> list[str]:
    return [f"{message}.{field}" for message, fields in DECISIONS["obeyed"].items() for field in fields.split()]


def obeyed_if_enabled() -> list[str]:
    return [name for group in DECISIONS["refused"] if "unless [enabled]" in group["when"] for name in group["fields"].split()]


def reachable(api: Api) -> list[str]:
    """The fields of the requests of all methods that can work, and of the messages that their obeyed fields lead to."""
    followed, seen, names = {*obeyed(), *obeyed_if_enabled()}, set(), []
    pending = [method.input_type for name, method in api.methods.items() if states()[name] in (SUPPORTED, OFF)]
    while pending:
        message = pending.pop()
        if message is None or message.full_name in seen or is_opaque(message):
            continue
        seen.add(message.full_name)
        names += map(name_of, message.fields)
        pending += [message_of(field) for field in message.fields if name_of(field) in followed]
    return names


def fields_set(message: Message) -> Iterator[str]:
    for field, value in message.ListFields():
        yield name_of(field)
        if field.message_type and not field.message_type.GetOptions().map_entry:
            for inner in [value] if isinstance(value, Message) else value:
                yield from fields_set(inner)


def test_every_field_has_one_decision(api: Api) -> None:
    fields, decisions = Counter(reachable(api)), Counter(obeyed() + decided("refused") + decided("without_effect"))
    # Workflows and standalone activities each have this message, with the same fields.
    fields -= Counter(name for name in fields if name.startswith("OnConflictOptions."))
    assert max(fields.values()) == 1, "two packages have a message of the same name"
    assert not sorted(fields - decisions), "these fields need a decision in api_fields.toml"
    assert not sorted(decisions - fields), "these decisions are repeated, or name no field that a request can reach"


def test_the_server_knows_every_method_and_field_of_the_sdk(api: Api) -> None:
    """A decoder drops what it does not know, so a newer SDK needs newer proto files."""
    pending = []
    for service in (*workflow_service.DESCRIPTOR.services_by_name.values(), *operator_service.DESCRIPTOR.services_by_name.values()):
        assert not {method.name for method in service.methods} - api.methods.keys()
        pending += [(method.input_type, api.methods[method.name].input_type) for method in service.methods]

    seen, unknown = set(), []
    while pending:
        of_sdk, of_server = pending.pop()
        if of_sdk is None or of_sdk.full_name in seen:
            continue
        seen.add(of_sdk.full_name)
        for field in of_sdk.fields:
            if known := of_server.fields_by_number.get(field.number):
                pending.append((field.message_type, known.message_type))
            else:
                unknown.append(field.full_name)

    assert "temporal.api.nexus.v1.PropagatedSerializationContext" in seen
    assert not unknown


def test_every_refused_field_is_in_a_request_of_its_refusal(api: Api) -> None:
    for refusal in DECISIONS["refused"]:
        sent = {name for request in refusal["requests"] for name in fields_set(api.request(**request))}
        assert not set(refusal["fields"].split()) - sent


@pytest.mark.parametrize(("refusal", "fields"), REFUSALS)
def test_a_refused_field_is_refused(api: Api, refusal: dict, fields: dict) -> None:
    code, text = api.refusal(**fields)
    assert code == refusal["code"] and refusal["message"] in text, (code, text)


def cell(fields: str) -> str:
    """Names each field once, with the messages that have it."""
    messages: dict[str, list[str]] = {}
    for name in fields.split():
        message, field = name.rsplit(".", 1)
        messages.setdefault(field, []).append(message)
    alike: dict[str, list[str]] = {}
    for field, of in messages.items():
        alike.setdefault(", ".join(of), []).append(f"`{field}`")
    return "; ".join(f"{', '.join(names)} of {of}" for of, names in alike.items())


def test_the_page_lists_what_is_not_obeyed() -> None:
    lines = [INTRODUCTION, "## Refused\n", "| fields | when | status | the error contains |", "|---|---|---|---|"]
    lines += [f"| {cell(r['fields'])} | {r['when']} | `{r['code']}` | `{r['message']}` |" for r in DECISIONS["refused"]]
    lines += ["\n## Without effect\n", "| why | fields |", "|---|---|"]
    lines += [f"| {group['reason']} | {cell(group['fields'])} |" for group in DECISIONS["without_effect"]]
    assert_current(FIELDS_PAGE, "\n".join(lines) + "\n")


# Fields that are obeyed, but not with every value.

INTERNAL_QUEUE = {"task_queue": {"name": "temporal-sys-per-ns-tq"}}
MOVE_ACTIVITY = {"activity_options": INTERNAL_QUEUE, "update_mask": "taskQueue.name"}


@pytest.mark.parametrize(("method", "fields"), [
    ("StartWorkflowExecution", INTERNAL_QUEUE),
    ("SignalWithStartWorkflowExecution", INTERNAL_QUEUE),
    ("CreateSchedule", {"schedule": {"action": {"start_workflow": INTERNAL_QUEUE}}}),
    ("UpdateSchedule", {"schedule": {"action": {"start_workflow": INTERNAL_QUEUE}}}),
    ("UpdateActivityOptions", MOVE_ACTIVITY),
    ("UpdateActivityExecutionOptions", MOVE_ACTIVITY),
    ("StartBatchOperation", {"update_activity_options_operation": {"match_all": True, **MOVE_ACTIVITY}}),
])
def test_no_work_is_sent_to_temporals_internal_queue(api: Api, method: str, fields: dict) -> None:
    assert api.refusal(method, **fields) == ("INVALID_ARGUMENT", "cannot use internal per-namespace task queue:temporal-sys-per-ns-tq")


@pytest.mark.parametrize("method", ["PauseWorkflowExecution", "UnpauseWorkflowExecution"])
@pytest.mark.parametrize("field", ["identity", "reason", "request_id"])
def test_a_pause_names_the_field_that_is_too_long(api: Api, method: str, field: str) -> None:
    assert api.refusal(method, **EXECUTION, **{field: "x" * 1001}) == ("INVALID_ARGUMENT", f"{field.replace('_', ' ')} is too long.")


def test_an_activity_task_names_its_scheduled_event(api: Api) -> None:
    queue = {"name": f"scheduled-{uuid.uuid4()}"}
    activity = {"activity_type": {"name": "Any"}, "task_queue": queue, "start_to_close_timeout": "60s"}
    commands = [
        {"command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK",
         "schedule_activity_task_command_attributes": {**activity, "activity_id": f"eager-{is_eager}", "request_eager_execution": is_eager}}
        for is_eager in (True, False)
    ]

    (eager,) = api.call("RespondWorkflowTaskCompleted", commands=commands).activity_tasks
    polled = api.call("PollActivityTaskQueue", task_queue=queue)
    assert (eager.scheduled_event_id, polled.scheduled_event_id) == (5, 6)

    started = api.call("StartActivityExecution", **activity, activity_id=queue["name"], request_eager_execution=True)
    assert not started.HasField("eager_activity_task")
    standalone = api.call("PollActivityTaskQueue", task_queue=queue)
    assert (standalone.activity_id, standalone.scheduled_event_id) == (queue["name"], 0)


LONG_CONTEXT = {"propagated_nexus_serialization_context": {"service": "x" * 1001}}


@pytest.mark.parametrize(("method", "fields"), [
    ("StartWorkflowExecution", LONG_CONTEXT),
    ("UpdateWorkflowExecution", {"request": LONG_CONTEXT}),
    ("StartActivityExecution", {**LONG_CONTEXT, "activity_id": "a", "activity_type": {"name": "Any"}, "task_queue": {"name": "queue"},
                                "start_to_close_timeout": "60s"}),
])
def test_a_nexus_context_is_bounded(api: Api, method: str, fields: dict) -> None:
    expected = ("INVALID_ARGUMENT", "propagated_nexus_serialization_context.service has 1001 bytes, and the limit is 1000")
    assert api.refusal(method, **fields) == expected


def test_only_the_root_partition_has_statistics(api: Api) -> None:
    partition = {"task_queue": {"name": "/_sys/queue/1"}, "task_queue_type": "TASK_QUEUE_TYPE_WORKFLOW"}
    assert not api.call("DescribeTaskQueue", **partition).HasField("stats")
    expected = ("INVALID_ARGUMENT", "DescribeTaskQueue stats are only supported for the root partition")
    assert api.refusal("DescribeTaskQueue", **partition, report_stats=True) == expected


def test_a_queue_without_a_type_is_described_as_a_workflow_queue(api: Api) -> None:
    weights = {"set_fairness_weight_overrides": {"key": 2}}
    api.call("UpdateTaskQueueConfig", task_queue="untyped", task_queue_type="TASK_QUEUE_TYPE_WORKFLOW", **weights)
    described = api.call("DescribeTaskQueue", task_queue={"name": "untyped"}, report_config=True)
    assert dict(described.config.fairness_weight_overrides) == {"key": 2}


@pytest.mark.parametrize("foreign", ["start_workflow", "update_workflow"])
def test_update_with_start_stays_in_its_namespace(api: Api, foreign: str) -> None:
    execution = {"workflow_id": f"foreign-{foreign}"}
    update = {**MINIMAL["UpdateWorkflowExecution"], "workflow_execution": execution}
    parts = {"start_workflow": {**START, **execution}, "update_workflow": update}
    parts[foreign]["namespace"] = "other"
    code, _ = api.refusal("ExecuteMultiOperation", operations=[{kind: part} for kind, part in parts.items()])
    assert code == "INVALID_ARGUMENT"
    assert api.refusal("DescribeWorkflowExecution", execution=execution)[0] == "NOT_FOUND"


def test_a_batch_job_refuses_options_that_no_workflow_would_take(api: Api) -> None:
    operation = {"workflow_execution_options": {"priority": {"priority_key": -1}}, "update_mask": "priority"}
    expected = ("INVALID_ARGUMENT", "priority key can't be negative")
    assert api.refusal("StartBatchOperation", update_workflow_options_operation=operation) == expected
