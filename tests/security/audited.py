"""A server with an audit log, and a client that calls any of its methods by name."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from secured import done
from support import Server, free_port, until
from test_reflection import learn

SERVICES = [
    "temporal.api.workflowservice.v1.WorkflowService",
    "temporal.api.operatorservice.v1.OperatorService",
    "mainstay.admin.v1.AdminService",
]
Line = dict[str, Any]


class Audited:
    """The methods are those that the server describes by reflection, so a new one is there without a change here."""

    def __init__(self, server: Server, channel: grpc.Channel, scratch: Path, http: int, ui: int) -> None:
        self.server, self.channel, self.http, self.ui = server, channel, http, ui
        self.log, self.data = scratch / "audit.jsonl", scratch / "data"
        services = [learn(channel, "grpc.reflection.v1", name).FindServiceByName(name) for name in SERVICES]
        self.methods: dict[str, MethodDescriptor] = {method.name: method for service in services for method in service.methods}
        self.seen = 0

    def send(self, name: str, request: Message, key: str = "", timeout_s: float = 30) -> Message:
        method = self.methods[name]
        call = self.channel.unary_stream(f"/{method.containing_service.full_name}/{name}")
        metadata = [("authorization", f"Bearer {key}")] if key else []
        first, *_ = call(request.SerializeToString(), timeout=timeout_s, metadata=metadata)
        return message_factory.GetMessageClass(method.output_type).FromString(first)

    def call(self, method: str, /, *, by: str = "", timeout_s: float = 30, **fields: object) -> Message:
        """Fields are given as in JSON. `by` is an API key."""
        request = message_factory.GetMessageClass(self.methods[method].input_type)()
        return self.send(method, json_format.ParseDict(fields, request), by, timeout_s)

    def fail(self, method: str, /, **fields: object) -> grpc.StatusCode:
        """The code of a call that must not succeed."""
        try:
            self.call(method, **fields)
        except grpc.RpcError as error:
            return error.code()
        raise AssertionError(f"{method} succeeded")

    def command(self, *words: object) -> str:
        return done(*words, "--data-dir", self.data)

    def key(self, name: str, *grants: str) -> str:
        flags = [word for grant in grants for word in ("--grant", grant)]
        return self.command("auth", "key", "create", name, *flags, "--ttl", "1h").strip()

    def start(self, workflow_id: str, **fields: object) -> Message:
        fields = {"namespace": "default", "workflow_type": {"name": "Order"}, "task_queue": {"name": "orders"}, **fields}
        return self.call("StartWorkflowExecution", workflow_id=workflow_id, **fields)

    def request(self, port: int, path: str, form: bytes | None = None, **headers: str) -> tuple[int, str]:
        """A GET, or with a form a POST, to one of the server's HTTP ports."""
        try:
            with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{port}{path}", form, headers), timeout=20) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()

    def lines(self) -> list[Line]:
        return [json.loads(line) for line in self.log.read_bytes().split(b"\n")[:-1]]

    def next(self, method: str) -> Line:
        """The next line of a method. Each line is returned once, and those before it are passed over."""

        def found() -> list[int]:
            return [number for number, line in enumerate(self.lines()) if number >= self.seen and line.get("method") == method]

        number = until(found, what=f"a line of {method}", within_s=10)[0]
        self.seen = number + 1
        return self.lines()[number]

    def expect(self, method: str, /, **wanted: object) -> Line:
        """Compares some keys of the next line of a method. None stands for a key that must be missing."""
        line = self.next(method)
        assert {key: line.get(key) for key in wanted} == wanted, line
        return line


@contextmanager
def audited(scratch: Path) -> Iterator[Audited]:
    http, ui = free_port(), free_port()
    flags = ["--audit-log", str(scratch / "audit.jsonl"), "--http-port", str(http), "--ui-port", str(ui)]
    flags += ["--dynamic-config-value", "frontend.workflowRulesAPIsEnabled=true"]
    flags += ["--dynamic-config-value", "nexusoperation.enableStandalone=true"]
    with Server(*flags, data_dir=scratch / "data", headless=False) as server, grpc.insecure_channel(server.address) as channel:
        yield Audited(server, channel, scratch, http, ui)
