"""A gRPC proxy that delays, denies, damages, limits or rewrites chosen methods, and lets a test act between two calls of a command.

    with Relay(source) as relay:
        relay.deny("DeprecateNamespace")
        relay.delay("ListSchedules", 2)
        relay.limit_rate("UpdateTaskQueueConfig", per_second=10)
        relay.rewrite("GetClusterInfo", lambda response: response.ClearField("server_version"))
        with relay.deny("GetWorkflowExecutionHistory", grpc.StatusCode.DATA_LOSS, when=about("order-7")) as rule:
            ...
        assert rule.hits

A rule names its methods by a regular expression, such as `List.*|Count.*`. `when`, `after` and `times` narrow it: see `Rule`.
The newest rule sees a call first. `Relay.intercept` makes any other rule.
"""

import functools
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

import grpc
from google.protobuf import message_factory
from google.protobuf.message import Message
from google.rpc.status_pb2 import Status
from plain_client import OPTIONS
from support import Server
from temporalio.api.errordetails.v1 import ResourceExhaustedFailure
from temporalio.api.operatorservice.v1 import service_pb2 as operator_service
from temporalio.api.workflowservice.v1 import service_pb2 as workflow_service

TIMEOUT_S = 90
"""For calls without a deadline. It is above the length of a long poll."""
DETAILS_KEY = "grpc-status-details-bin"
WORKFLOW_SERVICE = "/temporal.api.workflowservice.v1.WorkflowService"


class StatusError(Exception):
    """A call's failure. An interceptor can catch the server's, or raise its own."""

    def __init__(self, code: grpc.StatusCode, text: str, details: bytes = b"") -> None:
        super().__init__(f"{code.name}: {text}")
        self.code, self.text, self.details = code, text, details

    @classmethod
    def with_detail(cls, code: grpc.StatusCode, text: str, detail: Message) -> StatusError:
        status = Status(code=code.value[0], message=text)
        status.details.add().Pack(detail)
        return cls(code, text, status.SerializeToString())


@dataclass(frozen=True)
class Call:
    path: str
    body: bytes
    metadata: Sequence[tuple[str, str | bytes]] = ()
    timeout_s: float = TIMEOUT_S

    @property
    def method(self) -> str:
        return self.path.rsplit("/", 1)[1]

    @property
    def request(self) -> Message | None:
        """A new copy each time. It is None outside Temporal's public API, for which the tests have no descriptors."""
        types = _message_types(self.path)
        return types[0].FromString(self.body) if types else None

    def parse_response(self, response: bytes) -> Message | None:
        types = _message_types(self.path)
        return types[1].FromString(response) if types else None

    def with_request(self, request: Message) -> Call:
        return replace(self, body=request.SerializeToString())


Forward = Callable[[Call], bytes]
"""Passes a call to the older rules and then to the server. Raises `StatusError`."""
Interceptor = Callable[[Call, Forward], bytes]
Condition = Callable[[Call], object]


def about(text: str) -> Condition:
    """For `when`: the request contains this text, such as a workflow's ID."""
    return lambda call: text.encode() in call.body


class Rule:
    """Applies to the calls of `methods` for which `when` holds: it lets `after` of them pass, and then takes `times`, or all.

    It lasts until `remove`, or until the end of a `with` block.
    """

    def __init__(self, methods: str, interceptor: Interceptor, *, when: Condition | None = None, after: int = 0, times: int | None = None) -> None:
        self.interceptor = interceptor
        self.hits = 0
        self._methods, self._when, self._after, self._times = re.compile(methods), when, after, times
        self._lock = threading.Lock()

    def takes(self, call: Call) -> bool:
        if not self._methods.fullmatch(call.method) or (self._when and not self._when(call)):
            return False

        with self._lock:
            if self._after:
                self._after -= 1
                return False
            if self._times is not None and self.hits >= self._times:
                return False
            self.hits += 1
            return True

    def remove(self) -> None:
        self._times = 0

    def __enter__(self) -> Rule:
        return self

    def __exit__(self, *_: object) -> None:
        self.remove()


class Relay(grpc.GenericRpcHandler):
    """Stands before a server. Without one, its rules must answer every call."""

    def __init__(self, server: Server | None) -> None:
        # Sees each successful response last, with the method's name. The caller gets what it returns.
        self.hook: Callable[[str, bytes], bytes] = lambda _, response: response
        self.calls: list[Call] = []
        self._rules: list[Rule] = []
        self._mistakes: list[Exception] = []
        self._is_stopped = threading.Event()

        self._channel = grpc.insecure_channel(server.address, OPTIONS) if server else None
        self._server = grpc.server(ThreadPoolExecutor(100), [self], options=[("grpc.max_receive_message_length", -1)])
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"

    def intercept(self, methods: str, interceptor: Interceptor, **scope: object) -> Rule:
        rule = Rule(methods, interceptor, **scope)
        self._rules = [rule, *self._rules]
        return rule

    def delay(self, methods: str, seconds: float, **scope: object) -> Rule:
        """The server gets the call late."""
        def wait(call: Call, forward: Forward) -> bytes:
            self._is_stopped.wait(seconds)
            return forward(call)

        return self.intercept(methods, wait, **scope)

    def deny(self, methods: str, code: grpc.StatusCode = grpc.StatusCode.PERMISSION_DENIED, text: str = "Request unauthorized.", **scope: object) -> Rule:
        """The server does not get the call."""
        def refuse(_call: Call, _forward: Forward) -> bytes:
            raise StatusError(code, text)

        return self.intercept(methods, refuse, **scope)

    def lose_response(self, methods: str, code: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE, **scope: object) -> Rule:
        """The call takes effect, but fails."""
        def lose(call: Call, forward: Forward) -> bytes:
            forward(call)
            raise StatusError(code, "the response was lost")

        return self.intercept(methods, lose, **scope)

    def damage(self, methods: str, **scope: object) -> Rule:
        """The response ends in the middle of a field, so it cannot be decoded."""
        return self.intercept(methods, lambda call, forward: forward(call) + b"\x0a\x7f", **scope)

    def limit_rate(self, methods: str, per_second: int, **scope: object) -> Rule:
        """Refuses the calls above the rate, with Temporal's error."""
        admitted: deque[float] = deque(maxlen=per_second)
        lock = threading.Lock()

        def limit(call: Call, forward: Forward) -> bytes:
            with lock:
                now = time.monotonic()
                if len(admitted) == per_second and now - admitted[0] < 1:
                    cause = ResourceExhaustedFailure(cause="RESOURCE_EXHAUSTED_CAUSE_RPS_LIMIT", scope="RESOURCE_EXHAUSTED_SCOPE_NAMESPACE")
                    raise StatusError.with_detail(grpc.StatusCode.RESOURCE_EXHAUSTED, "namespace rate limit exceeded", cause)
                admitted.append(now)
            return forward(call)

        return self.intercept(methods, limit, **scope)

    def rewrite(self, methods: str, change: Callable[[Message], object], **scope: object) -> Rule:
        """`change` edits the decoded response in place."""
        def edit(call: Call, forward: Forward) -> bytes:
            response = call.parse_response(forward(call))
            change(response)
            return response.SerializeToString()

        return self.intercept(methods, edit, **scope)

    def then(self, methods: str, action: Callable[[], object], **scope: object) -> Rule:
        """Runs `action`, such as a kill, after the server has answered or refused, and before the caller knows it."""
        def act(call: Call, forward: Forward) -> bytes:
            try:
                return forward(call)
            finally:
                action()

        return self.intercept(methods, act, **scope)

    def count(self, methods: str) -> int:
        """Refused calls count too."""
        return sum(1 for call in list(self.calls) if re.fullmatch(methods, call.method))

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def answer(body: bytes, context: grpc.ServicerContext) -> bytes:
            metadata = [(key, value) for key, value in details.invocation_metadata if key != "user-agent" and not key.startswith("grpc-")]
            call = Call(details.method, body, metadata, min(context.time_remaining(), TIMEOUT_S))
            self.calls.append(call)

            try:
                response = self._apply(self._rules, call)
            except StatusError as error:
                context.set_trailing_metadata([(DETAILS_KEY, error.details)] if error.details else [])
                context.abort(error.code, error.text)
            except Exception as mistake:
                # gRPC would turn it into UNKNOWN, which the test might take for the fault that it has asked for.
                if not self._is_stopped.is_set():
                    self._mistakes.append(mistake)
                raise
            return self.hook(call.method, response)

        return grpc.unary_unary_rpc_method_handler(answer)

    def _apply(self, rules: list[Rule], call: Call) -> bytes:
        for index, rule in enumerate(rules):
            if rule.takes(call):
                return rule.interceptor(call, functools.partial(self._apply, rules[index + 1:]))

        assert self._channel, f"no rule answers {call.method}"
        try:
            return self._channel.unary_unary(call.path)(call.body, timeout=call.timeout_s, metadata=call.metadata)
        except grpc.RpcError as error:
            raise StatusError(error.code(), error.details(), dict(error.trailing_metadata() or ()).get(DETAILS_KEY, b"")) from None

    def __enter__(self) -> Relay:
        self._server.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopped.set()
        self._server.stop(0).wait()
        if self._channel:
            self._channel.close()
        if self._mistakes:
            raise AssertionError(f"a rule of the relay has failed: {self._mistakes[0]!r}") from self._mistakes[0]


@functools.cache
def _message_types(path: str) -> tuple[type[Message], type[Message]] | None:
    service_name, method_name = path[1:].split("/")
    for file in (workflow_service.DESCRIPTOR, operator_service.DESCRIPTOR):
        [service] = file.services_by_name.values()
        if service.full_name == service_name and (method := service.methods_by_name.get(method_name)):
            return message_factory.GetMessageClass(method.input_type), message_factory.GetMessageClass(method.output_type)
    return None
