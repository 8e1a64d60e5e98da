"""One node that enforces authentication, with a namespace for each team, and clients that act with one team's keys.

`shop` calls the endpoint `billing`, which the Python SDK's unchanged handler serves. `support` has no part in that.
"""

import asyncio
import json
import threading
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from pathlib import Path

import billing
import grpc
from google.protobuf.message import Message
from secured import Site, Way
from support import until
from support.waiting import WITHIN_S
from temporalio.api.enums.v1 import CallbackState, EventType
from temporalio.api.history.v1 import History, HistoryEvent
from wire_calls import Run, Wire, commands

NAMESPACES = ("shop", "billing", "support")
SYSTEM_CALLBACK = "temporal://system"
CALLBACK_TOKEN = "temporal-callback-token"
SCHEDULED_EVENT_ID = 5
"""Of an operation that the first workflow task schedules."""


def unique(name: str) -> str:
    return f"{name}-{uuid.uuid4().hex[:8]}"


def type_of(event: HistoryEvent) -> str:
    return EventType.Name(event.event_type).removeprefix("EVENT_TYPE_")


def state_of(callback: Message) -> str:
    return CallbackState.Name(callback.state).removeprefix("CALLBACK_STATE_")


def callbacks_to(url: str, headers: dict[str, str] | None = None) -> list[dict]:
    return [{"nexus": {"url": url, "header": headers or {}}}]


def encoded_field(number: int, value: bytes) -> bytes:
    """A length-delimited field of protobuf. The SDK has no classes for Mainstay's admin service."""
    length, size = bytearray(), len(value)
    while size > 0x7F:
        length.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([number << 3 | 2, *length, size]) + value


def renamed(events: Sequence[HistoryEvent], workflow_id: str) -> History:
    """A copy of a history for another workflow ID, which is also its task queue."""
    history = History(events=events)
    started = history.events[0].workflow_execution_started_event_attributes
    started.workflow_id = started.task_queue.name = workflow_id
    for event in history.events:
        if type_of(event) == "WORKFLOW_TASK_SCHEDULED":
            event.workflow_task_scheduled_event_attributes.task_queue.name = workflow_id
    return history


class Member(Wire):
    """A client and worker in one namespace. Each of its workflows has a task queue of its own, named as its ID."""

    def __init__(self, channel: grpc.Channel, namespace: str) -> None:
        super().__init__(channel, namespace, timeout_s=float("inf"))

    def _within(self, timeout: float) -> float:
        """No test here is about time, so a busy machine must not fail a call."""
        return max(timeout, WITHIN_S)

    def begin_workflow(self, **fields: object) -> Run:
        workflow_id = unique("workflow")
        self.call("StartWorkflowExecution", workflow_id=workflow_id, workflow_type="Any", task_queue=workflow_id, **fields)
        return Run(workflow_id)

    def decide(self, run: Run, *decided: Message, **fields: object) -> None:
        self.turn(*decided, task_queue=run.workflow_id, **fields)

    def begin_charge(self) -> tuple[Run, Run]:
        """A workflow whose operation `charge` has started, and the handler's workflow, which waits for its approval."""
        caller, bill = self.begin_workflow(), billing.Bill(unique("bill"), 7, waits=True)
        self.decide(caller, self.operation(asdict(bill), "charge", "billing", service="Billing"))
        self.event(caller, "NEXUS_OPERATION_STARTED")
        return caller, Run(f"charge-{bill.name}")

    def event(self, run: Run, *types: str) -> HistoryEvent:
        """Waits for the first event that has one of these types."""
        until(lambda: self.event_types(run), lambda seen: set(seen) & set(types), what=f"an event of {types}")
        return next(event for event in self.events(run) if type_of(event) in types)

    def event_types(self, run: Run) -> list[str]:
        return [type_of(event) for event in self.events(run)]

    def operation_result(self, run: Run) -> object:
        completed = self.event(run, "NEXUS_OPERATION_COMPLETED").nexus_operation_completed_event_attributes
        return json.loads(completed.result.data)

    def cancel_the_operation(self, run: Run) -> HistoryEvent:
        """Returns the event that says whether the handler has taken the cancellation."""
        self.decide(run, self.cancel_operation(SCHEDULED_EVENT_ID))
        return self.event(run, "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED", "NEXUS_OPERATION_CANCEL_REQUEST_FAILED")

    def finish_with(self, run: Run, result: object) -> Message:
        """Completes a workflow that has one callback. Returns that callback's description after an attempt."""
        self.decide(run, commands.complete(result))
        return self.attempted_callback(run)

    def attempted_callback(self, run: Run) -> Message:
        [callback] = until(lambda: self.describe(run).callbacks, lambda seen: seen and seen[0].HasField("last_attempt_complete_time"))
        return callback

    def import_copy_of(self, events: Sequence[HistoryEvent]) -> Run:
        """Calls ImportWorkflow, with a new workflow ID."""
        workflow_id = unique("imported")
        fields = [self.namespace.encode(), workflow_id.encode(), renamed(events, workflow_id).SerializeToString()]
        request = b"".join(encoded_field(number, value) for number, value in enumerate(fields, start=1))
        self.channel.unary_unary("/mainstay.admin.v1.AdminService/ImportWorkflow")(request, timeout=WITHIN_S)
        return Run(workflow_id)


class Teams:
    """The node, and the keys of its teams."""

    def __init__(self, scratch: Path, settings: dict[str, object]) -> None:
        self.audit_log = scratch / "audit.jsonl"
        self.site = Site(scratch, 1, "--audit-log", self.audit_log)
        self.node = self.site.first
        self.origin = f"https://127.0.0.1:{self.node.http}"
        self.endpoint_ids: dict[str, str] = {}
        self._ways: dict[tuple[str, ...], Way] = {}
        self._channels = ExitStack()

        # Callbacks may lead back to this node.
        allowlist = [{"Pattern": f"127.0.0.1:{self.node.http}"}, *settings.get("callback.allowedAddresses", [])]
        self.node._command += ["--nexus-ca", str(self.node.way.ca)]
        for key, value in (settings | {"callback.allowedAddresses": allowlist}).items():
            self.node._command += ["--dynamic-config-value", f"{key}={json.dumps(value)}"]

    @contextmanager
    def running(self) -> Iterator[Teams]:
        with self.site, self._channels:
            self.node.command("auth", "enforce")
            for namespace in NAMESPACES:
                self.register(namespace)
            for name in ("billing", "support"):
                self.create_endpoint(name, {"worker": {"namespace": name, "task_queue": billing.QUEUE}})
            with handler_in_a_thread(self.way("billing:write", "billing:worker")):
                yield self

    def way(self, *grants: str) -> Way:
        if grants not in self._ways:
            self._ways[grants] = self.site.way(*grants)
        return self._ways[grants]

    def member(self, *grants: str, namespace: str = "") -> Member:
        """Acts in the namespace of the first grant, unless another is given."""
        way = self.way(*grants)
        credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials(way.ca.read_bytes()), grpc.access_token_call_credentials(way.key)
        )
        channel = self._channels.enter_context(grpc.secure_channel(way.address, credentials))
        return Member(channel, namespace or grants[0].split(":")[0])

    def register(self, namespace: str) -> None:
        self.member("cluster:admin").call("RegisterNamespace", namespace=namespace, workflow_execution_retention_period=86_400)

    def create_endpoint(self, name: str, target: dict) -> None:
        created = self.member("cluster:admin").call("CreateNexusEndpoint", spec={"name": name, "target": target})
        self.endpoint_ids[name] = created.endpoint.id

    def external_endpoint(self, url: str, only: str = "") -> str:
        """Returns its name. `only` lists its callers."""
        name = unique("external")
        self.create_endpoint(name, {"external": {"url": url}})
        if only:
            self.restrict(name, only)
        return name

    def restrict(self, endpoint: str, only: str) -> None:
        self.node.command("nexus", "callers", endpoint, "--only", only)

    def denial(self, method: str, **expected: str) -> dict[str, str]:
        """Waits for the audit log's line of a denied call with these values."""
        wanted = {"method": method, "outcome": "refused", **expected}

        def matching() -> list[dict[str, str]]:
            # The last line may be incomplete.
            lines = map(json.loads, self.audit_log.read_text().split("\n")[:-1])
            return [line for line in lines if wanted.items() <= line.items()]

        return until(matching, what=f"an audit line with {wanted}")[0]


@contextmanager
def handler_in_a_thread(way: Way) -> Iterator[None]:
    """Runs the worker of `billing` on an event loop of its own, so that tests may block."""
    stop = threading.Event()

    async def serve() -> None:
        async with billing.handler(await way.connect("billing")):
            await asyncio.to_thread(stop.wait)

    thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(WITHIN_S)
