"""Workflow semantics that no recorded transcript can hold: durations, task ids, races, and cases in which Temporal is wrong."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import pytest
from support import Server, until
from wire_calls import WITHIN_S, Deployment, Run, Wire, WireError, states, wire_to
from wire_calls import commands as c

WORKFLOW = ("WORKFLOW",)


@pytest.fixture
def w(server: Server) -> Iterator[Wire]:
    with wire_to(server) as wire:
        yield wire


def test_each_run_of_a_continue_as_new_loop_takes_a_second(w: Wire) -> None:
    began = time.monotonic()
    w.start()
    for _ in range(4):
        w.turn(c.continue_as_new())
    w.poll_workflow()
    assert time.monotonic() - began >= 3.9


@pytest.mark.parametrize("closing", [c.continue_as_new(), c.fail()], ids=["continue_as_new", "retry"])
def test_task_ids_rise_from_run_to_run(w: Wire, closing: object) -> None:
    first = w.start(retry_policy={"initial_interval": 100})
    w.turn(closing)
    second = w.current()
    assert second != first
    assert max(event.task_id for event in w.events(first)) < min(event.task_id for event in w.events(second))


def test_task_ids_rise_within_a_long_batch_of_events(w: Wire) -> None:
    run = w.start()
    w.turn(*[c.record_marker()] * 1100)
    assert [later.event_id for earlier, later in pairwise(w.events(run)) if later.task_id <= earlier.task_id] == []


@pytest.fixture
def pausing(tmp_path: Path) -> Iterator[Wire]:
    flags = ["--dynamic-config-value", "frontend.WorkflowPauseEnabled=true"]
    with Server(*flags, data_dir=tmp_path / "data", log=tmp_path / "server.log") as server, wire_to(server) as wire:
        yield wire


def test_a_run_that_is_paused_in_its_backoff_gets_its_first_task_after_the_pause(pausing: Wire) -> None:
    run = states.backing_off(pausing, 1).run
    states.pause(pausing, run)
    states.after(1)()
    assert pausing.no_workflow_task() is None
    states.unpause(pausing, run)
    assert pausing.poll_workflow().workflow_execution.run_id == run.run_id


def test_an_attempt_that_fails_during_a_pause_is_retried_after_it(pausing: Wire) -> None:
    run = states.running(pausing, 0).run
    task = pausing.poll_activity()
    states.pause(pausing, run)
    pausing.fail_activity(task)
    states.after(1)()
    assert pausing.no_activity_task() is None
    states.unpause(pausing, run)
    assert pausing.poll_activity().attempt == 2


@pytest.mark.parametrize("reset_by", ["ResetActivity", "ResetActivityExecution"])
def test_a_running_second_attempt_that_is_reset_is_followed_by_a_new_one(w: Wire, reset_by: str) -> None:
    """The timeouts are far longer than the test, so none of them can bring the new attempt. Temporal waits for one."""
    run = w.start()
    w.turn(w.activity("a1", start_to_close_timeout=3600, heartbeat_timeout=1800, retry_policy={"initial_interval": 0.1}))
    w.fail_activity(w.poll_activity())
    second = w.poll_activity()
    assert second.attempt == 2
    w.heartbeat(second, "progress")
    target = {"execution": run, "id": "a1"} if reset_by == "ResetActivity" else {"workflow_id": run.workflow_id, "activity_id": "a1"}
    w.call(reset_by, **target)

    # The next heartbeat tells the worker to stop, in either of two ways. An SDK then reports a failure.
    told = w.heartbeat(second, "progress", may_fail=True)
    assert told.code == "NOT_FOUND" if isinstance(told, WireError) else told.activity_reset
    w.fail_activity(second, "reset", may_fail=True)

    new = w.poll_activity()
    assert new.attempt == 1
    w.complete_activity(new)
    assert w.await_event(run, "ACTIVITY_TASK_COMPLETED")


@pytest.mark.parametrize("later_run", ["none", "closed"])
@pytest.mark.parametrize("policy", ["USE_EXISTING", "FAIL"])
def test_update_with_start_with_the_request_id_of_a_closed_run_gets_a_final_answer(w: Wire, policy: str, later_run: str) -> None:
    """Clients retry UNAVAILABLE without end. The update may be refused or go to a new run, but the call must end."""
    request_id = w.request_id()
    w.start(request_id=request_id)
    w.turn(c.complete())
    if later_run == "closed":
        w.start()
        w.turn(c.complete())
    operations = [{"start_workflow": w.start_request(namespace=w.namespace, request_id=request_id, workflow_id_conflict_policy=policy)},
                  {"update_workflow": w.update_request(Run(w.id("wf")), namespace=w.namespace)}]
    closed = w.current()
    call = w.begin("ExecuteMultiOperation", operations=operations, timeout=WITHIN_S)
    until(lambda: call.done() or w.current() != closed, what="an answer or a new run")
    if not call.done():
        task = w.poll_workflow()
        w.complete(task, c.complete(), messages=[c.reject(task.messages[0])])
    answer = call.result()
    if isinstance(answer, WireError):
        assert answer.code in ("NOT_FOUND", "ALREADY_EXISTS", "FAILED_PRECONDITION", "INVALID_ARGUMENT"), answer
    else:
        assert answer.responses[1].update_workflow.HasField("outcome")


def test_pinning_while_the_first_task_completes_is_not_refused_for_a_missing_version(w: Wire) -> None:
    """Before the completion there is no version to pin to, and after it the version is in the task queue."""
    d = Deployment(w, "1", types=WORKFLOW)
    d.current("1")
    pin = {"workflow_execution_options": {"versioning_override": {"pinned": {"behavior": "PINNED"}}},
           "update_mask": {"paths": ["versioning_override"]}}
    with ThreadPoolExecutor(1) as worker:
        for n in range(40):
            run = w.start(f"wf{n}")
            completion = worker.submit(d["1"].complete, d["1"].poll())
            # Without a pause between the calls, one is likely to arrive while the completion is being committed.
            while True:
                was_completed = completion.done()
                answer = w.call("UpdateWorkflowExecutionOptions", workflow_execution=run, may_fail=True, **pin)
                if not isinstance(answer, WireError):
                    break
                assert "is not yet pinned to any version" in answer.message and not was_completed, answer
            completion.result()
            assert answer.workflow_execution_options.versioning_override.pinned.version.build_id == "1"


def test_a_query_for_a_drained_version_without_workers_says_so(tmp_path: Path) -> None:
    quick = ["matching.wv.VersionDrainageStatusVisibilityGracePeriod", "matching.wv.VersionDrainageStatusRefreshInterval",
             "matching.PollerHistoryTTL"]
    flags = [word for key in quick for word in ("--dynamic-config-value", f'{key}="1s"')]
    with Server(*flags, data_dir=tmp_path / "data", log=tmp_path / "server.log") as server, wire_to(server) as w:
        d = Deployment(w, "1", "2", types=WORKFLOW)
        d.current("1")
        run = w.start()
        d["1"].turn(c.complete())
        d.current("2")
        d.await_status("1", "DRAINED")

        # A query waits for a worker as long as the server remembers the last poll.
        def refusal():
            answer = w.expect_error("QueryWorkflow", timeout=3, **w.query_request(run))
            return answer.code == "FAILED_PRECONDITION" and "drained" in answer.message and answer.message
        message = until(refusal, what="a refusal that names the drained version", within_s=15)
        assert "PINNED" in message and "no pollers" in message and "AUTO_UPGRADE" in message

        # The first remedy that the message names.
        poll = w.begin_poll_workflow(timeout=WITHIN_S, **d["1"].fields)
        until(lambda: w.quiet("DescribeTaskQueue", task_queue=w.tq, task_queue_type="WORKFLOW").pollers, what="the worker polls")
        query = w.begin("QueryWorkflow", timeout=WITHIN_S, **w.query_request(run))
        w.answer_query(poll.result(), "answer")
        assert query.result().query_result.payloads[0].data == b'"answer"'
