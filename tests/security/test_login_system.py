"""A login system that is down while workflows run: whoever has a token goes on. After a start without it, calls wait for it, and workers do not end."""

import asyncio
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
import work
from secured import Site, Way
from support import eventually, free_port
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import Client
from tokens import Issuer

NOTICED_WITHIN_S = 40.0
"""Keys are fetched every ten seconds at most."""


@contextmanager
def published(folder: Path, port: int) -> Iterator[None]:
    """The login system's keys, on loopback."""

    class Quiet(SimpleHTTPRequestHandler):
        def __init__(self, *arguments: object) -> None:
            super().__init__(*arguments, directory=str(folder))

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", port), Quiet) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def code_of_call(way: Way) -> grpc.StatusCode:
    with way.channel() as channel:
        service = WorkflowServiceStub(channel)
        return service.DescribeNamespace.future(DescribeNamespaceRequest(namespace="default"), timeout=20, metadata=way.metadata).code()


async def greet(client: Client, queue: str) -> str:
    return await client.execute_workflow(work.Greeting.run, "Ada", id=f"wf-{uuid.uuid4()}", task_queue=queue)


async def test_a_login_system_that_is_down_stops_no_work(tmp_path: Path, issuer: Issuer, queue: str) -> None:
    keys, port = tmp_path / "published", free_port()
    keys.mkdir()
    issuer.publish(keys / "keys.json")
    flags = ["--jwt-key-source", f"http://127.0.0.1:{port}/keys.json", "--jwt-refresh", "1s", "--jwt-audience", "mainstay"]
    login = ExitStack()
    login.enter_context(published(keys, port))
    with login, Site(tmp_path, 1, *flags) as site:
        node = site.first
        node.command("auth", "enforce")
        way = replace(node.way, key=issuer.token("Ada", "default:write"))
        async with work.Python().worker(way, queue):
            client = await way.connect()
            assert await greet(client, queue) == "Hello, Ada!"
            await asyncio.to_thread(login.close)

            async def log_after_a_workflow() -> str:
                assert await greet(client, queue) == "Hello, Ada!"
                return node.log.read_text()

            await eventually(log_after_a_workflow, lambda text: "the cached keys stay in use" in text, within_s=120)
            # One that nobody has seen yet is good, too.
            assert code_of_call(replace(way, key=issuer.token("Bea", "default:read"))) == grpc.StatusCode.OK

            node.stop()
            node.spawn()
            await asyncio.to_thread(node.await_ready)
            assert await asyncio.to_thread(code_of_call, way) == grpc.StatusCode.UNAVAILABLE
            with published(keys, port):
                await eventually(lambda: code_of_call(way), lambda seen: seen == grpc.StatusCode.OK, within_s=NOTICED_WITHIN_S)
                assert await greet(client, queue) == "Hello, Ada!"
