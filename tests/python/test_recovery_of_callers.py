"""Nobody is left waiting without a word when a namespace is deleted or imported."""

import asyncio
import threading
from collections.abc import AsyncIterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import billing
import grpc
import pytest
from billing import Bill, create_endpoint, purchase, until_started
from plain_client import HOUR, PlainClient, payloads
from support import Server, until
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest, DeleteNexusEndpointRequest, ListNexusEndpointsRequest
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import NexusOperationError
from test_backups import done, mainstay
from test_namespace_import import back_up, register
from test_resource_bounds import server_in

Waiting = tuple[Server, Client, WorkflowHandle]


@pytest.fixture
async def waiting(tmp_path: Path) -> AsyncIterator[Waiting]:
    """A server, the client of `shop`, and its workflow that waits for a handler in `money`."""
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        shop, money = await register(server, "shop"), await register(server, "money")
        await create_endpoint(shop, "billing", namespace="money")
        async with billing.caller(shop), billing.handler(money):
            handle = await purchase(shop, "billing", Bill("open", 1, waits=True))
            await until_started(handle)
        yield server, shop, handle


async def test_deletion_of_a_handlers_namespace_fails_its_callers(waiting: Waiting) -> None:
    _, shop, handle = waiting
    operator = shop.operator_service
    [endpoint] = (await operator.list_nexus_endpoints(ListNexusEndpointsRequest())).endpoints
    await operator.delete_nexus_endpoint(DeleteNexusEndpointRequest(id=endpoint.id, version=endpoint.version))
    await operator.delete_namespace(DeleteNamespaceRequest(namespace="money"))
    async with billing.caller(shop):
        with pytest.raises(WorkflowFailureError) as failed:
            await asyncio.wait_for(handle.result(), 60)
    assert isinstance(failed.value.cause, NexusOperationError)


@pytest.mark.parametrize("is_deleted_first", [False, True])
async def test_deletion_of_a_namespace_waits_for_callbacks_of_standalone_activities(tmp_path: Path, is_deleted_first: bool) -> None:
    calls, is_up = [], threading.Event()

    class Caller(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["content-length"]))
            calls.append(is_up.is_set())
            self.send_response(200 if calls[-1] else 503)
            self.send_header("content-length", "0")
            self.end_headers()

    settings = ["activity.enableCallbacks=true", 'callback.allowedAddresses=[{"Pattern":"127.0.0.1:*","AllowInsecure":true}]']
    flags = [f"--dynamic-config-value={setting}" for setting in settings]
    with ThreadingHTTPServer(("127.0.0.1", 0), Caller) as caller, server_in(tmp_path, "--namespace", "money", *flags) as server:
        threading.Thread(target=caller.serve_forever, daemon=True).start()
        client, operator = PlainClient(server, "money"), (await Client.connect(server.address)).operator_service
        client.call("StartActivityExecution", activity_id="a", activity_type={"name": "Any"}, task_queue={"name": "nobody"}, start_to_close_timeout=HOUR,
                    completion_callbacks=[{"nexus": {"url": f"http://127.0.0.1:{caller.server_port}/done"}}])
        if is_deleted_first:
            client.call("DeleteActivityExecution", activity_id="a")
        renamed = (await operator.delete_namespace(DeleteNamespaceRequest(namespace="money"))).deleted_namespace
        # The fifth call is due after 12 s or more. An empty namespace is gone by then.
        until(lambda: len(calls) >= 5, within_s=120)
        is_up.set()
        until(lambda: any(calls), within_s=120)
        caller.shutdown()

        def is_gone() -> bool:
            try:
                PlainClient(server, renamed).call("DescribeNamespace")
            except grpc.RpcError as error:
                return error.code() == grpc.StatusCode.NOT_FOUND
            return False

        until(is_gone)


async def test_import_brings_standalone_activities_and_names_nexus_callers(waiting: Waiting, tmp_path: Path) -> None:
    server, shop, handle = waiting
    client, given = PlainClient(server, "shop"), payloads(1_000_000)
    for name in ("open", "closed", "canceled"):
        client.schedule_activity(name, given, standalone=True)
    client.call("TerminateActivityExecution", activity_id="closed")
    client.poll_activity("canceled")
    client.call("RequestCancelActivityExecution", activity_id="canceled")
    then = back_up(server, tmp_path)
    done(mainstay("data", "check", then))
    await shop.operator_service.delete_namespace(DeleteNamespaceRequest(namespace="shop"))
    command = ("namespace", "import", then, "-n", "shop", "--address", server.address)
    said = done(mainstay(*command))
    assert f"workflow {handle.id} waits for Nexus operation charge of endpoint billing" in said
    assert "standalone activities: 1 go on, 0 are there already" in said and "activity canceled is not imported" in said
    assert client.poll_activity("open").input.payloads[0].data == given["payloads"][0]["data"]
    assert "standalone activities: 0 go on, 1 are there already" in done(mainstay(*command))
