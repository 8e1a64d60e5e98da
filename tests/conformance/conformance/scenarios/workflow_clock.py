"""Time skipping for one workflow: its own clock, which jumps while nobody works on it.

Transcripts hide times, so notes say by how many minutes each was ahead of the real time."""
import time

from conformance import commands as c
from conformance import scenario as _scenario
from conformance.wire import Run, Wire

HOUR = 3600
ON = {"enabled": True}

scenario = _scenario(needs=["workflow_clock"], ignore=["initial_skipped_duration"])


def ahead(stamp: object) -> int | None:
    return round((stamp.seconds - time.time()) / 60) if stamp.seconds > 0 else None


def forward(seconds: float, id: str = "f1") -> dict:
    return {**ON, "fast_forward_config": {"id": id, "duration": seconds}}


def show(w: Wire, run: Run) -> None:
    w.history(run)
    events, described = w.events(run), w.describe(run)
    info, skipping = described.workflow_execution_info, described.workflow_extended_info.time_skipping_info
    skips = [e.workflow_execution_time_skipping_transitioned_event_attributes for e in events if e.event_type == 60]
    inherited = events[0].workflow_execution_started_event_attributes.time_skipping_state_propagation
    minutes = round(inherited.initial_skipped_duration.seconds / 60)
    # Where a run begins with skipped time, Temporal adds that to its start not at all, once or twice.
    w.note(events=[ahead(e.event_time) for e in events[1:]], skips=[[ahead(s.target_time), ahead(s.wall_clock_time)] for s in skips],
           inherited=minutes, start=None if minutes else ahead(info.start_time), close=ahead(info.close_time), now=ahead(skipping.current_time))


def configure(w: Wire, run: Run, config: dict | None, path: str = "time_skipping_config", **kw: object) -> None:
    w.call("UpdateWorkflowExecutionOptions", workflow_execution=run, workflow_execution_options={"time_skipping_config": config},
           update_mask={"paths": [path]}, **kw)


def await_forward(w: Wire, run: Run, id: str = "f1", **kw: object) -> None:
    w.call("PollWorkflowExecutionTimeSkipping", workflow_execution=run, fast_forward_id=id, **kw)


@scenario
def timers(w: Wire) -> None:
    """A workflow that only waits skips to each of its timers."""
    run = w.start(time_skipping_config=ON)
    w.turn(c.start_timer("a", HOUR), c.start_timer("b", 3 * HOUR))
    task = w.turn()
    w.note(scheduled=ahead(task.scheduled_time), started=ahead(task.started_time))
    w.turn(c.complete())
    show(w, run)
    [listed] = w.await_list(f"WorkflowId = '{run.workflow_id}' AND ExecutionStatus = 'Completed'", 1)
    w.note(listed=[ahead(listed.start_time), ahead(listed.close_time)])


@scenario
def nothing_to_come(w: Wire) -> None:
    """Without a timer nothing is skipped."""
    run = w.start(time_skipping_config=ON)
    w.turn()
    show(w, run)


@scenario
def switched_off(w: Wire) -> None:
    """A configuration that is not enabled skips nothing."""
    run = w.start(time_skipping_config={"enabled": False})
    w.turn(c.start_timer("a", HOUR))
    show(w, run)


@scenario
def activity(w: Wire) -> None:
    """An activity holds time while it waits or runs, and its backoff is skipped."""
    run = w.start(time_skipping_config=ON)
    w.turn(w.activity(retry_policy={"initial_interval": HOUR}), c.start_timer("t", 5 * HOUR))
    show(w, run)
    w.call("RespondActivityTaskFailed", task_token=w.poll_activity().task_token, failure=c.failure())
    task = w.poll_activity()
    w.note(times=[ahead(task.scheduled_time), ahead(task.current_attempt_scheduled_time), ahead(task.started_time)])
    w.call("RespondActivityTaskCompleted", task_token=task.task_token)
    w.turn(c.complete())
    show(w, run)


@scenario
def start_delay(w: Wire) -> None:
    """The wait before the first task is skipped."""
    run = w.start(time_skipping_config=ON, workflow_start_delay=2 * HOUR)
    w.turn(c.complete())
    show(w, run)


@scenario
def run_timeout(w: Wire) -> None:
    """A workflow that waits for nothing else skips to its time-out."""
    run = w.start(time_skipping_config=ON, workflow_run_timeout=4 * HOUR)
    w.turn()
    w.await_closed(run)
    show(w, run)


@scenario
def timer_behind_timeout(w: Wire) -> None:
    """No skip goes beyond the execution's time-out."""
    run = w.start(time_skipping_config=ON, workflow_execution_timeout=HOUR)
    w.turn(c.start_timer("t", 2 * HOUR))
    w.await_closed(run)
    show(w, run)


@scenario
def retry(w: Wire) -> None:
    """The next attempt of a workflow has the clock of the last, and its backoff is skipped."""
    w.start(time_skipping_config=ON, retry_policy={"initial_interval": 2 * HOUR})
    w.turn(c.start_timer("t", HOUR))
    w.turn(c.fail())
    w.turn(c.complete())
    show(w, w.current())


@scenario
def continue_as_new(w: Wire) -> None:
    """The next run has the clock, the count of skips and the target."""
    w.start(time_skipping_config=forward(5 * HOUR))
    w.turn(c.start_timer("t", HOUR))
    w.turn(c.continue_as_new())
    w.turn(c.start_timer("t", 10 * HOUR))
    await_forward(w, w.current())
    show(w, w.current())


def with_child(w: Wire, config: dict) -> None:
    run = w.start(time_skipping_config=config)
    w.turn(c.start_timer("t", HOUR))
    w.turn(c.start_child(w.id("child"), task_queue=w.id("other")), c.start_timer("u", 5 * HOUR))
    w.turn()
    w.turn(c.start_timer("t", 2 * HOUR), task_queue=w.id("other"))
    w.sleep(1.5)
    show(w, run)
    show(w, w.current("child"))


@scenario
def child(w: Wire) -> None:
    """A child holds its parent's time; it begins with that clock and the switch, without the target."""
    with_child(w, {**forward(50 * HOUR), "max_session_skip_count": 7})


@scenario
def child_without_propagation(w: Wire) -> None:
    """Without propagation a child has the clock, and skips nothing."""
    with_child(w, {**ON, "disable_propagation": True})


# Temporal shows the options of a fast-forward that is over at once as they are afterwards.
@_scenario(needs=["workflow_clock"], ignore=["time_skipping_config.enabled"])
def fast_forward(w: Wire) -> None:
    """Skipping stops at the target, and goes on with another."""
    run = w.start(time_skipping_config=forward(1.5 * HOUR))
    w.turn(c.start_timer("a", HOUR), c.start_timer("b", 3 * HOUR))
    waiting = w.begin("PollWorkflowExecutionTimeSkipping", workflow_execution=run, fast_forward_id="f1")
    w.turn()
    waiting.result()
    show(w, run)
    configure(w, run, forward(HOUR, "f2"))
    await_forward(w, run, "f2")
    await_forward(w, run, "f1")
    show(w, run)
    configure(w, run, ON)
    w.turn(c.complete())
    show(w, run)


@scenario
def target_in_real_time(w: Wire) -> None:
    """A target that real time reaches while a worker has a task ends skipping, too."""
    run = w.start(time_skipping_config=forward(1))
    task = w.poll_workflow()
    await_forward(w, run)
    w.complete(task, c.start_timer("a", HOUR))
    show(w, run)


@scenario
def fast_forward_fails(w: Wire) -> None:
    """A poll for a target that cannot be reached says why."""
    run = w.start(time_skipping_config=forward(5 * HOUR))
    waiting = w.begin("PollWorkflowExecutionTimeSkipping", workflow_execution=run, fast_forward_id="f1")
    w.settle(waiting, 0.5)
    configure(w, run, forward(HOUR, "f2"))
    waiting.result()
    waiting = w.begin("PollWorkflowExecutionTimeSkipping", workflow_execution=run, fast_forward_id="f2")
    w.settle(waiting, 0.5)
    w.turn(c.complete())
    waiting.result()
    await_forward(w, run, "f2")
    await_forward(w, w.start("plain"), may_fail=True)
    await_forward(w, Run(w.id("missing")), may_fail=True)
    await_forward(w, run, "", may_fail=True)


@scenario
def skip_limit(w: Wire) -> None:
    """Skipping stops after so many skips, and a new configuration counts anew."""
    run = w.start(time_skipping_config={**ON, "max_session_skip_count": 2})
    w.turn(*(c.start_timer(f"t{n}", n * HOUR) for n in (1, 2, 3)))
    w.turn()
    w.turn()
    show(w, run)
    configure(w, run, {**ON, "max_session_skip_count": 2})
    w.turn(c.complete())
    show(w, run)


@scenario
def skip_limit_before_target(w: Wire) -> None:
    """The limit on skips also ends a fast-forward."""
    run = w.start(time_skipping_config={**forward(9 * HOUR), "max_session_skip_count": 1})
    w.turn(c.start_timer("t", HOUR))
    w.turn()
    await_forward(w, run, timeout=3)
    show(w, run)


@scenario
def switched_later(w: Wire) -> None:
    """Options switch skipping on and off; the clock keeps what it has skipped."""
    run = w.start()
    w.turn(c.start_timer("a", HOUR), c.start_timer("b", 3 * HOUR))
    configure(w, run, ON)
    w.await_event(run, "TIMER_FIRED")
    configure(w, run, ON)
    w.call("UpdateWorkflowExecutionOptions", workflow_execution=run, workflow_execution_options={"priority": {"priority_key": 2}},
           update_mask={"paths": ["priority"]})
    configure(w, run, {"enabled": False})
    w.turn()
    show(w, run)
    configure(w, run, None)
    configure(w, run, None)
    show(w, run)


@scenario
def signal_with_start(w: Wire) -> None:
    """A signal with start takes the configuration, and later signals have the workflow's time."""
    w.call("SignalWithStartWorkflowExecution", **w.start_request(), signal_name="go", time_skipping_config=ON)
    w.turn(c.start_timer("t", HOUR))
    w.turn()
    w.signal(w.current())
    w.turn(c.complete())
    show(w, w.current())


@scenario
def update(w: Wire) -> None:
    """The task of an update has the workflow's time."""
    run = w.start(time_skipping_config=ON)
    w.turn(c.start_timer("t", HOUR))
    w.turn()
    waiting = w.begin_update(run)
    task = w.poll_workflow()
    w.complete(task, messages=[c.accept(task.messages[0]), c.respond(task.messages[0])])
    waiting.result()
    show(w, run)


@scenario
def reset(w: Wire) -> None:
    """A reset keeps what had been skipped up to its point."""
    run = w.start(time_skipping_config=ON)
    w.turn(c.start_timer("t", HOUR))
    second = w.turn(c.start_timer("u", 2 * HOUR))
    w.turn(c.complete())
    w.call("ResetWorkflowExecution", workflow_execution=run, workflow_task_finish_event_id=second.started_event_id + 1, reason="again")
    w.turn(c.start_timer("v", 4 * HOUR))
    w.turn(c.complete())
    show(w, w.current())


@scenario
def next_workflow(w: Wire) -> None:
    """Another workflow with the same id begins at the real time."""
    first = w.start(time_skipping_config=ON)
    w.turn(c.start_timer("t", HOUR))
    w.turn()
    second = w.start(workflow_id_conflict_policy="TERMINATE_EXISTING")
    w.turn(c.complete())
    show(w, first)
    show(w, second)


@scenario
def bad_configurations(w: Wire) -> None:
    """What is refused."""
    run = w.start()
    bad = [{"fast_forward_config": {"id": "f", "duration": 1}}, {**ON, "fast_forward_config": {"duration": 1}},
           {**ON, "fast_forward_config": {"id": "f"}}, forward(0), forward(-1), {**ON, "max_session_skip_count": -1}]
    for number, config in enumerate(bad):
        w.start(f"bad{number}", time_skipping_config=config, may_fail=True)
    configure(w, run, bad[0], may_fail=True)
    configure(w, run, ON, "time_skipping_config.enabled", may_fail=True)
