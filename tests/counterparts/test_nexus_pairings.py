"""Nexus over HTTP in all pairings of the two servers, with a payload codec and encoded failures."""

import asyncio
import itertools
import shutil
import subprocess
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import timedelta
from pathlib import Path

import nexusrpc
import pytest
from billing import create_endpoint
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from servers import KINDS, Counterpart
from support import building
from temporalio import nexus, workflow
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.converter import DataConverter, DefaultFailureConverterWithEncodedAttributes, PayloadCodec
from temporalio.exceptions import ApplicationError, NexusOperationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

EXPECTED = ["checked good", "card is invalid", "card is stolen", "charged good", "card is empty"]


class Reversing(PayloadCodec):
    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [Payload(metadata={"encoding": b"binary/reversed"}, data=it.SerializeToString()[::-1]) for it in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [Payload.FromString(it.data[::-1]) for it in payloads]


@workflow.defn
class Charge:
    @workflow.run
    async def run(self, card: str) -> str:
        if card != "good":
            raise ApplicationError(f"card is {card}")
        return "charged good"


@service_handler
class Cards:
    def __init__(self) -> None:
        self.calls = Counter()

    @sync_operation
    async def check(self, _: StartOperationContext, card: str) -> str:
        self.calls[card] += 1
        if card == "invalid":
            raise nexusrpc.HandlerError("card is invalid", type=nexusrpc.HandlerErrorType.BAD_REQUEST)
        if card == "stolen":
            raise ApplicationError("card is stolen", non_retryable=True)
        return "checked good"

    @nexus.workflow_run_operation
    async def charge(self, context: nexus.WorkflowRunOperationContext, card: str) -> nexus.WorkflowHandle[str]:
        return await context.start_workflow(Charge.run, card, id=context.request_id)


@workflow.defn
class Shop:
    @workflow.run
    async def run(self, endpoint: str) -> list[str]:
        cards, outcomes = workflow.create_nexus_client(service="Cards", endpoint=endpoint), []
        for call in ["check good", "check invalid", "check stolen", "charge good", "charge empty"]:
            try:
                outcomes.append(await cards.execute_operation(*call.split(), schedule_to_close_timeout=timedelta(seconds=20)))
            except NexusOperationError as error:
                outcomes.append((error.__cause__.__cause__ or error.__cause__).message)
        return outcomes


@pytest.fixture(params=list(itertools.product(KINDS, KINDS)), ids=" calls ".join)
async def pairing(request: pytest.FixtureRequest, server_of: Callable[[str], Counterpart]) -> tuple[str, str, str]:
    """The addresses of the caller and the handler, and the name of the caller's endpoint and of the handler's queue."""
    (caller, handler), name = map(server_of, request.param), f"cards-{uuid.uuid4()}"
    path = await create_endpoint(await Client.connect(handler.address), f"{name}-here", queue=name)
    await create_endpoint(await Client.connect(caller.address), name, url=f"http://{handler.http_address}{path}")
    return caller.address, handler.address, name


async def test_python(pairing: tuple[str, str, str]) -> None:
    converter = DataConverter(payload_codec=Reversing(), failure_converter_class=DefaultFailureConverterWithEncodedAttributes)
    caller, handler = [await Client.connect(address, data_converter=converter) for address in pairing[:2]]
    name, cards, runner = pairing[2], Cards(), UnsandboxedWorkflowRunner()
    async with (
        Worker(handler, task_queue=name, workflows=[Charge], nexus_service_handlers=[cards], workflow_runner=runner),
        Worker(caller, task_queue=f"{name}-shop", workflows=[Shop], workflow_runner=runner),
    ):
        assert await asyncio.wait_for(caller.execute_workflow(Shop.run, name, id=name, task_queue=f"{name}-shop"), 120) == EXPECTED
    assert cards.calls == {"good": 1, "invalid": 1, "stolen": 1}


@pytest.mark.skipif(not shutil.which("go"), reason="there is no Go here")
def test_go(pairing: tuple[str, str, str], tmp_path: Path) -> None:
    building.build("go", "build", "-o", tmp_path / "cards", "./cards", inside=Path(__file__).parents[1] / "go")
    done = subprocess.run([tmp_path / "cards", *pairing], capture_output=True, text=True, timeout=900, check=False)
    lines = done.stdout.splitlines()
    assert len(lines) == len(EXPECTED) and all(text in line for text, line in zip(EXPECTED, lines, strict=True)), done.stdout + done.stderr
