"""A snapshot of everything that `billing` has, as a cluster admin reads it, without what changes by itself."""

from google.protobuf import text_format
from google.protobuf.message import Message

from .calls import Call, has_namespace
from .cluster import OPERATOR
from .grpc_api import OK, GrpcApi, decoded

CLUSTER_RECORDS = {"GetNexusCallers", "GetNexusEndpoint", "ListKeys", "ListNexusEndpoints"}
"""These methods name no namespace, but show records that `billing` depends on."""

VOLATILE_FIELDS = {
    "approximate_backlog_age",
    "last_used_day",
    "tasks_add_rate",
    "tasks_dispatch_rate",
    "execution_duration",
}
"""These follow the clock, or the use of a key."""

RETRYING_RUNS = {"failed", "retrying-callback", "retrying-operation"}
"""Their descriptions count attempts all the time. Their histories do not change."""


def snapshot(api: GrpcApi, reading_calls: list[Call]) -> dict[str, str]:
    """The responses to calls that only read, as text."""
    state = {}
    for number, call in enumerate(reading_calls):
        is_about_billing = has_namespace(call.method) or call.method.name in CLUSTER_RECORDS
        counts_attempts = call.method.name == "DescribeWorkflowExecution" and call.subject in RETRYING_RUNS
        is_answered_by_a_worker = call.method.name == "QueryWorkflow"
        if not is_about_billing or counts_attempts or is_answered_by_a_worker:
            continue

        response = api.send(OPERATOR, call.method, call.request)
        if response.code == OK:
            message = decoded(call.method, response)
            _clear_volatile_fields(message)
            state[f"{number}: {call}"] = text_format.MessageToString(message)
        else:
            state[f"{number}: {call}"] = response.code
    return state


def _clear_volatile_fields(message: Message) -> None:
    for field, value in message.ListFields():
        if field.name in VOLATILE_FIELDS:
            message.ClearField(field.name)
        elif field.message_type:
            for inner in _messages(value):
                _clear_volatile_fields(inner)


def _messages(value: object) -> list[Message]:
    if isinstance(value, Message):
        return [value]
    values = value.values() if hasattr(value, "values") else value
    return [inner for inner in values if isinstance(inner, Message)]
