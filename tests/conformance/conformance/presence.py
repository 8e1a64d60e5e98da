"""Which message fields the real server sets in every answer, even when they hold nothing.

The transcripts leave empty messages out. Clients do not: Go programs crash on a field that is nil where the real server always
sends a message. So this is looked at apart: for each kind of answer and each singular message field in it, how often it was set.
"""
import functools
import json
import threading
from pathlib import Path

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

FILE = Path(__file__).resolve().parent.parent / "golden" / "presence.json"
_counts, _lock = {}, threading.Lock()  # "Method path" -> [set, unset, areas in which it was unset]


def note(area: str, method: str, response: Message) -> None:
    seen = []
    _walk(response, method, seen, 0)
    with _lock:
        for path, is_set in seen:
            count = _counts.setdefault(path, [0, 0, set()])
            count[0 if is_set else 1] += 1
            if not is_set:
                count[2].add(area)


@functools.cache
def _message_fields(descriptor: Descriptor) -> list[tuple[str, bool, bool]]:
    """-> [(name, is repeated, is in a oneof)], without maps. Cached: an event has sixty, and descriptors are slow to ask."""
    return [(field.name, field.is_repeated, bool(field.containing_oneof)) for field in descriptor.fields
            if field.message_type and not field.message_type.GetOptions().map_entry]


def _walk(message: Message, path: str, seen: list, depth: int) -> None:
    if depth > 8:
        return
    prefix = path + (" " if depth == 0 else ".")
    for name, is_repeated, is_in_oneof in _message_fields(message.DESCRIPTOR):
        if is_repeated:
            for one in getattr(message, name):
                _walk(one, prefix + name + "[]", seen, depth + 1)
            continue
        is_set = message.HasField(name)
        if not is_in_oneof:
            seen.append((prefix + name, is_set))
        if is_set:
            _walk(getattr(message, name), prefix + name, seen, depth + 1)


def write() -> int:
    always = sorted(path for path, (is_set, unset, _) in _counts.items() if is_set >= 3 and not unset)
    FILE.write_text(json.dumps(always, indent=0) + "\n")
    return len(always)


def missing() -> list[tuple[str, int, int, list[str]]]:
    """-> [(path, times unset, times seen, areas)] of fields that the real server always sets"""
    always = json.loads(FILE.read_text()) if FILE.exists() else []
    return [(p, _counts[p][1], sum(_counts[p][:2]), sorted(_counts[p][2])) for p in always if p in _counts and _counts[p][1]]
