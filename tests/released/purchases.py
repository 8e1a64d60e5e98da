"""Two asynchronous Nexus operations that one release starts and another ends: one is completed, and one is cancelled.

The endpoint `billing` must lead to the namespace of the client `money`.
"""

import asyncio

import billing
import pytest
from support.waiting import WITHIN_S
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError


async def begin(shop: Client, money: Client, name: str) -> None:
    """Afterwards both of the handler's workflows wait for their approval."""
    async with billing.caller(shop), billing.handler(money):
        for fate in ("approved", "cancelled"):
            await billing.until_started(await billing.purchase(shop, "billing", billing.Bill(f"{name}-{fate}", 1, waits=True)))


async def end(shop: Client, money: Client, name: str) -> None:
    approved, cancelled = (shop.get_workflow_handle(f"purchase-{name}-{fate}") for fate in ("approved", "cancelled"))

    async with billing.caller(shop), billing.handler(money):
        await money.get_workflow_handle(f"charge-{name}-approved").signal(billing.Charge.approve)
        await cancelled.cancel()

        assert await asyncio.wait_for(approved.result(), WITHIN_S) == "charged 3"
        # The caller waits until the handler's callback has reported the cancellation.
        with pytest.raises(WorkflowFailureError):
            await asyncio.wait_for(cancelled.result(), WITHIN_S)

    for handle in (cancelled, money.get_workflow_handle(f"charge-{name}-cancelled")):
        assert (await handle.describe()).status == WorkflowExecutionStatus.CANCELED
    assert await billing.outcomes(cancelled) == [1, 1]
