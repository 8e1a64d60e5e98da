"""Completion callbacks of updates."""

import json

import pytest
from google.protobuf.message import Message
from support import until
from wire_calls import Run, Wire
from wire_calls import commands as c


def request(w: Wire, run: Run, url: str, wait: str, request_id: str = "first") -> dict:
    fields = w.update_request(run, wait=wait)
    fields["request"].update(request_id=request_id, completion_callbacks=[{"nexus": {"url": url}}])
    return fields


def accepted(w: Wire, url: str, wait: str = "ACCEPTED") -> tuple[Run, Message]:
    run = w.start()
    w.turn()
    sent = w.begin("UpdateWorkflowExecution", timeout=3, **request(w, run, url, wait))
    task = w.poll_workflow()
    w.complete(task, messages=[c.accept(task.messages[0])])
    sent.result()
    return run, task.messages[0]


def reset(w: Wire, run: Run, **more: object) -> Run:
    made = w.call("ResetWorkflowExecution", workflow_execution=run, workflow_task_finish_event_id=4, reason="test", **more)
    return Run(run.workflow_id, made.run_id)


def test_callbacks_outlive_callers_that_wait_for_the_outcome(w: Wire) -> None:
    outside = w.outside()
    run, update = accepted(w, outside.url, "COMPLETED")
    assert w.expect_error("UpdateWorkflowExecution", timeout=2, **request(w, run, outside.url, "COMPLETED", "second")).code
    assert len(w.describe(run).callbacks) == 2
    w.signal(run)
    w.turn(messages=[c.respond(update, "done")])
    for _ in range(2):
        (call := outside.take()).answer()
        assert call.body == b'"done"'


def test_callbacks_and_request_id_are_in_events_and_descriptions(w: Wire) -> None:
    run, _ = accepted(w, w.outside().url)
    event = w.await_event(run, "WORKFLOW_EXECUTION_UPDATE_ACCEPTED")
    assert len(event.workflow_execution_update_accepted_event_attributes.accepted_request.completion_callbacks) == 1
    assert w.describe(run).workflow_extended_info.request_id_infos["first"].event_id == event.event_id
    event = w.await_event(reset(w, run), "WORKFLOW_EXECUTION_UPDATE_ADMITTED")
    assert len(event.workflow_execution_update_admitted_event_attributes.request.completion_callbacks) == 1


def test_rejection_after_a_reset_fails_the_callback(w: Wire) -> None:
    outside, bodies = w.outside(), []
    outside.always = lambda call: bodies.append(call.body.decode()) or (200, {}, b"")
    run, update = accepted(w, outside.url)
    reset(w, run)
    w.turn(messages=[c.reject(update, "no longer valid")])
    until(lambda: "".join(bodies), lambda seen: "no longer valid" in seen, within_s=15)


@pytest.mark.parametrize("kind", ["mainstay"])
def test_reset_without_the_update_fails_the_callback(w: Wire) -> None:
    outside = w.outside()
    reset(w, accepted(w, outside.url)[0], reset_reapply_exclude_types=["UPDATE"])
    assert "without reapplying" in json.loads(outside.take().body)["message"]
