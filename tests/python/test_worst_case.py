"""Every RPC gets its deepest, widest and largest request, on a server with 1 GiB of memory.

The requests are made from the server's own descriptors, one for each field; the gate sends a tenth of each method's.
Time is the server's CPU time, which a busy machine does not stretch.
"""

import json
import os
import re
import resource
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import grpc
import pytest
from google.protobuf import descriptor_pb2
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto
from raw_calls import OPTIONS, chain, field, head, take_task
from support import Server, free_port
from support.long_suite import LONG
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, OperatorServiceStub
from temporalio.api.schedule.v1 import Schedule, ScheduleSpec
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from test_backups import done, mainstay, refused

MEMORY_MAX = 1 << 30
CPU_MAX_S = 2.0
SIZE = (4 << 20) - (16 << 10)
SERVICES = ["temporal.api.workflowservice.v1.WorkflowService", "temporal.api.operatorservice.v1.OperatorService", "mainstay.admin.v1.AdminService"]
FAILURE = ".temporal.api.failure.v1.Failure"
WAITS = re.compile(r"Poll|Query|UpdateWorkflowExecution$|MultiOperation")
DEEPEST = chain(400_000)

Route = tuple[FieldDescriptorProto, ...]


class Capped(Server):
    def spawn(self) -> None:
        # The limit counts what is reserved, and the allocator would reserve a gigabyte at once.
        with mock.patch.dict(os.environ, MIMALLOC_ARENA_RESERVE="32MiB"):
            super().spawn()
        resource.prlimit(self.process.pid, resource.RLIMIT_DATA, (MEMORY_MAX, MEMORY_MAX))

    def peak(self) -> int:
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1]) << 10

    @contextmanager
    def bounded(self, what: object) -> Iterator[None]:
        before = self.cpu_s()
        yield
        assert self.process.poll() is None, f"{what} has ended the server"
        assert self.cpu_s() - before < CPU_MAX_S, what
        assert self.peak() < MEMORY_MAX, what


def fields_of(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Of a message that has only length-delimited fields with small numbers."""
    at = 0
    while at < len(message):
        number, length, shift = message[at] >> 3, 0, 0
        while True:
            at += 1
            length, shift = length | (message[at] & 0x7F) << shift, shift + 7
            if message[at] < 0x80:
                break
        yield number, message[at + 1 : at + 1 + length]
        at += 1 + length


class Api:
    """What the server says of itself by reflection."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.types: dict[str, DescriptorProto] = {}
        self.methods: dict[str, str] = {}
        self._ask = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
        self._files: set[str] = set()
        for service in SERVICES:
            self._load(field(4, service.encode()))

    def _load(self, request: bytes) -> None:
        (answer,) = self._ask(iter([request]), timeout=20)
        files = [descriptor_pb2.FileDescriptorProto.FromString(file) for _, file in fields_of(dict(fields_of(answer))[4])]
        files = [file for file in files if file.name not in self._files]
        self._files |= {file.name for file in files}
        for file in files:
            self._add(f".{file.package}", file.message_type)
            unary = [(service, method) for service in file.service for method in service.method if not method.server_streaming]
            self.methods |= {f"/{file.package}.{service.name}/{method.name}": method.input_type for service, method in unary}
            for name in file.dependency:
                if name not in self._files:
                    self._load(field(3, name.encode()))

    def _add(self, scope: str, messages: list[DescriptorProto]) -> None:
        for message in messages:
            self.types[f"{scope}.{message.name}"] = message
            self._add(f"{scope}.{message.name}", message.nested_type)

    def routes(self, name: str, above: Route = ()) -> Iterator[Route]:
        """Every field below a message."""
        for one in self.types[name].field:
            yield (*above, one)
            if one.type == one.TYPE_MESSAGE and one.type_name not in (FAILURE, name):
                yield from self.routes(one.type_name, (*above, one))

    def request(self, name: str, route: Route, worst: bytes, given: dict[str, bytes]) -> bytes:
        """A message that would be accepted, with `worst` in the place of a field."""
        out = b""
        for one in self.types[name].field:
            if route and one is route[0]:
                out += field(one.number, self.request(one.type_name, route[1:], worst, given)) if route[1:] else worst
            elif one.name in given and one.label != one.LABEL_REPEATED and not one.HasField("oneof_index"):
                if one.type == one.TYPE_MESSAGE:
                    out += field(one.number, self.request(one.type_name, (), b"", given))
                elif one.type in (one.TYPE_STRING, one.TYPE_BYTES):
                    out += field(one.number, given[one.name])
        return out


def elements(one: FieldDescriptorProto, count: int) -> bytes:
    if one.type in (one.TYPE_MESSAGE, one.TYPE_STRING, one.TYPE_BYTES):
        empty = field(one.number, b"")
        return empty * min(count, SIZE // len(empty))
    return field(one.number, bytes(min(count, SIZE)))


def nested(number: int, depth: int) -> bytes:
    heads, length = [], 0
    for _ in range(depth):
        heads.append(head(number, length))
        length += len(heads[-1])
    return b"".join(reversed(heads))


def is_repeated(one: FieldDescriptorProto) -> bool:
    return one.label == one.LABEL_REPEATED


# Which fields, their worst value, and whether that is beyond a limit of the field's own.
KINDS: dict[str, tuple[Callable[[FieldDescriptorProto], bool], Callable[[FieldDescriptorProto], bytes], bool]] = {
    "deepest": (lambda one: one.type_name == FAILURE, lambda one: field(one.number, DEEPEST), False),
    "nested": (lambda one: one.name == "cause" and one.type_name.endswith("nexus.v1.Failure"), lambda one: nested(one.number, 400_000), True),
    "widest": (is_repeated, lambda one: elements(one, SIZE), True),
    "widest allowed": (is_repeated, lambda one: elements(one, 10_000), False),
    "longest": (lambda one: one.type == one.TYPE_STRING and one.name not in ("control", "error_message", "message", "stack_trace"), lambda one: field(one.number, b"x" * SIZE), True),
    "longest allowed": (lambda one: one.type == one.TYPE_STRING, lambda one: field(one.number, b"x" * (256 << 10)), False),
    "largest": (lambda one: one.type == one.TYPE_BYTES, lambda one: field(one.number, bytes(SIZE)), False),
}


def cases(known: Api) -> Iterator[tuple[str, str, Route]]:
    for number, (path, request) in enumerate(known.methods.items()):
        routes = list(known.routes(request))
        of_method = [(path, kind, route) for kind, (fits, _, _) in KINDS.items() for route in routes if fits(route[-1])]
        # Most requests begin with the same fields, so each method's sample begins elsewhere.
        first = number % max(len(of_method), 1)
        yield from of_method if LONG else (of_method[first:] + of_method[:first])[::10]


def test_every_rpc_bears_its_worst_request(tmp_path: Path) -> None:
    with Capped(data_dir=tmp_path / "data", log=tmp_path / "log") as server, grpc.insecure_channel(server.address, OPTIONS) as channel:
        known, called = Api(channel), set()
        for path, kind, route in cases(known):
            what, name = (path, kind, ".".join(one.name for one in route)), str(uuid.uuid4())
            given = dict.fromkeys(["workflow_id", "request_id", "schedule_id", "job_id", "name", "signal_name", "reason"], name.encode())
            given |= dict.fromkeys(["execution", "workflow_execution", "workflow_type", "task_queue"], b"any") | {"namespace": b"default"}
            if re.search(r"WorkflowTask|(Signal|Terminate|Cancel)WorkflowExecution", path):
                given["task_token"] = take_task(channel, name)
            if "DeleteNamespace" in path or "DeprecateNamespace" in path:
                given["namespace"] = b"unknown"
            request = known.request(known.methods[path], route, KINDS[kind][1](route[-1]), given)
            waits = WAITS.search(path) and not KINDS[kind][2]
            with server.bounded(what):
                try:
                    channel.unary_unary(path)(request, timeout=0.1 if waits else 60)
                    code, text = grpc.StatusCode.OK, ""
                except grpc.RpcError as error:
                    code, text = error.code(), error.details()
            called.add(path)
            assert code not in (grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN, grpc.StatusCode.UNAVAILABLE), (what, text)
            assert waits or code != grpc.StatusCode.DEADLINE_EXCEEDED, what
            # The events of an import were stored once, so their strings have no limit.
            if KINDS[kind][2] and not (kind == "longest" and route[0].name == "history"):
                assert code == grpc.StatusCode.INVALID_ARGUMENT and route[-1].name in text and "limit" in text, (what, text)
        assert len(called) > 130
        server.kill()
        server.start(60)
        WorkflowServiceStub(channel).ListWorkflowExecutions(api.ListWorkflowExecutionsRequest(namespace="default"), timeout=30, wait_for_ready=True)
    assert "panic" not in (tmp_path / "log").read_text()
    assert "nothing is wrong" in done(mainstay("data", "check", tmp_path / "data"))


def refusal(call: grpc.UnaryUnaryMultiCallable, request: object) -> str:
    with pytest.raises(grpc.RpcError) as error:
        call(request, timeout=30)
    assert error.value.code() == grpc.StatusCode.INVALID_ARGUMENT, error.value
    return error.value.details()


def test_filters_names_schedules_and_namespaces_have_limits(tmp_path: Path) -> None:
    with Capped(log=tmp_path / "log") as server, grpc.insecure_channel(server.address, OPTIONS) as channel, server.bounded("all of it"):
        stub = WorkflowServiceStub(channel)

        def ors(count: int) -> api.ListWorkflowExecutionsRequest:
            return api.ListWorkflowExecutionsRequest(namespace="default", query=" OR ".join(["WorkflowId = 'w'"] * (count + 1)))

        stub.ListWorkflowExecutions(ors(5_000), timeout=30)
        assert "query has 5001 AND and OR operators, and the limit is 5000" in refusal(stub.ListWorkflowExecutions, ors(5_001))
        assert "query has 2000016 bytes, and the limit is 262144" in refusal(stub.ListWorkflowExecutions, ors(100_000))
        name = AddSearchAttributesRequest(namespace="default", search_attributes={"n" * 100_000: IndexedValueType.INDEXED_VALUE_TYPE_INT})
        assert "search_attributes has 100000 bytes, and the limit is 1000" in refusal(OperatorServiceStub(channel).AddSearchAttributes, name)
        for count, words in [(1_001, "schedule.spec has 1001 cron lines"), (50_000, "schedule.spec.cron_string has more than 10000")]:
            schedule = Schedule(spec=ScheduleSpec(cron_string=["* * * * *"] * count))
            assert words in refusal(stub.CreateSchedule, api.CreateScheduleRequest(namespace="default", schedule_id="s", request_id="r", schedule=schedule))

        def namespace(name: str, size: int, **more: object) -> api.RegisterNamespaceRequest:
            return api.RegisterNamespaceRequest(namespace=name, description="d" * size, workflow_execution_retention_period={"seconds": 86_400}, **more)

        assert "description has 3000000 bytes, and the limit is 262144" in refusal(stub.RegisterNamespace, namespace("n", 3_000_000))
        assert "the limit is 262144" in refusal(stub.RegisterNamespace, namespace("n", 200_000, data={"k": "v" * 200_000}))
        for number in range(20):
            stub.RegisterNamespace(namespace(f"n{number}", 250_000), timeout=30)
        first = stub.ListNamespaces(api.ListNamespacesRequest(), timeout=30)
        second = stub.ListNamespaces(api.ListNamespacesRequest(next_page_token=first.next_page_token), timeout=30)
        assert len(first.namespaces) + len(second.namespaces) == 22 and not second.next_page_token


@pytest.mark.parametrize("query", ["", "ORDER BY WorkflowId"])
def test_a_list_of_large_rows_comes_in_pages_that_clients_can_read(tmp_path: Path, query: str) -> None:
    with Server(log=tmp_path / "log") as server, grpc.insecure_channel(server.address) as channel:
        stub, listed, token = WorkflowServiceStub(channel), [], b""
        for name in "abcde":
            more = {"workflow_type": {"name": "t"}, "task_queue": {"name": "q"}, "memo": {"fields": {"m": {"data": bytes(1_400_000)}}}}
            stub.StartWorkflowExecution(api.StartWorkflowExecutionRequest(namespace="default", workflow_id=name, request_id=name, **more), timeout=30)
        while not listed or token:
            page = stub.ListWorkflowExecutions(api.ListWorkflowExecutionsRequest(namespace="default", query=query, next_page_token=token), timeout=30)
            listed, token = listed + [run.execution.workflow_id for run in page.executions], page.next_page_token
        assert sorted(listed) == list("abcde")


def post(port: int, path: str, body: str) -> tuple[int, str]:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/api/v1/namespaces/default/{path}", body.encode(), {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status, ""
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)["message"]


def test_json_costs_memory_in_proportion_and_nothing_before_authentication(tmp_path: Path) -> None:
    port, start = free_port(), '{"workflowType":{"name":"t"},"taskQueue":{"name":"q"},"input":[%s]}'
    ones = ",".join("1" * 2_000_000)
    with Capped("--http-port", str(port), data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        assert post(port, "workflows/first", start % "1") == (200, "")
        before = server.peak()
        with server.bounded("two million payloads"):
            assert post(port, "workflows/w", start % ones) == (400, "input has more than 10000 elements, which is the limit")
        with server.bounded("one payload of 200,000 objects"):
            assert post(port, "workflows/w", start % ("[" + ",".join(['{"a":1}'] * 200_000) + "]")) == (200, "")
        with server.bounded("a deep failure"):
            failure = '{"cause":' * 300_000 + "{}" + "}" * 300_000
            status, text = post(port, "workflows/w/activities/a/fail", '{"failure":' + failure + "}")
            assert "JSON" not in text and status in (400, 404), text
        assert server.peak() - before < 100 << 20

        done(mainstay("auth", "enforce", "--data-dir", tmp_path / "data"))
        assert post(port, "workflows/w", start % ones)[0] == 401
        assert post(port, "workflows/w", "no JSON at all")[0] == 401, "it was not looked at"


def test_an_import_stops_at_its_limits(tmp_path: Path) -> None:
    file = tmp_path / "history.json"
    with file.open("wb") as out:
        out.truncate(187 << 20)
    assert "more than 134217728 bytes, which is the limit" in refused(mainstay("workflow", "import", file))
    event = json.dumps({"markerRecordedEventAttributes": {"markerName": "m" * (1 << 20)}})
    file.write_text("[" + ",".join([event] * 30) + ',{"unknown":1}]')
    assert "event 24 exceeds the limit of 25165824 bytes" in refused(mainstay("workflow", "import", file))
    file.write_text("[" + ",".join("1" * 1_000_000) + "]")
    assert "more than 200000 events, which is the limit" in refused(mainstay("workflow", "import", file))
