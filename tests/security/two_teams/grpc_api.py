"""Calls by the server's own descriptors, which it tells by gRPC reflection. Responses stay raw bytes."""

import time
from dataclasses import dataclass

import grpc
from google.protobuf import json_format
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from secured import Node
from test_reflection import ask, fields, learn

from .cluster import OPERATOR, Caller, Cluster

REFLECTION = "grpc.reflection.v1"
CALL_TIMEOUT_S = 30.0
OK = "OK"
DENIED = "PERMISSION_DENIED"

TRANSIENT = {"UNAVAILABLE", "RESOURCE_EXHAUSTED"}
"""A busy node says these before it has decided anything, so the call is repeated."""
ATTEMPTS = 10
RETRY_PAUSE_S = 0.3

ENDLESS_STREAMS = {"Watch"}
"""Only the first message of these is read."""


@dataclass(frozen=True)
class Response:
    code: str
    """The name of a gRPC status. Pages have their HTTP status here, unless it means OK or PERMISSION_DENIED."""
    body: bytes
    """The encoded message, the page, or the text of the error."""
    metadata: bytes
    """Headers and trailers, which hold the details of an error."""

    def __str__(self) -> str:
        return self.code if self.code == OK else f"{self.code}: {self.body[:200].decode(errors='replace')}"


def all_methods(channel: grpc.Channel) -> list[MethodDescriptor]:
    """The methods of every service that the server lists."""
    list_services, services_response = 7, 6
    listed = fields(ask(channel, REFLECTION, list_services, "*")[services_response][0])[1]
    names = [fields(service)[1][0].decode() for service in listed]
    return [method for name in names for method in learn(channel, REFLECTION, name).FindServiceByName(name).methods]


def request_of(method: MethodDescriptor, values: dict) -> Message:
    """A request from its JSON form."""
    return json_format.ParseDict(values, GetMessageClass(method.input_type)())


def decoded(method: MethodDescriptor, response: Response) -> Message:
    return GetMessageClass(method.output_type).FromString(response.body)


class GrpcApi:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.methods = all_methods(cluster.channel(OPERATOR))

    def method(self, name: str) -> MethodDescriptor:
        return next(method for method in self.methods if method.name == name)

    def call(self, caller: Caller, name: str, **values: object) -> Message:
        """A call that must succeed."""
        method = self.method(name)
        response = self.send(caller, method, request_of(method, values))
        assert response.code == OK, f"{name}: {response}"
        return decoded(method, response)

    def send(
        self, caller: Caller, method: MethodDescriptor, request: Message, node: Node | None = None, timeout_s: float = CALL_TIMEOUT_S
    ) -> Response:
        channel = self._cluster.channel(caller, node)
        for _ in range(ATTEMPTS):
            response = _send_once(channel, method, request, timeout_s)
            if response.code not in TRANSIENT:
                break
            time.sleep(RETRY_PAUSE_S)
        return response


def _send_once(channel: grpc.Channel, method: MethodDescriptor, request: Message, timeout_s: float) -> Response:
    path = f"/{method.containing_service.full_name}/{method.name}"
    encoded = request.SerializeToString()
    try:
        if method.server_streaming:
            call = channel.unary_stream(path)(encoded, timeout=timeout_s)
            if method.name in ENDLESS_STREAMS:
                body = next(call)
                call.cancel()
            else:
                body = b"".join(call)
        else:
            body, call = channel.unary_unary(path).with_call(encoded, timeout=timeout_s)
    except grpc.RpcError as error:
        return Response(error.code().name, (error.details() or "").encode(), _metadata(error))
    return Response(OK, body, _metadata(call))


def _metadata(call: grpc.Call) -> bytes:
    pairs = [*(call.initial_metadata() or ()), *(call.trailing_metadata() or ())]
    return b"\n".join(value if isinstance(value, bytes) else value.encode() for name, value in pairs if name != "date")
