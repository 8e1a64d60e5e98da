"""Compares what two servers show of a namespace: every field of every description and list row, by the protobuf descriptors.

    before = read(old)
    ...
    assert not unexplained(before, read(new), reasons)

A field that Temporal adds is compared without a change here. So is one that this SDK does not know yet, by its number.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace

import grpc
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet
from plain_client import PlainClient

Shown = dict[tuple[str, str], Message]
"""Messages by their kind, such as "workflow row", and the id of what they show."""

TIMES = ("google.protobuf.Timestamp", "google.protobuf.Duration")
SORT_KEYS: dict[str, Callable[[Message], object]] = {
    "pending_activities": lambda it: it.activity_id,
    "pending_children": lambda it: it.initiated_id,
    "callbacks": lambda it: it.callback.nexus.url,
    "task_queue_infos": lambda it: (it.name, it.type),
    "version_task_queues": lambda it: (it.name, it.type),
}
"""Temporal has these lists in the order of a hash map. All others must keep their order."""


@dataclass(frozen=True)
class Difference:
    id: str
    path: str
    """The kind and the fields, as in `workflow.pending_activities.attempt`. It has the keys of maps, and no indexes of lists."""
    before: object
    after: object
    holder: Message | None
    """The message on the first side that has the field."""
    whole: Message | None = None
    """The description or row on the first side."""

    def __repr__(self) -> str:
        return f"{self.id}: {self.path}: {self.before!r} became {self.after!r}"


@dataclass(frozen=True)
class Reason:
    """Why fields must differ. `paths` is a regular expression for the whole path, and `only_if` narrows it."""

    paths: str
    why: str
    only_if: Callable[[Difference], bool] = lambda _: True

    def explains(self, difference: Difference) -> bool:
        return re.fullmatch(self.paths, difference.path) is not None and self.only_if(difference)


def read(client: PlainClient) -> Shown:
    """All that a namespace shows. The source's schedules must be read before a cutover pauses them."""
    return read_namespace(client) | read_workflows(client) | read_schedules(client) | read_deployments(client)


def read_namespace(client: PlainClient) -> Shown:
    shown = {("namespace", ""): client.call("DescribeNamespace")}
    return shown | {("rule", rule.spec.id): rule for rule in _listed_if_supported(client, "ListWorkflowRules", "rules")}


def read_workflows(client: PlainClient, query: str = "") -> Shown:
    shown = {}
    for row in _listed(client, "ListWorkflowExecutions", "executions", query=query):
        run = f"{row.execution.workflow_id}/{row.execution.run_id}"
        shown["workflow row", run] = row
        shown["workflow", run] = client.call("DescribeWorkflowExecution", execution=row.execution)
    return shown


def read_schedules(client: PlainClient) -> Shown:
    shown = {}
    for row in _listed(client, "ListSchedules", "schedules"):
        shown["schedule row", row.schedule_id] = row
        shown["schedule", row.schedule_id] = client.call("DescribeSchedule", schedule_id=row.schedule_id)
    return shown


def read_deployments(client: PlainClient) -> Shown:
    shown = {}
    for row in _listed_if_supported(client, "ListWorkerDeployments", "worker_deployments"):
        described = client.call("DescribeWorkerDeployment", deployment_name=row.name)
        shown["deployment row", row.name] = row

        # Each summary is compared with that of the same version, so that a missing one is reported once.
        for summary in described.worker_deployment_info.version_summaries:
            shown["version row", summary.version] = type(summary).FromString(summary.SerializeToString())
            shown["version", summary.version] = client.call("DescribeWorkerDeploymentVersion", version=summary.version)
        described.worker_deployment_info.ClearField("version_summaries")
        shown["deployment", row.name] = described
    return shown


def _listed(client: PlainClient, method: str, field: str, **fields: object) -> list[Message]:
    page = client.call(method, **fields)
    items = list(getattr(page, field))
    while page.next_page_token:
        page = client.call(method, next_page_token=page.next_page_token, **fields)
        items += getattr(page, field)
    return items


def _listed_if_supported(client: PlainClient, method: str, field: str) -> list[Message]:
    try:
        return _listed(client, method, field)
    except grpc.RpcError as error:
        if error.code() == grpc.StatusCode.UNIMPLEMENTED or "disabled on this namespace" in error.details():
            return []
        raise


def unexplained(before: Shown, after: Shown, reasons: Iterable[Reason]) -> list[Difference]:
    reasons = list(reasons)
    return [it for it in differences(before, after) if not any(reason.explains(it) for reason in reasons)]


def differences(before: Shown, after: Shown) -> Iterator[Difference]:
    """What only one side has is a difference whose path is its kind."""
    for kind, name in sorted(before.keys() | after.keys()):
        old, new = before.get((kind, name)), after.get((kind, name))
        if old is None or new is None:
            yield Difference(name, kind, old is not None, new is not None, old, old)
        else:
            yield from (replace(it, whole=old) for it in _of_messages(name, kind, old, new))


def _of_messages(name: str, path: str, old: Message, new: Message) -> Iterator[Difference]:
    """An absent message equals an empty one, unless it is a choice of a oneof."""
    if old == new:
        return

    for oneof in old.DESCRIPTOR.oneofs:
        if old.WhichOneof(oneof.name) != new.WhichOneof(oneof.name):
            yield Difference(name, f"{path}.{oneof.name}", old.WhichOneof(oneof.name), new.WhichOneof(oneof.name), old)

    for field in old.DESCRIPTOR.fields:
        for suffix, before, after in _pairs(field, getattr(old, field.name), getattr(new, field.name)):
            at = f"{path}.{field.name}{suffix}"
            if isinstance(before, Message) and isinstance(after, Message) and before.DESCRIPTOR.full_name not in TIMES:
                yield from _of_messages(name, at, before, after)
            elif _plain(before) != _plain(after):
                yield Difference(name, at, _plain(before), _plain(after), old)

    unknown_before, unknown_after = _unknown_fields(old), _unknown_fields(new)
    for number in sorted(unknown_before.keys() | unknown_after.keys()):
        if unknown_before.get(number) != unknown_after.get(number):
            yield Difference(name, f"{path}.{number}", unknown_before.get(number), unknown_after.get(number), old)


def _pairs(field: FieldDescriptor, old: object, new: object) -> Iterator[tuple[str, object, object]]:
    """The values of a field that belong together, each with what it adds to the path. None stands for a missing item."""
    if _is_map(field):
        for key in sorted({*old, *new}):
            yield f".{key}", old.get(key), new.get(key)
    elif field.is_repeated:
        old, new = (sorted(items, key=SORT_KEYS[field.name]) if field.name in SORT_KEYS else list(items) for items in (old, new))
        for index in range(max(len(old), len(new))):
            yield "", old[index] if index < len(old) else None, new[index] if index < len(new) else None
    else:
        yield "", old, new


def _plain(value: object) -> object:
    """A time or a duration becomes nanoseconds. Temporal writes "never" as the year 1 or not at all, and both become 0."""
    if isinstance(value, Message) and value.DESCRIPTOR.full_name in TIMES:
        return max(0, value.seconds * 10**9 + value.nanos)
    return value


def _unknown_fields(message: Message) -> dict[int, list]:
    values: dict[int, list] = {}
    for field in UnknownFieldSet(message):
        values.setdefault(field.field_number, []).append(field.data)
    return values


def _is_map(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def never_set(shown: Shown, descriptors: Iterable[Descriptor]) -> set[str]:
    """The fields of these messages that are empty everywhere in `shown`, as `Message.field`. A comparison says nothing about them."""
    unset = {field.full_name: f"{descriptor.name}.{field.name}" for descriptor in descriptors for field in descriptor.fields}
    todo = list(shown.values())
    while todo:
        for field, value in todo.pop().ListFields():
            unset.pop(field.full_name, None)
            items = value.values() if _is_map(field) else value if field.is_repeated else [value]
            todo += (item for item in items if isinstance(item, Message))
    return set(unset.values())
