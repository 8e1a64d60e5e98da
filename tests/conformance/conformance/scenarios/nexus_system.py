"""The endpoint __temporal_system: a workflow calls the server itself, without a worker."""
from conformance import commands as c
from conformance import scenario
from conformance.wire import Wire
from google.protobuf.message import Message

SERVICE = "temporal.api.workflowservice.v1.WorkflowService"


def signal_with_start(w: Wire, operation: str = "SignalWithStartWorkflowExecution", input: object = None, **fields: object) -> Message:
    """The command by which an SDK signals with start from inside a workflow."""
    request = c.message("temporal.api.workflowservice.v1.SignalWithStartWorkflowExecutionRequest", {
        "workflow_id": w.id("other"), "workflow_type": "T", "task_queue": w.id("otq"), "signal_name": "sig", "signal_input": ["s"],
        "input": ["i"], "identity": "caller", **fields})
    payload = c.message("temporal.api.common.v1.Payload", {"data": request.SerializeToString()})
    payload.metadata["encoding"], payload.metadata["messageType"] = b"binary/protobuf", request.DESCRIPTOR.full_name.encode()
    return w.operation(payload if input is None else input, operation=operation, endpoint="__temporal_system", service=SERVICE)


def result(w: Wire, event: Message) -> None:
    """Show the operation's result as the message that it is."""
    payload = event.nexus_operation_completed_event_attributes.result
    answer = type(c.message("temporal.api.workflowservice.v1.SignalWithStartWorkflowExecutionResponse")).FromString(payload.data)
    w.norm.run(answer.run_id, w.id("other"))
    w.transcript.append({"result": w.norm.message(answer), "metadata": {k: v.decode() for k, v in sorted(payload.metadata.items())}})


@scenario(needs=["nexus_system"], ignore=["input.data", "result.data"])
def signals_and_starts(w: Wire) -> None:
    """Signal with start from a workflow: it starts another one, then signals it; links lead both ways."""
    run = w.start()
    w.turn(signal_with_start(w))
    result(w, w.await_event(run, "NEXUS_OPERATION_COMPLETED"))
    w.turn(signal_with_start(w))
    result(w, w.await_event(run, "NEXUS_OPERATION_COMPLETED", 2))


@scenario(needs=["nexus_system"], ignore=["input.data"])
def commands_refused(w: Wire) -> None:
    """Commands to this endpoint that fail their workflow task."""
    w.norm.aliases[f'"{w.namespace}"'] = '"<ns>"'
    w.try_command(w.operation(endpoint="__temporal_system", service="svc"))
    w.try_command(signal_with_start(w, "StartWorkflowExecution"))
    for fields in ({"signal_name": ""}, {"namespace": "other"}, {"request_id": "mine"}):
        w.try_command(signal_with_start(w, **fields))
    command = signal_with_start(w)
    command.schedule_nexus_operation_command_attributes.nexus_header["k"] = "v"
    w.try_command(command)


@scenario(needs=["nexus_system"], ignore=["message"])
def input_refused(w: Wire) -> None:
    """An input that is no such request; the text is a matter of the server's parser."""
    w.try_command(signal_with_start(w, input="text"))


@scenario(needs=["nexus_system"], ignore=["input.data"])
def server_refuses(w: Wire) -> None:
    """What the server refuses only when it is done fails the operation."""
    run = w.start()
    w.start("other", task_queue=w.id("otq"))
    w.turn(c.complete(), task_queue=w.id("otq"))
    w.turn(signal_with_start(w, workflow_id_reuse_policy="REJECT_DUPLICATE"))
    w.await_event(run, "NEXUS_OPERATION_FAILED")


@scenario(needs=["closed_nexus_system"], ignore=["input.data"])
def switched_off(w: Wire) -> None:
    """The command is refused where this is not switched on; the workflow task stays started."""
    w.start()
    w.complete(w.poll_workflow(), signal_with_start(w), may_fail=True)
