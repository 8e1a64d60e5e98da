"""A gRPC channel and a clock that the simulator provides, over stdin and stdout.

Simulated time stands still while this process computes, and passes only when it waits. `sim/harness/src/scenario/conformance/lockstep.rs` has
the protocol.
"""

import itertools
import json
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import grpc
from google.protobuf.message import Message

Metadata = Sequence[tuple[str, str]] | None
CODES = {code.value[0]: code for code in grpc.StatusCode}
NS = 10**9


@dataclass
class StatusError(grpc.RpcError):
    number: int
    message: str
    encoded: bytes

    def code(self) -> grpc.StatusCode:
        return CODES[self.number]

    def details(self) -> str:
        return self.message

    def trailing_metadata(self) -> list[tuple[str, bytes]]:
        return [("grpc-status-details-bin", self.encoded)]


class Channel:
    def __init__(self) -> None:
        self.ids = itertools.count()
        self.answers: dict[int, bytes | StatusError] = {}
        self.now_ns = 0
        self.wait(0)

    def replace_clock(self) -> None:
        vars(time).update(time=self.now, monotonic=self.now, sleep=self.sleep)

    def now(self) -> float:
        return self.now_ns / NS

    def sleep(self, seconds: float) -> None:
        until_ns = self.now_ns + int(seconds * NS)
        while self.now_ns < until_ns:
            self.wait(until_ns - self.now_ns)

    def send(self, kind: str, body: bytes = b"", **fields: object) -> None:
        sys.stdout.buffer.write(json.dumps([len(body), {kind: fields}]).encode() + b"\n" + body)
        sys.stdout.buffer.flush()

    def wait(self, ns: int) -> None:
        """Returns early if a call ends."""
        self.send("Wait", ns=ns)
        line = sys.stdin.buffer.readline()
        if not line:
            raise SystemExit
        size, self.now_ns, ended = json.loads(line)
        body = sys.stdin.buffer.read(size)
        if ended:
            call, code, message = ended
            self.answers[call] = StatusError(code, message, body) if code else body

    def unary_unary(self, path: str, response_deserializer: Callable[[bytes], Any], **_: object) -> Method:
        return Method(self, path, response_deserializer)


@dataclass
class Method:
    channel: Channel
    path: str
    decode: Callable[[bytes], Any]

    def future(self, request: Message | bytes, timeout: float, metadata: Metadata = None) -> Call:
        call = Call(self, next(self.channel.ids))
        body = request if isinstance(request, bytes) else request.SerializeToString(deterministic=True)
        self.channel.send("Call", body, id=call.id, path=self.path, timeout_ns=int(timeout * NS), metadata=metadata or [])
        return call

    def __call__(self, request: Message | bytes, timeout: float, metadata: Metadata = None) -> object:
        return self.future(request, timeout, metadata).result()


@dataclass
class Call:
    method: Method
    id: int

    def done(self) -> bool:
        return self.id in self.method.channel.answers

    def cancel(self) -> None:
        self.method.channel.send("Cancel", id=self.id)
        self.method.channel.answers.setdefault(self.id, StatusError(grpc.StatusCode.CANCELLED.value[0], "", b""))

    def result(self) -> object:
        while not self.done():
            self.method.channel.wait(60 * NS)
        answer = self.method.channel.answers[self.id]
        if isinstance(answer, StatusError):
            raise answer
        return self.method.decode(answer)
