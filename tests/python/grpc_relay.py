"""A gRPC proxy with which a test acts between two calls of a command."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import grpc
from plain_client import OPTIONS
from support import Server


class Relay(grpc.GenericRpcHandler):
    """Stands before a server, and shows each response to a hook before the caller gets what that returns."""

    def __init__(self, server: Server) -> None:
        self.hook: Callable[[str, bytes], bytes] = lambda _, response: response
        self._channel = grpc.insecure_channel(server.address, OPTIONS)
        self._server = grpc.server(ThreadPoolExecutor(40), [self])
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def forward(request: bytes, context: grpc.ServicerContext) -> bytes:
            try:
                response = self._channel.unary_unary(details.method)(request, timeout=20)
            except grpc.RpcError as error:
                context.set_trailing_metadata(error.trailing_metadata())
                context.abort(error.code(), error.details())
            return self.hook(details.method.rsplit("/", 1)[1], response)

        return grpc.unary_unary_rpc_method_handler(forward)

    def __enter__(self) -> "Relay":
        self._server.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.stop(0).wait()
        self._channel.close()
