"""With a codec server, the input of a form reaches Mainstay encoded or not at all."""

import asyncio
import http.server
import json
import re
import threading
import urllib.parse
import uuid
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from chromium import Chromium, Page
from support import Server, free_port
from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.api.workflowservice.v1 import DescribeScheduleRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.converter import DataConverter, PayloadCodec
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "encoded"
BELOW = "/namespaces/default"


def reverse(payload: Payload) -> Payload:
    return Payload(metadata={"encoding": b"binary/reversed"}, data=payload.SerializeToString()[::-1])


def restore(payload: Payload) -> Payload:
    assert payload.metadata["encoding"] == b"binary/reversed", payload
    return Payload.FromString(payload.data[::-1])


class Reversing(PayloadCodec):
    """The worker's codec. It fails on a payload that is not encoded."""

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [reverse(payload) for payload in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return [restore(payload) for payload in payloads]


class CodecHandler(http.server.BaseHTTPRequestHandler):
    """The same codec below /codec, and with a cookie below /private. Below /empty it answers without payloads, and elsewhere with 503."""

    def answer(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Access-Control-Allow-Origin", self.headers["origin"])
        self.send_header("Access-Control-Allow-Credentials", "true")
        self.send_header("Access-Control-Allow-Headers", "content-type,x-namespace")
        self.end_headers()
        self.wfile.write(body)

    def do_OPTIONS(self) -> None:
        self.answer(200)

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["content-length"])))["payloads"]
        path = re.sub(r"^/private/\w+", "/codec", self.path) if "pass=1" in self.headers.get("cookie", "") else self.path
        convert = {"/codec/encode": reverse, "/codec/decode": restore}.get(path)
        if convert is None or self.headers["x-namespace"] != "default":
            self.answer(200 if self.path.startswith("/empty") else 503, b"{}")
            return
        given = [Payload(metadata={key: b64decode(value) for key, value in each["metadata"].items()}, data=b64decode(each["data"]))
                 for each in asked]
        payloads = [{"metadata": {key: b64encode(value).decode() for key, value in each.metadata.items()},
                     "data": b64encode(each.data).decode()} for each in map(convert, given)]
        self.answer(200, json.dumps({"payloads": payloads}).encode())

    def log_message(self, *_: object) -> None:
        pass


@workflow.defn
class Notebook:
    def __init__(self) -> None:
        self.notes: list[str] = []

    @workflow.run
    async def run(self, first: str) -> None:
        self.notes.insert(0, first)
        await workflow.wait_condition(lambda: False)

    @workflow.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @workflow.update
    def count(self, number: int) -> str:
        return f"counted {number}"

    @workflow.query
    def joined(self, between: str) -> str:
        return between.join(self.notes)


@pytest.fixture(scope="module")
def codec() -> Iterator[str]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), CodecHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def name() -> str:
    return f"codec-{uuid.uuid4().hex[:8]}"


@pytest.fixture
async def idle(client: Client, name: str) -> AsyncIterator[WorkflowHandle]:
    run = await client.start_workflow("Nobody", id=name, task_queue="nobody-polls")
    yield run
    await run.terminate()


def use(page: Page, ui: str, endpoint: str) -> None:
    page.cookie(ui, "mainstay-codec", urllib.parse.quote(endpoint, safe=""))


def fill(page: Page, form: str, text: str, **fields: str) -> None:
    page.until(f"!document.querySelector('{form} [data-encode] textarea').disabled")
    page.type(f"{form} [data-encode] textarea", text)
    for field, value in fields.items():
        page.type(f"{form} [name={field}]", value)


async def signals(run: WorkflowHandle) -> list[list[Payload]]:
    events = (await run.fetch_history()).events
    return [list(event.workflow_execution_signaled_event_attributes.input.payloads) for event in events
            if event.HasField("workflow_execution_signaled_event_attributes")]


async def test_start_signal_update_and_query_are_encoded(ui: str, page: Page, client: Client, codec: str, name: str) -> None:
    def acts() -> None:
        use(page, ui, f"{codec}/codec")
        page.go(f"{ui}{BELOW}/new-workflow")
        fill(page, "main", "kärtchen 4111", workflow_type="Notebook", task_queue=QUEUE, workflow_id=name)
        page.leaves(lambda: page.click("main .primary"))
        page.click(".actions button", "Signal")
        fill(page, "#signal", '"card 4222"', name="note")
        page.leaves(lambda: page.click("#signal .primary"))
        page.click(".actions button", "Update")
        fill(page, "#update", str(2**70 + 1), name="count")
        page.leaves(lambda: page.click("#update .primary"))
        page.until(f"document.querySelector('.answer').innerText.includes('counted {2**70 + 1}')")
        page.leaves(lambda: page.click("nav.tabs a", "Queries"))
        fill(page, "form.query", "-and-", name="joined")
        page.leaves(lambda: page.click("form.query .primary"))
        page.until("document.querySelector('.answer').innerText.includes('kärtchen 4111-and-card 4222')")
        assert "-and-" not in page.js("location.href")
        page.until("document.querySelector('form.query textarea').value === '\"-and-\"'")

    encoding = Client(**{**client.config(), "data_converter": replace(DataConverter.default, payload_codec=Reversing())})
    async with Worker(encoding, task_queue=QUEUE, workflows=[Notebook], workflow_runner=UnsandboxedWorkflowRunner()):
        await asyncio.to_thread(acts)
    run = client.get_workflow_handle(name)
    stored = b"".join(event.SerializeToString() for event in (await run.fetch_history()).events)
    assert b"binary/reversed" in stored and b"json/plain" not in stored
    await run.terminate()


async def test_the_input_of_a_schedule_is_encoded_and_can_be_edited(ui: str, page: Page, client: Client, codec: str, name: str) -> None:
    async def stored() -> bytes:
        described = await client.workflow_service.describe_schedule(DescribeScheduleRequest(namespace="default", schedule_id=name))
        return restore(described.schedule.action.start_workflow.input.payloads[0]).data

    def creates() -> None:
        use(page, ui, f"{codec}/codec")
        page.go(f"{ui}{BELOW}/new-schedule")
        fill(page, "main", "[4111]", id=name, workflow_type="Nobody", task_queue="nobody-polls", workflow_id=name, times="61 2 * * *")
        page.leaves(lambda: page.click("main .primary"))
        page.until("document.querySelector('[data-encode] textarea').value === '[4111]'")
        page.type("[name=times]", "0 2 29 2 *")
        page.leaves(lambda: page.click("main .primary"))

    def edits() -> None:
        page.go(f"{ui}{BELOW}/schedules/{name}/edit")
        page.until("document.querySelector('[data-encode] textarea').value === '[4111]'")
        fill(page, "main", "[4222]")
        page.leaves(lambda: page.click("main .primary"))
        # An input that cannot be decoded stays as it is.
        use(page, ui, f"{codec}/down")
        page.go(f"{ui}{BELOW}/schedules/{name}/edit")
        page.until("document.querySelector('[data-encode]').innerText.includes('stays as it is')")
        page.leaves(lambda: page.click("main .primary"))
        assert "changed" in page.text(".done")
        page.go("about:blank")
        page.complaints.clear()  # The console tells of the statuses 400 and 503.

    await asyncio.to_thread(creates)
    assert await stored() == b"[4111]"
    await asyncio.to_thread(edits)
    assert await stored() == b"[4222]"
    await client.get_schedule_handle(name).delete()


async def test_nothing_is_sent_unencoded(ui: str, browser: Chromium, codec: str, idle: WorkflowHandle) -> None:
    address = f"{ui}{BELOW}/workflows/{idle.id}"

    def fails() -> None:
        page = browser.page()
        # A form that was opened before the codec server was chosen.
        page.go(address).click(".actions button", "Signal")
        page.type("#signal [name=name]", "note")
        page.type("#signal textarea", "card 4111")
        use(page, ui, f"{codec}/codec")
        page.leaves(lambda: page.click("#signal .primary"))
        assert "not encoded" in page.text(".problem")
        for path, reason in (("down", "answered 503"), ("empty", "no payloads")):
            use(page, ui, f"{codec}/{path}")
            page.go(address).click(".actions button", "Signal")
            fill(page, "#signal", "card 4111", name="note")
            page.click("#signal .primary")
            page.until(f"document.querySelector('#signal [role=alert]').innerText.includes('{reason}')")
            assert not page.js("document.querySelector('#signal .primary').disabled"), "it can be tried again"

    def without_scripts() -> None:
        page = browser.page(scripts=False)
        use(page, ui, f"{codec}/codec")
        page.go(address).click(".actions button", "Signal")
        assert "needs JavaScript" in page.text("#signal") and page.count("#signal textarea:disabled:not([name])") == 1
        page.type("#signal [name=name]", "note")
        page.leaves(lambda: page.click("#signal .primary"))

    await asyncio.to_thread(fails)
    assert await signals(idle) == []
    await asyncio.to_thread(without_scripts)
    assert await signals(idle) == [[]]


@pytest.mark.parametrize("flags", [[], ["--ui-codec-include-credentials"]])
async def test_only_the_configured_codec_server_gets_credentials(browser: Chromium, codec: str, tmp_path: Path, flags: list[str]) -> None:
    port = free_port()
    ui = f"http://127.0.0.1:{port}"

    def is_decoded(page: Page) -> bool:
        page.go(f"{ui}{BELOW}/workflows/secret")
        page.until("document.querySelector('[data-payload].decoded, [data-payload][title*=\"503\"]') !== null")
        return page.count("[data-payload].decoded") > 0

    def looks() -> None:
        page = browser.page()
        page.cookie(codec, "pass", "1")
        assert is_decoded(page) == bool(flags)
        use(page, ui, f"{codec}/private/chosen")
        assert not is_decoded(page)

    with Server("--ui-port", str(port), "--ui-codec-endpoint", f"{codec}/private/configured", *flags, log=tmp_path / "log", headless=False) as server:
        client = await Client.connect(server.address, data_converter=replace(DataConverter.default, payload_codec=Reversing()))
        await client.start_workflow("Nobody", "card 4111", id="secret", task_queue="nobody-polls")
        await asyncio.to_thread(looks)
