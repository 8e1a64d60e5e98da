"""Imports and a worker's quotes of updates store calls that no start or command has validated. They are checked when they are made."""

from pathlib import Path

import pytest
from mock_server import MockServer
from support import until
from teams import SCHEDULED_EVENT_ID, Member, Teams, callbacks_to, unique
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflowservice.v1 import SignalWithStartWorkflowExecutionRequest
from wire_calls import Run, WireError, commands

from conformance.proto import message  # isort: skip  (`wire_calls` makes it importable)


def history_with_scheduled_operation(teams: Teams, member: Member, mock: MockServer) -> list[HistoryEvent]:
    """It ends before the handler was called. The mock has no request afterwards."""
    caller = member.begin_workflow()
    member.decide(caller, member.operation(endpoint=teams.external_endpoint(mock.origin)))
    member.event(caller, "NEXUS_OPERATION_STARTED")
    mock.requests.clear()
    return member.events(caller)[:SCHEDULED_EVENT_ID]


@pytest.mark.parametrize(("name", "value"), [("Host", "other.example"), ("Content-Length", "3"), ("Transfer-Encoding", "chunked")])
def test_a_workers_callback_cannot_set_headers_of_the_connection(teams: Teams, mock: MockServer, name: str, value: str) -> None:
    teams.external_endpoint(mock.origin)
    run, worker = teams.member("shop:write").begin_workflow(), teams.member("shop:worker")

    # No client has sent this update. The worker quotes it in its acceptance, as it does after a restart of the server.
    callbacks = callbacks_to(f"{mock.origin}/nexus/callback", {name: value, "X-Team": "shop"})
    request = message(
        "temporal.api.update.v1.Request", meta={"update_id": "u"}, input={"name": "any"}, request_id="r", completion_callbacks=callbacks
    )
    update = message("temporal.api.protocol.v1.Message", id="u/request", protocol_instance_id="u", event_id=2, body=request)
    worker.decide(run, messages=[commands.accept(update), commands.respond(update, "the result")])

    sent = mock.first_request()
    framing = [sent.headers.get_all(header) for header in ("Host", "Content-Length", "Transfer-Encoding")]
    assert framing == [[mock.address], ["12"], None]
    assert (sent.body, sent.headers["X-Team"]) == (b'"the result"', "shop")


@pytest.mark.parametrize("name", ["Host", "Temporal-Principal-Name", "temporal-principal-name"])
def test_an_imported_operation_cannot_set_reserved_headers(teams: Teams, mock: MockServer, name: str) -> None:
    shop = teams.member("shop:admin")
    history = history_with_scheduled_operation(teams, shop, mock)
    history[-1].nexus_operation_scheduled_event_attributes.nexus_header.update({name: "forged", "x-team": "shop"})
    shop.import_copy_of(history)

    sent = mock.first_request()
    assert "forged" not in sent.headers.values()
    assert (sent.headers.get_all("Host"), sent.headers["X-Team"]) == ([mock.address], "shop")


def import_call_of_system_endpoint(teams: Teams, mock: MockServer, target: Run) -> Run:
    """Imports a signal-with-start of the target."""
    shop = teams.member("shop:admin")
    history = history_with_scheduled_operation(teams, shop, mock)
    request = SignalWithStartWorkflowExecutionRequest(
        namespace="shop", workflow_id=target.workflow_id, workflow_type={"name": "Any"}, task_queue={"name": "nobody"}, signal_name="note"
    )

    scheduled = history[-1].nexus_operation_scheduled_event_attributes
    scheduled.endpoint, scheduled.endpoint_id = "__temporal_system", ""
    scheduled.service, scheduled.operation = "temporal.api.workflowservice.v1.WorkflowService", "SignalWithStartWorkflowExecution"
    scheduled.input.metadata.update({"encoding": b"binary/protobuf", "messageType": request.DESCRIPTOR.full_name.encode()})
    scheduled.input.data = request.SerializeToString()
    return shop.import_copy_of(history)


def test_an_imported_call_of_the_system_endpoint_obeys_its_setting(teams: Teams, mock: MockServer, tmp_path: Path) -> None:
    target, reader = Run(unique("signalled")), teams.member("shop:read")
    caller = import_call_of_system_endpoint(teams, mock, target)

    # The attempt fails and is retried, since nodes may differ while the setting is changed.
    pending = until(
        lambda: reader.describe(caller).pending_nexus_operations, lambda seen: not seen or seen[0].HasField("last_attempt_failure")
    )
    with pytest.raises(WireError, match="NOT_FOUND"):
        reader.describe(target)
    assert "history.enableSignalWithStartFromWorkflow" in pending[0].last_attempt_failure.message

    with Teams(tmp_path, {"history.enableSignalWithStartFromWorkflow": True}).running() as enabled:
        reader = enabled.member("shop:read")
        reader.event(import_call_of_system_endpoint(enabled, mock, target), "NEXUS_OPERATION_COMPLETED")
        assert "WORKFLOW_EXECUTION_SIGNALED" in reader.event_types(target)
