"""Finds the fields of responses that can carry a credential, by their descriptors, and those that do carry a canary."""

from collections.abc import Iterator

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from .canaries import Audience, Canaries

CALLBACK = "temporal.api.common.v1.Callback"
ENDPOINT_URL = "temporal.api.nexus.v1.EndpointTarget.External"
ENCODED_MESSAGES = {"temporal.api.common.v1.DataBlob", "google.protobuf.Any"}
"""These can hold any message, also an event or the request of an update."""

Path = tuple[str, ...]
"""The names of the fields that lead from a response to a value."""


def can_carry_credential(field: FieldDescriptor) -> bool:
    message = field.message_type
    if message is None:
        return False

    # HTTP headers are maps. Temporal's message `Header` holds payloads, which readers may see.
    is_http_headers = message.GetOptions().map_entry and "header" in field.name
    return is_http_headers or message.full_name in {CALLBACK, ENDPOINT_URL, *ENCODED_MESSAGES}


def possible_paths(message: Descriptor, outer: frozenset[str] = frozenset()) -> Iterator[Path]:
    """Every path to such a field. A message that contains itself, such as a failure, is entered once."""
    for field in message.fields:
        if can_carry_credential(field):
            yield (field.name,)
        elif field.message_type and field.message_type.full_name not in outer:
            for path in possible_paths(field.message_type, outer | {message.full_name}):
                yield (field.name, *path)


def planted_paths(message: Message, canaries: Canaries) -> Iterator[Path]:
    """The paths at which this message has a canary that readers must not see."""
    for field, value in message.ListFields():
        if field.message_type is None:
            continue

        for inner in _messages(field, value):
            if not can_carry_credential(field):
                yield from ((field.name, *path) for path in planted_paths(inner, canaries))
            elif any(canary.audience > Audience.READERS for canary in canaries.found_in(inner.SerializeToString())):
                yield (field.name,)


def _messages(field: FieldDescriptor, value: object) -> list[Message]:
    """The messages of a field, which for a map are its entries."""
    if field.message_type.GetOptions().map_entry:
        return [value.GetEntryClass()(key=key, value=value[key]) for key in value]
    return [value] if isinstance(value, Message) else list(value)
