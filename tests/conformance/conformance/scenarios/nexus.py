"""Nexus operations called from workflows, with this scenario's own task queue as the handler."""
from conformance import commands as c
from conformance import scenario
from conformance.nexus import state
from conformance.wire import Run, Wire
from google.protobuf.message import Message

RETRYABLE = ("INTERNAL", "UNAVAILABLE", "RESOURCE_EXHAUSTED", "REQUEST_TIMEOUT", "UPSTREAM_TIMEOUT", "MADE_UP")
FINAL = ("BAD_REQUEST", "UNAUTHENTICATED", "UNAUTHORIZED", "NOT_FOUND", "CONFLICT", "NOT_IMPLEMENTED")


def started(w: Wire, token: str = "op-token", **attrs: object) -> tuple[Run, Message]:
    """A workflow with one operation (scheduled event 5) that has started. -> (run, the task that started it)"""
    run = w.start()
    w.turn(w.operation(**attrs))
    task = w.poll_nexus()
    w.start_nexus(task, token)
    w.await_event(run, "NEXUS_OPERATION_STARTED")
    return run, task


# -- outcomes -----------------------------------------------------------------------------------------
@scenario
def sync_success(w: Wire) -> None:
    """An operation that answers at once: completed without a started event; the task shows what a handler gets."""
    run = w.start()
    w.turn(w.operation({"a": 1}, nexus_header={"My-Header": "Value"}))
    w.complete_nexus(w.poll_nexus(), {"b": 2})
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")
    w.operations(run)
    w.turn(c.complete())


@scenario
def sync_without_payloads(w: Wire) -> None:
    """No input and no result."""
    run = w.start()
    w.turn(w.operation(None))
    w.complete_nexus(w.poll_nexus(), None)
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")


@scenario
def async_started(w: Wire) -> None:
    """An operation that starts: its token, what is pending, and a workflow task for it."""
    run, _ = started(w, schedule_to_close_timeout=60)
    w.operations(run)
    w.turn()


@scenario
def completed_by_workflow(w: Wire) -> None:
    """A handler's workflow with the operation's callback: its result completes the operation, links lead both ways."""
    run = w.start()
    w.turn(w.operation())
    task = w.poll_nexus()
    link = task.request.start_operation.links[0]
    w.note(link_type=link.type)
    handler = w.start("handler", task_queue=w.id("htq"), links=[{"workflow_event": {
        "namespace": w.namespace, "workflow_id": run.workflow_id, "run_id": run.run_id,
        "event_ref": {"event_id": 5, "event_type": "NEXUS_OPERATION_SCHEDULED"}}}], **w.started_by(task))
    w.callbacks(handler)
    w.start_nexus(task, links=[{"type": "temporal.api.common.v1.Link.WorkflowEvent", "url":
                                f"temporal:///namespaces/{w.namespace}/workflows/{handler.workflow_id}/{handler.run_id}"
                                "/history?eventID=1&eventType=WorkflowExecutionStarted&referenceType=EventReference"}])
    w.await_event(run, "NEXUS_OPERATION_STARTED")
    w.turn(c.complete("from the workflow"), task_queue=w.id("htq"))
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")
    w.callbacks(handler, "SUCCEEDED")


@scenario
def operation_failed(w: Wire) -> None:
    """The operation itself fails: no retry, the failure is the cause."""
    run = w.start()
    w.turn(w.operation())
    w.fail_operation(w.poll_nexus(), c.failure("no", details=["why"], cause=c.failure("inner")))
    w.await_event(run, "NEXUS_OPERATION_FAILED")


@scenario
def operation_canceled(w: Wire) -> None:
    """A canceled failure makes the operation canceled."""
    run = w.start()
    w.turn(w.operation())
    w.fail_operation(w.poll_nexus(), c.canceled_failure("gone"))
    w.await_event(run, "NEXUS_OPERATION_CANCELED")


@scenario
def handler_errors_final(w: Wire) -> None:
    """Handler errors of these types end the operation."""
    run = w.start()
    for i, kind in enumerate(FINAL):
        w.turn(w.operation())
        w.fail_nexus(w.poll_nexus(), kind, f"it is {kind}")
        w.await_event(run, "NEXUS_OPERATION_FAILED", i + 1)


@scenario
def handler_errors_retried(w: Wire) -> None:
    """Handler errors of these types, also of an unknown one, are retried."""
    run = w.start()
    w.turn(*[w.operation(operation=kind, endpoint=w.endpoint(f"ep{i}")) for i, kind in enumerate(RETRYABLE)])
    fail_all(w, len(RETRYABLE))
    while True:
        pending = w.quiet("DescribeWorkflowExecution", execution=run).pending_nexus_operations
        if all(o.HasField("last_attempt_failure") for o in pending):
            break
    w.note(attempts={o.operation: o.attempt for o in pending})


def fail_all(w: Wire, count: int) -> None:
    """Answer so many start requests, in whatever order they come, with the type of error that is the operation's name."""
    for _ in range(count):
        task = w.quiet("PollNexusTaskQueue", task_queue=w.tq)
        kind = task.request.start_operation.operation
        w.quiet("RespondNexusTaskFailed", task_token=task.task_token, failure={
            "message": f"it is {kind}", "nexus_handler_failure_info": {"type": kind}})


@scenario
def circuit_breaker(w: Wire) -> None:
    """After six failures in a row an endpoint is left alone for a minute: what is due, and what is new, is blocked."""
    run = w.start()
    w.turn(*[w.operation(operation="UNAVAILABLE") for _ in range(6)])
    fail_all(w, 6)
    w.signal(run)
    w.turn(w.operation(operation="new"))
    w.operations(run, "BLOCKED")
    w.no_nexus_task()


@scenario
def retry_then_success(w: Wire) -> None:
    """The next attempt has the same request id; a completed operation keeps no trace of the failed one."""
    run = w.start()
    w.turn(w.operation())
    first = w.poll_nexus()
    w.fail_nexus(first, cause=c.failure("the cause"))
    w.operations(run, "BACKING_OFF")
    second = w.poll_nexus()
    w.note(same_request_id=first.request.start_operation.request_id == second.request.start_operation.request_id)
    w.complete_nexus(second)
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")


@scenario
def retry_behavior(w: Wire) -> None:
    """The handler's word on retries counts more than the type of the error."""
    run = w.start()
    w.turn(w.operation(operation="final"))
    w.fail_nexus(w.poll_nexus(), "INTERNAL", retry="NON_RETRYABLE")
    w.await_event(run, "NEXUS_OPERATION_FAILED")
    w.turn(w.operation(operation="again"))
    w.fail_nexus(w.poll_nexus(), "BAD_REQUEST", retry="RETRYABLE")
    w.operations(run, "BACKING_OFF")


@scenario
def older_answers(w: Wire) -> None:
    """What older SDKs answer: operation_error, operation_id, and error instead of failure."""
    run = w.start()
    w.turn(w.operation())
    w.respond_nexus(w.poll_nexus(), "operation_error", {"operation_state": "failed", "failure": {
        "message": "old", "metadata": {"k": "v"}, "details": b'{"d": 1}'}})
    w.await_event(run, "NEXUS_OPERATION_FAILED")
    w.turn(w.operation())
    w.respond_nexus(w.poll_nexus(), "operation_error", {"operation_state": "canceled", "failure": {"message": "old"}})
    w.await_event(run, "NEXUS_OPERATION_CANCELED")
    w.turn(w.operation())
    w.call("RespondNexusTaskFailed", task_token=w.poll_nexus().task_token, error={
        "error_type": "BAD_REQUEST", "failure": {"message": "old", "metadata": {"k": "v"}, "details": b'"d"'}})
    w.await_event(run, "NEXUS_OPERATION_FAILED", 2)
    w.turn(w.operation())
    w.respond_nexus(w.poll_nexus(), "async_success", {"operation_id": "old-token"})
    w.await_event(run, "NEXUS_OPERATION_STARTED")
    w.operations(run)


# -- commands -----------------------------------------------------------------------------------------
def refused(w: Wire, *commands: Message, name: str = "wf") -> Run:
    """A workflow of its own whose first task is completed with a command that is refused."""
    run = w.start(name)
    w.complete(w.poll_workflow(), *commands, may_fail=True)
    return run


@scenario
def unknown_endpoint(w: Wire) -> None:
    """An endpoint that does not exist fails the workflow task."""
    refused(w, w.operation(endpoint="no-such-endpoint"))


@scenario
def commands_refused(w: Wire) -> None:
    """Schedule commands that fail their workflow task."""
    w.endpoint()
    w.try_command(c.message("temporal.api.command.v1.Command", {"command_type": "SCHEDULE_NEXUS_OPERATION"}))
    for attrs in ({"service": "s" * 1001}, {"operation": "o" * 1001}, {"schedule_to_close_timeout": -1}, {"schedule_to_start_timeout": -1},
                  {"start_to_close_timeout": -1}, {"nexus_header": {"Request-Timeout": "1s"}}, {"nexus_header": {"caller-name": "x"}},
                  {"nexus_header": {"a": "x" * 4096, "b": "x" * 4095}}):
        w.try_command(w.operation(**attrs))


@scenario
def large_input(w: Wire) -> None:
    """An input over 2 MiB terminates the workflow."""
    w.await_closed(refused(w, w.operation("x" * (2 << 20))))


@scenario
def pending_limit(w: Wire) -> None:
    """The 31st pending operation is refused, and with it all of its task's."""
    refused(w, *[w.operation() for _ in range(31)])
    w.no_nexus_task()


@scenario
def timeouts_capped(w: Wire) -> None:
    """Time-outs are cut to the run's, and the secondary ones to schedule-to-close."""
    w.start(workflow_run_timeout=100)
    w.turn(w.operation(), w.operation(schedule_to_close_timeout=200, schedule_to_start_timeout=150, start_to_close_timeout=99),
           w.operation(schedule_to_close_timeout=20, schedule_to_start_timeout=10, start_to_close_timeout=30))


@scenario
def user_metadata(w: Wire) -> None:
    """Summary and details of the schedule and cancel commands are kept on their events."""
    w.start()
    w.turn(w.operation(user_metadata={"summary": "s", "details": "d"}))
    cancel = w.cancel_operation(5)
    cancel.user_metadata.CopyFrom(c.message("temporal.api.sdk.v1.UserMetadata", {"summary": "because"}))
    task = w.poll_nexus()
    w.start_nexus(task)
    w.turn(cancel)


# -- time-outs ----------------------------------------------------------------------------------------
@scenario
def schedule_to_close(w: Wire) -> None:
    """Nobody answers in time."""
    run = w.start()
    w.turn(w.operation(schedule_to_close_timeout=2))
    w.await_event(run, "NEXUS_OPERATION_TIMED_OUT")


@scenario
def schedule_to_start(w: Wire) -> None:
    """The operation is not started in time; the handler's answer is too late."""
    run = w.start()
    w.turn(w.operation(schedule_to_start_timeout=3, schedule_to_close_timeout=60))
    task = w.poll_nexus()
    w.await_event(run, "NEXUS_OPERATION_TIMED_OUT")
    w.start_nexus(task, may_fail=True)


@scenario
def start_to_close(w: Wire) -> None:
    """A started operation does not complete in time."""
    run, _ = started(w, start_to_close_timeout=1)
    w.await_event(run, "NEXUS_OPERATION_TIMED_OUT")


@scenario
def too_short_for_a_request(w: Wire) -> None:
    """With less than 1.5 s left no request is made: timed out at once."""
    run = w.start()
    w.turn(w.operation(schedule_to_close_timeout=1.4))
    w.await_event(run, "NEXUS_OPERATION_TIMED_OUT")
    w.no_nexus_task()


@scenario
def timeout_headers(w: Wire) -> None:
    """What a handler is told about time: its own deadline, and the operation's unless the caller set it."""
    run = w.start()
    w.turn(w.operation(schedule_to_close_timeout=30, start_to_close_timeout=20))
    w.complete_nexus(w.poll_nexus())
    w.turn(w.operation(schedule_to_close_timeout=5, nexus_header={"Operation-Timeout": "77s"}))
    w.complete_nexus(w.poll_nexus())
    w.await_event(run, "NEXUS_OPERATION_COMPLETED", 2)


# -- cancellation -------------------------------------------------------------------------------------
@scenario
def cancel_started(w: Wire) -> None:
    """The handler is asked to cancel a started operation; that it has taken note is an event."""
    run, _ = started(w, nexus_header={"k": "v"})
    w.turn(w.cancel_operation(5))
    w.accept_cancel(w.poll_nexus())
    w.await_event(run, "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED")
    w.operations(run)


@scenario
def cancel_before_start(w: Wire) -> None:
    """A cancel request waits until the operation has started."""
    run = w.start()
    w.turn(w.operation())
    w.signal(run)
    task = w.poll_nexus()
    w.turn(w.cancel_operation(5))
    w.operations(run)
    w.start_nexus(task)
    w.accept_cancel(w.poll_nexus())
    w.await_event(run, "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED")


@scenario
def cancel_at_once(w: Wire) -> None:
    """Schedule and cancel in the same task."""
    run = w.start()
    w.turn(w.operation(), w.cancel_operation(5))
    w.operations(run)


@scenario
def cancel_refused_by_handler(w: Wire) -> None:
    """A final error of the handler is an event; the operation goes on."""
    run, _ = started(w)
    w.turn(w.cancel_operation(5))
    w.fail_nexus(w.poll_nexus(), "NOT_IMPLEMENTED", "cannot cancel")
    w.await_event(run, "NEXUS_OPERATION_CANCEL_REQUEST_FAILED")
    w.operations(run)


@scenario
def cancel_retried(w: Wire) -> None:
    """A cancellation is retried as a start is."""
    run, _ = started(w)
    w.turn(w.cancel_operation(5))
    w.fail_nexus(w.poll_nexus(), "UNAVAILABLE")
    w.operations(run, lambda ops: state(ops[0].cancellation_info).endswith("BACKING_OFF"))
    w.accept_cancel(w.poll_nexus())
    w.await_event(run, "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED")


@scenario
def cancel_twice(w: Wire) -> None:
    """A second cancel command for the same operation fails the workflow task."""
    run, _ = started(w)
    w.turn(w.cancel_operation(5))
    w.signal(run)
    w.complete(w.poll_workflow(), w.cancel_operation(5), may_fail=True)


@scenario
def cancel_unknown(w: Wire) -> None:
    """Cancelling what was never scheduled fails the workflow task."""
    refused(w, w.cancel_operation(77))


@scenario
def cancel_completed(w: Wire) -> None:
    """Cancelling a completed operation fails the workflow task."""
    w.start()
    w.turn(w.operation())
    w.complete_nexus(w.poll_nexus())
    w.complete(w.poll_workflow(), w.cancel_operation(5), may_fail=True)


# -- completion by callback ---------------------------------------------------------------------------
@scenario(needs=["http"], ignore=["body.message"])
def callback_success(w: Wire) -> None:
    """The callback completes a started operation; a second one is too late."""
    run, task = started(w)
    w.callback(task, {"r": 1})
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")
    w.callback(task, {"r": 2})


@scenario(needs=["http"])
def callback_failures(w: Wire) -> None:
    """Operations that end as failed and as canceled by their callbacks."""
    run, task = started(w)
    w.callback(task, {"message": "it failed", "metadata": {"k": "v"}, "details": {"d": 1}}, "failed")
    w.await_event(run, "NEXUS_OPERATION_FAILED")
    w.turn(w.operation())
    task = w.poll_nexus()
    w.start_nexus(task)
    w.await_event(run, "NEXUS_OPERATION_STARTED", 2)
    w.callback(task, {"message": "it was canceled"}, "canceled")
    w.await_event(run, "NEXUS_OPERATION_CANCELED")


@scenario(needs=["http"])
def callback_before_start(w: Wire) -> None:
    """A completion that overtakes the answer to the start: the started event is made from the callback's headers."""
    run = w.start()
    w.turn(w.operation())
    task = w.poll_nexus()
    w.callback(task, "early", Nexus_Operation_Token="from-callback", Nexus_Operation_Start_Time="Fri, 02 Jan 2015 03:04:05 GMT",
               Nexus_Link=f'<temporal:///namespaces/{w.namespace}/workflows/h/r/history?eventID=1&eventType=WorkflowExecution'
                          'Started&referenceType=EventReference>; type="temporal.api.common.v1.Link.WorkflowEvent"')
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")
    w.note(year_of_the_started_event=w.await_event(run, "NEXUS_OPERATION_STARTED").event_time.ToDatetime().year)
    w.start_nexus(task, "from-answer")


@scenario(needs=["http"])
def buffered_start_and_result(w: Wire) -> None:
    """Start and result arrive during a workflow task: both are written after it, in this order."""
    run = w.start()
    w.turn(w.operation())
    w.signal(run)
    task = w.poll_workflow()
    operation = w.poll_nexus()
    w.start_nexus(operation)
    w.operations(run, "STARTED")
    w.callback(operation)
    w.signal(run, "later")
    w.complete(task, w.activity())


# -- the end of a run, and what follows ---------------------------------------------------------------
@scenario(needs=["http"])
def workflow_closes(w: Wire) -> None:
    """A workflow that closes forgets its operation: no cancel request, and the callback finds nothing."""
    run, task = started(w)
    w.turn(c.complete())
    w.no_nexus_task()
    w.callback(task)
    w.operations(run)


@scenario(needs=["http"], ignore=["body.message"])
def continue_as_new(w: Wire) -> None:
    """The next run knows nothing of the operation."""
    run, task = started(w)
    w.turn(c.continue_as_new(task_queue=w.tq))
    w.turn()
    w.operations(run.any)
    w.callback(task)


def reset(w: Wire, run: Run, event_id: int, **kw: object) -> Run:
    r = w.call("ResetWorkflowExecution", workflow_execution=run, reason="r", workflow_task_finish_event_id=event_id, **kw)
    w.norm.run(r.run_id, run.workflow_id)
    return Run(run.workflow_id, r.run_id)


@scenario(needs=["http"])
def reset_while_started(w: Wire) -> None:
    """After a reset to a later point the operation still runs, and its callback finds the new run."""
    run, task = started(w)
    w.turn()
    new = reset(w, run, 9)
    w.operations(new)
    w.callback(task)
    w.await_event(new, "NEXUS_OPERATION_COMPLETED")


@scenario(needs=["http"])
def reset_reapplies_result(w: Wire) -> None:
    """Start and result after the point come again, unless excluded."""
    run = w.start()
    w.turn(w.operation())
    w.signal(run)
    w.turn()
    task = w.poll_nexus()
    w.start_nexus(task)
    w.await_event(run, "NEXUS_OPERATION_STARTED")
    w.callback(task)
    w.await_event(run, "NEXUS_OPERATION_COMPLETED")
    reset(w, run, 8)
    reset(w, run, 8, reset_reapply_exclude_types=["NEXUS"])


# -- endpoints that change ----------------------------------------------------------------------------
@scenario
def endpoint_deleted(w: Wire) -> None:
    """The endpoint goes between two attempts: the operation fails."""
    run = w.start()
    w.turn(w.operation())
    w.fail_nexus(w.poll_nexus())
    w.quiet("DeleteNexusEndpoint", id=w.endpoints[w.id("ep")], version=1)
    w.await_event(run, "NEXUS_OPERATION_FAILED")


# -- handler's answers --------------------------------------------------------------------------------
@scenario
def long_token(w: Wire) -> None:
    """An operation token of more than 4,096 characters is refused, and the task stays."""
    run = w.start()
    w.turn(w.operation())
    task = w.poll_nexus()
    w.start_nexus(task, "t" * 4097, may_fail=True)
    w.start_nexus(task, "", may_fail=True)
    w.start_nexus(task, "t" * 4096)
    w.await_event(run, "NEXUS_OPERATION_STARTED")


@scenario
def large_result(w: Wire) -> None:
    """A result of more than 2 MiB fails the operation."""
    run = w.start()
    w.turn(w.operation())
    w.complete_nexus(w.poll_nexus(), "x" * (2 << 20))
    w.await_event(run, "NEXUS_OPERATION_FAILED")


@scenario
def empty_answer(w: Wire) -> None:
    """An answer without a variant counts as an error of the handler."""
    run = w.start()
    w.turn(w.operation())
    w.call("RespondNexusTaskCompleted", task_token=w.poll_nexus().task_token, response={"start_operation": {}})
    w.operations(run, "BACKING_OFF")


@scenario
def answers_refused(w: Wire) -> None:
    """Answers that are refused: a second one, no or strange tokens, no failure, a failure of the wrong kind, details that are no JSON."""
    w.start()
    w.turn(w.operation())
    task = w.poll_nexus()
    w.call("RespondNexusTaskFailed", task_token=task.task_token, may_fail=True)
    w.call("RespondNexusTaskFailed", task_token=task.task_token, failure=c.failure("plain"), may_fail=True)
    w.call("RespondNexusTaskFailed", task_token=task.task_token, error={"error_type": "INTERNAL", "failure": {"details": b"{"}},
           may_fail=True)
    w.respond_nexus(task, "operation_error", {"operation_state": "failed", "failure": {"details": b"{"}}, may_fail=True)
    w.complete_nexus(task)
    w.complete_nexus(task, may_fail=True)
    w.fail_nexus(task, may_fail=True)
    for token in (b"", b"no token"):
        w.call("RespondNexusTaskCompleted", task_token=token, may_fail=True)
        w.call("RespondNexusTaskFailed", task_token=token, failure=c.failure(), may_fail=True)


@scenario
def polls_refused(w: Wire) -> None:
    """Polls that are refused."""
    w.expect_error("PollNexusTaskQueue")
    w.expect_error("PollNexusTaskQueue", task_queue="x" * 1001)
    w.expect_error("PollNexusTaskQueue", task_queue=w.tq, namespace="no-such-namespace")
    w.expect_error("PollNexusTaskQueue", task_queue=w.tq, identity="i" * 1001)
    w.expect_error("PollNexusTaskQueue", task_queue=w.tq, timeout=1)


@scenario(ignore=["requests_per_second"])
def describe_task_queue(w: Wire) -> None:
    """Pollers of Nexus tasks are their own kind."""
    w.no_nexus_task()
    w.call("DescribeTaskQueue", task_queue=w.tq, task_queue_type="NEXUS")
    w.call("DescribeTaskQueue", task_queue=w.tq, task_queue_type="WORKFLOW")


@scenario
def no_service_name(w: Wire) -> None:
    """A command without a service name is accepted, but no request is ever made."""
    run = w.start()
    w.turn(w.operation(service="", schedule_to_close_timeout=3))
    w.no_nexus_task()
    w.operations(run)
    w.await_event(run, "NEXUS_OPERATION_TIMED_OUT")
