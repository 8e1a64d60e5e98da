"""Endpoints, and a run with Nexus operations."""

import asyncio
from datetime import timedelta

import nexusrpc
from chromium import Page
from nexusrpc.handler import service_handler, sync_operation
from support import eventually
from temporalio import workflow
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client
from temporalio.worker import Worker
from test_accessibility import nameless

HOSTILE = "<b>the bank is closed</b>"


@nexusrpc.service
class Bank:
    quote: nexusrpc.Operation[None, int]
    pay: nexusrpc.Operation[None, None]


@service_handler(service=Bank)
class ClosedBank:
    @sync_operation
    async def quote(self, _context: nexusrpc.handler.StartOperationContext, _input: None) -> int:
        return 7

    @sync_operation
    async def pay(self, _context: nexusrpc.handler.StartOperationContext, _input: None) -> None:
        raise nexusrpc.HandlerError(HOSTILE, type=nexusrpc.HandlerErrorType.UNAVAILABLE)


@workflow.defn(sandboxed=False)
class Payment:
    @workflow.run
    async def run(self) -> None:
        bank = workflow.create_nexus_client(service=Bank, endpoint="bank")
        await bank.execute_operation(Bank.quote, None)
        await bank.execute_operation(Bank.pay, None, schedule_to_close_timeout=timedelta(minutes=5))


async def test_operations_and_endpoints_are_shown(ui: str, page: Page, client: Client) -> None:
    target = EndpointTarget(worker=EndpointTarget.Worker(namespace="default", task_queue="bank"))
    await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=EndpointSpec(name="bank", target=target)))
    async with Worker(client, task_queue="bank", workflows=[Payment], nexus_service_handlers=[ClosedBank()]), asyncio.timeout(60):
        payment = await client.start_workflow(Payment.run, id="nexus-payment", task_queue="bank")
        # By then the backoff is seconds long.
        await eventually(payment.describe, lambda seen: any(it.attempt >= 3 for it in seen.raw_description.pending_nexus_operations))

        def looks() -> None:
            page.go(f"{ui}/namespaces/default/workflows/nexus-payment")
            rows = page.js("[...document.querySelectorAll('.timeline th')].map(cell => cell.innerText)")
            assert any("Bank/quote" in row for row in rows) and any("Bank/pay" in row for row in rows), rows
            assert "Bank/pay" in page.text("table.pending") and HOSTILE in page.text("table.pending")
            assert "Bank/pay at the endpoint bank has failed" in page.text("#trouble") and HOSTILE in page.text("#trouble")
            page.until("!!document.querySelector('table.pending [data-label=\"Next attempt\"] time')")
            assert not nameless(page)
            page.leaves(lambda: page.click("nav a", "Nexus"))
            assert "task queue bank in default" in page.text("table.list") and not nameless(page)

        await asyncio.to_thread(looks)
        await payment.terminate()


async def test_a_standalone_operation_is_found_explained_and_terminated(ui: str, page: Page, client: Client) -> None:
    target = EndpointTarget(worker=EndpointTarget.Worker(namespace="default", task_queue="branch"))
    await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=EndpointSpec(name="branch", target=target)))
    bank = client.create_nexus_client(Bank, "branch")
    async with Worker(client, task_queue="branch", nexus_service_handlers=[ClosedBank()]), asyncio.timeout(60):
        await bank.execute_operation(Bank.quote, None, id="quote")
        payment = await bank.start_operation(Bank.pay, None, id="pay/<1>", schedule_to_close_timeout=timedelta(minutes=5))
        await eventually(payment.describe, lambda seen: seen.attempt >= 2)

    def looks() -> None:
        page.go(f"{ui}/nexus").leaves(lambda: page.click("main a", "Standalone operations"))
        listed = page.js("location.href")
        assert not nameless(page)
        assert page.leaves(lambda: page.click("table.list a", "quote")).js("[...document.querySelectorAll('.payload')].at(-1).innerText") == "7"

        page.go(listed).leaves(lambda: page.click("table.list a", "pay/<1>"))
        assert "Bank/pay at the endpoint branch has failed" in page.text(".finding h2") and not nameless(page)
        page.type("input[name=reason]", "enough")
        page.leaves(lambda: page.click("button[value=terminate]"))
        assert page.text(".title .st") == "Terminated" and not page.count(".finding")

    await asyncio.to_thread(looks)
    assert (await payment.describe()).status.name == "TERMINATED"
