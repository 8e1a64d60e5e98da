"""What a recorded server has from feature level 5 on: close rules, a kept run, a callback to a worker, a list in a Keyword, rules for
filters, an ended grant, values that share a blob file, and messages that are on their way.

It is in a namespace of its own, which keeps runs for a day: what is still there has a rule or was kept. Its workers use no SDK.
"""

import json
import re
from collections.abc import Iterator

import grpc
import keys
from answers import Answers, lasting, plain
from attribute_calls import command, encoded
from close_rules import RuledClient
from support import Server, until
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.notificationservice.v1 import OnCompleteRequest
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, DeleteNamespaceRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.api.workflowservice.v1 import PollNexusTaskQueueResponse

NAMESPACE, DELETED_NAMESPACE, KEY = "fifth", "fifth-deleted", "outliving"
NOTICE_QUEUE, CALLBACK_QUEUE = "notices", "callbacks"
GIVE_UP_AFTER_S = 10
CENTURY_S = 36_500 * 86_400
RULES = {
    "mainstay.onClose.taskQueue": NOTICE_QUEUE,
    "mainstay.onClose.statuses": "Failed",
    "mainstay.onClose.giveUpAfter": f"{GIVE_UP_AFTER_S}s",
    "mainstay.retention.Failed": "36500d",
    "mainstay.retention.Terminated": "36500d",
    "mainstay.retention.type.Brief": "10s",
    "mainstay.filterRules": "postgres",
}
AGE_MIN_S = GIVE_UP_AFTER_S + 65
"""A notice gets ten more minutes if its time to be given up is over by a minute. From this age on, that happens at each opening."""

LARGE_SIZES = {"large-1": 40_000, "large-2": 100_000}
"""By workflow id. Values of 32 KiB or more share blob files."""
RECEIVERS = [f"receiver-{number}" for number in range(20)]
SIGNALS = [f"signal-{number}" for number in range(20)]
"""Each receiver gets them all. Their delivery takes longer than a kill."""

CLOSED_WORKFLOWS = ["given-up", "kept", "listed", "named", *LARGE_SIZES]
OPEN_WORKFLOWS = ["calling-back", "sender"]
FILTERS = {
    "MainstayNotice = 'GivenUp'": ["given-up"],
    "MainstayKeptUntil IS NOT NULL": ["kept"],
    "Color = 'express'": ["listed"],
    "Name = 'orders'": ["named"],
}
"""What each finds. By the default rules, the last one would also find `listed`."""

CALL_TIMEOUT_S = 60.0


def start_with(client: RuledClient, workflow_id: str, **fields: object) -> None:
    """Its task queue has its id as its name."""
    client.call("StartWorkflowExecution", workflow_id=workflow_id, workflow_type={"name": "Any"}, task_queue={"name": workflow_id}, **fields)


def fail(client: RuledClient, workflow_id: str, kind: str) -> None:
    client.start(workflow_id, queue=workflow_id, kind=kind)
    client.respond(workflow_id, "fail_workflow_execution", failure={"message": "no stock"})


def leave_closed(node: Server) -> None:
    client = RuledClient(node, NAMESPACE).register(RULES)
    fail(client, "given-up", "Any")

    client.start("kept", kind="Brief")
    client.keep("kept")
    client.terminate("kept")

    for workflow_id, size in LARGE_SIZES.items():
        start_with(client, workflow_id, input={"payloads": [{"data": b"x" * size}]})
        client.terminate(workflow_id)

    with grpc.insecure_channel(node.address) as channel:
        operator = OperatorServiceStub(channel)
        leave_attributes(client, operator)
        leave_ended_grant(node, operator)

    for query, expected in FILTERS.items():
        until(lambda query=query: client.find(query), lambda found, expected=expected: found == expected, what=query)


def leave_attributes(client: RuledClient, operator: OperatorServiceStub) -> None:
    types = {"Color": IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD, "Name": IndexedValueType.INDEXED_VALUE_TYPE_TEXT}
    operator.AddSearchAttributes(AddSearchAttributesRequest(namespace=NAMESPACE, search_attributes=types), timeout=CALL_TIMEOUT_S)

    for workflow_id, values in [("listed", {"Color": ["gift", "express"], "Name": "my-orders"}), ("named", {"Name": "orders"})]:
        start_with(client, workflow_id, search_attributes=encoded(values))
        client.terminate(workflow_id)


def leave_ended_grant(node: Server, operator: OperatorServiceStub) -> None:
    """The key has a second grant, so it is not revoked. It is read with the other keys."""
    RuledClient(node, DELETED_NAMESPACE).register({})
    assert keys.ask(node.address, "key", "create", KEY, "--grant", f"{DELETED_NAMESPACE}:write,{NAMESPACE}:read", "--no-expiry")

    operator.DeleteNamespace(DeleteNamespaceRequest(namespace=DELETED_NAMESPACE), timeout=CALL_TIMEOUT_S)
    until(lambda: keys.listed(node.address)[KEY], lambda key: "ended_grants" in key)


def leave_open(node: Server) -> None:
    client = RuledClient(node, NAMESPACE)
    handler = {"task_queue_name": CALLBACK_QUEUE, "service": "Orders", "operation": "ended"}
    start_with(client, "calling-back", completion_callbacks=[{"nexus_handler": handler}])

    for workflow_id in ["sender", *RECEIVERS]:
        start_with(client, workflow_id)


def leave_under_way(node: Server) -> None:
    """Leaves a notice and signals undelivered, if the servers are killed at once. Only its notice keeps the run `noticed`."""
    client = RuledClient(node, NAMESPACE)
    fail(client, "noticed", "Brief")

    commands = [
        command("signal_external_workflow_execution", execution={"workflow_id": receiver}, signal_name=name)
        for name in SIGNALS
        for receiver in RECEIVERS
    ]
    token = client.call("PollWorkflowTaskQueue", task_queue={"name": "sender"}).task_token
    client.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands)


def events_of(client: RuledClient, workflow_id: str) -> Iterator[HistoryEvent]:
    token = b""
    while True:
        page = client.call("GetWorkflowExecutionHistory", execution={"workflow_id": workflow_id}, next_page_token=token)
        yield from page.history.events
        token = page.next_page_token
        if not token:
            return


def read(node: Server) -> Answers:
    client = RuledClient(node, NAMESPACE)
    answers: Answers = {"histories": {}, "runs": {}}

    for workflow_id in CLOSED_WORKFLOWS + OPEN_WORKFLOWS:
        answers["histories"][workflow_id] = [plain(event) for event in events_of(client, workflow_id)]
        answers["runs"][workflow_id] = lasting(plain(client.call("DescribeWorkflowExecution", execution={"workflow_id": workflow_id})))

    # These are the times at which a run is deleted, and until which it is kept.
    answers["retention"] = {name: re.findall(r"\d{4}-\d\d-\d\dT[\d:]+Z", client.keep(name, "--show")) for name in CLOSED_WORKFLOWS}
    answers["lists"] = {query: client.find(query) for query in FILTERS}
    answers["settings"] = {"namespace": plain(client.call("DescribeNamespace"))}
    return answers


def accept(client: RuledClient, queue: str) -> OnCompleteRequest:
    """Handles the next notice or callback of a task queue, and returns its input."""

    def handle() -> PollNexusTaskQueueResponse:
        task = client.call("PollNexusTaskQueue", task_queue={"name": queue})
        if task.task_token:
            client.call("RespondNexusTaskCompleted", task_token=task.task_token, response={"start_operation": {"sync_success": {}}})
        return task

    # An attempt that has begun before the poll can time out before the response.
    task = until(handle, lambda task: task.task_token, within_s=2 * CALL_TIMEOUT_S, ignoring=grpc.RpcError)
    return OnCompleteRequest.FromString(task.request.start_operation.payload.data)


def check_signals(client: RuledClient, killed_ns: int) -> None:
    """Each signal arrives once, and its sender hears of it."""

    def answer_times_ns() -> list[int]:
        events = events_of(client, "sender")
        return [event.event_time.ToNanoseconds() for event in events if event.HasField("external_workflow_execution_signaled_event_attributes")]

    times_ns = until(answer_times_ns, lambda times_ns: len(times_ns) == len(RECEIVERS) * len(SIGNALS))
    assert max(times_ns) > killed_ns, "no message was on its way when the recorded server was killed"

    for receiver in RECEIVERS:
        names = [event.workflow_execution_signaled_event_attributes.signal_name for event in events_of(client, receiver)]
        assert sorted(filter(None, names)) == sorted(SIGNALS), receiver


def finish(node: Server, killed_ns: int) -> None:
    """Receives all that was undelivered, and checks that the rules hold for a run that closes now."""
    client = RuledClient(node, NAMESPACE)

    pending = "MainstayNotice = 'Pending'"
    assert client.find(pending) == ["noticed"]
    notice = accept(client, NOTICE_QUEUE)
    assert (json.loads(notice.source_context.data)["workflowId"], notice.failure.message) == ("noticed", "no stock")
    until(lambda: client.find(pending), lambda found: not found)

    check_signals(client, killed_ns)

    client.terminate("calling-back")
    assert accept(client, CALLBACK_QUEUE).failure.HasField("terminated_failure_info")
    client.terminate("sender")
    assert client.retention_s("sender") == CENTURY_S
