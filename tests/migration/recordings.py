"""Records a real server's answers to a command, and replays them where there is no such server.

    with Relay(server) as relay, recording(relay, file):
        await Command(relay.address, target.address)("--dry-run")
    with replaying(file) as relay:
        await Command(relay.address, target.address)("--dry-run")

A replay does not depend on the order of the calls, or on how often a read is repeated. A call is looked up by its method and request, without
what changes from run to run. Of its recorded answers it gets those from after as many writes as the replay has seen: writes to the same workflow,
schedule or task queue if it names one, or else any. It gets them in their order, and then the last one again.
"""

import base64
import json
import re
import threading
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
from google.protobuf import json_format
from grpc_relay import Call, Forward, Relay, StatusError

READS = re.compile(r"(Count|Describe|Get|List|Query|Check).*")
VOLATILE_FIELDS = {"request_id", "identity", "reason", "pause", "unpause"}
"""Only their presence counts: they hold random IDs, the name of the machine or the address of the target."""
SUBJECT_FIELDS = ("workflow_id", "schedule_id", "activity_id", "task_queue", "name")
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")


@contextmanager
def recording(relay: Relay, file: Path) -> Iterator[None]:
    """Writes the file if the block succeeds. Rules that the relay had before are part of the recorded server."""
    writes = _Writes()
    lines: list[dict] = []

    def record(call: Call, forward: Forward) -> bytes:
        line = {"method": call.method, "request": _request_key(call), "writes": writes.before(call)}
        try:
            response = forward(call)
        except StatusError as error:
            line["error"] = {"code": error.code.name, "text": error.text, "details": base64.b64encode(error.details).decode()}
            raise
        else:
            line |= _encode(call, response)
            return response
        finally:
            if line not in lines:
                lines.append(line)

    with relay.intercept(".*", record):
        yield
    file.parent.mkdir(exist_ok=True)
    file.write_text("".join(json.dumps(line, ensure_ascii=False, separators=(",", ":")) + "\n" for line in lines), encoding="utf-8")


@contextmanager
def replaying(file: Path) -> Iterator[Relay]:
    """A relay without a server, to which further rules can be added. A call that was not recorded fails the test."""
    recorded: dict[tuple[str, str], dict[int, list[dict]]] = defaultdict(lambda: defaultdict(list))
    for line in map(json.loads, file.read_text(encoding="utf-8").splitlines()):
        recorded[line["method"], line["request"]][line["writes"]].append(line)
    writes = _Writes()
    lock = threading.Lock()

    def replay(call: Call, _: Forward) -> bytes:
        by_writes = recorded.get((call.method, _request_key(call)))
        assert by_writes, f"{file.name} has no {call.method} {_request_key(call)}: record it again"

        seen = writes.before(call)
        lines = by_writes[max((count for count in by_writes if count <= seen), default=min(by_writes))]
        with lock:
            line = lines.pop(0) if len(lines) > 1 else lines[0]
        return _decode(call, line)

    with Relay(None) as relay:
        relay.intercept(".*", replay)
        yield relay


class _Writes:
    """Counts the calls that may change the server: by their subject, and all of them under the empty name."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._lock = threading.Lock()

    def before(self, call: Call) -> int:
        subject = _subject(_request_fields(call))
        with self._lock:
            count = self._counts[subject]
            if not READS.fullmatch(call.method):
                self._counts.update({subject, ""})
        return count


def _request_fields(call: Call) -> dict:
    request = call.request
    if request is None:
        return {"bytes": base64.b64encode(call.body).decode()}
    return json_format.MessageToDict(request, preserving_proto_field_name=True)


def _subject(fields: dict) -> str:
    for name in (*SUBJECT_FIELDS, "execution", "workflow_execution"):
        if value := fields.get(name):
            return _subject(value) if isinstance(value, dict) else value
    return ""


def _request_key(call: Call) -> str:
    def stable(value: object) -> object:
        if isinstance(value, dict):
            return {name: "*" if name in VOLATILE_FIELDS else stable(inner) for name, inner in value.items()}
        return [stable(inner) for inner in value] if isinstance(value, list) else value

    return TIME.sub("*", json.dumps(stable(_request_fields(call)), sort_keys=True, ensure_ascii=False, separators=(",", ":")).replace('"', "'"))


def _encode(call: Call, response: bytes) -> dict:
    """As JSON, which a reader can check, unless that would lose a field that the tests' SDK does not know."""
    message = call.parse_response(response)
    if message is not None:
        fields = json_format.MessageToDict(message)
        if json_format.ParseDict(fields, type(message)()) == message:
            return {"response": fields}
    return {"bytes": base64.b64encode(response).decode()}


def _decode(call: Call, line: dict) -> bytes:
    if error := line.get("error"):
        raise StatusError(grpc.StatusCode[error["code"]], error["text"], base64.b64decode(error["details"]))
    if "bytes" in line:
        return base64.b64decode(line["bytes"])
    return json_format.ParseDict(line["response"], call.parse_response(b"")).SerializeToString()
