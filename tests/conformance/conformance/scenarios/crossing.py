"""Each feature applied to a workflow in each state of `conformance.states`: the scenarios are named `<feature>_<state>`.

A feature is applied to the run that is in the state. If that has continued as new, it is then applied without a run id too.
The scenarios at the end have the other order: the feature comes first, and then the change of state.
"""
import threading
import time
from collections.abc import Callable

from conformance import commands as c
from conformance import scenario, states
from conformance.deployments import Deployment, Worker, route, unversioned
from conformance.states import LONG_S, SECOND_TASK_COMPLETED, SHORT_S, State, Subject
from conformance.wire import Run, ScenarioError, Wire
from google.protobuf.message import Message

RUNNING, PAUSED = 1, 8
BATCH_ENDED = (2, 3)

_batch_turn = threading.Lock()
"""A namespace runs one batch at a time. The area `batch` is on the other server."""


# -- observations ----------------------------------------------------------------------------------------
def described(w: Wire, run: Run) -> Message:
    """Describe, unrecorded."""
    return w.quiet("DescribeWorkflowExecution", execution=run)


def status(w: Wire, run: Run) -> int:
    return described(w, run).workflow_execution_info.status


def targets(s: Subject) -> list[Run]:
    return [s.run, s.run.any] if s.later else [s.run]


def release(w: Wire, s: Subject) -> bool:
    """Unpauses the current run if it is paused. -> whether it is open"""
    if status(w, s.run.any) == PAUSED:
        states.unpause(w, s.run.any)
    return status(w, s.run.any) == RUNNING


def nothing_is_dispatched(w: Wire) -> None:
    w.no_workflow_task()
    w.no_activity_task()


def complete(w: Wire, s: Subject) -> None:
    """Workers complete the pending activities and then the workflow, of which its parent hears."""
    for _ in described(w, s.run.any).pending_activities:
        w.complete_activity(w.poll_activity())
    w.turn(c.complete("done"))
    parent_hears(w, s, "COMPLETED")


def parent_hears(w: Wire, s: Subject, outcome: str) -> None:
    if s.parent:
        w.await_event(s.parent, f"CHILD_WORKFLOW_EXECUTION_{outcome}")


def go_on(w: Wire, s: Subject) -> None:
    if release(w, s):
        complete(w, s)
    else:
        nothing_is_dispatched(w)


def update_options(w: Wire, s: Subject, **options: dict) -> None:
    for run in targets(s):
        w.call("UpdateWorkflowExecutionOptions", workflow_execution=run, workflow_execution_options=options,
               update_mask={"paths": list(options)}, may_fail=True)
    w.describe(s.run.any)


def await_listed(w: Wire, s: Subject) -> None:
    """Waits, unrecorded, until lists show every run with its present status."""
    wanted = {(run.run_id, status(w, run)) for run in s.runs}
    while time.monotonic() < w.deadline:
        rows = w.quiet("ListWorkflowExecutions", query=f"WorkflowId = '{s.run.workflow_id}'").executions
        if {(row.execution.run_id, row.status) for row in rows} == wanted:
            return
        time.sleep(0.1)
    raise ScenarioError("the list does not show the runs as they are")


def run_batch(w: Wire, name: str, query: str, **operation: dict) -> None:
    with _batch_turn:
        request = {"job_id": w.id(name), "reason": "why", "visibility_query": query, **operation}
        # The job before this one may still count as running.
        w.eventually("StartBatchOperation", lambda r: getattr(r, "code", "") != "RESOURCE_EXHAUSTED", timeout=15, **request)
        w.eventually("DescribeBatchOperation", lambda r: r.state in BATCH_ENDED, timeout=30, job_id=w.id(name))


def limit_activities(w: Wire, per_second: float) -> None:
    w.call("UpdateTaskQueueConfig", task_queue=w.tq, task_queue_type="ACTIVITY",
           update_queue_rate_limit={"rate_limit": {"requests_per_second": per_second}})


# -- features --------------------------------------------------------------------------------------------
def reset(w: Wire, enter: State) -> None:
    """A reset of {}, and how the new run goes on."""
    s = enter(w, LONG_S)
    # A run that waits for its first task has no reset point, but the attempt before it has.
    for run in filter(None, (s.run, s.earlier)):
        w.call("ResetWorkflowExecution", workflow_execution=run, reason="why", may_fail=True,
               workflow_task_finish_event_id=SECOND_TASK_COMPLETED)
    for run in (*s.runs, s.run.any):
        w.describe(run)
    go_on(w, s)


def pause(w: Wire, enter: State) -> None:
    """A pause of {}: which tasks are dispatched during it, once any back-off is over, and after it."""
    s = enter(w, SHORT_S)
    for run in targets(s):
        states.pause(w, run, may_fail=True)
    if status(w, s.run.any) == RUNNING:  # Temporal fails to pause a run that waits for its first task.
        complete(w, s)
        return
    w.signal(s.run.any, "paused", may_fail=True)
    s.await_backoff()
    nothing_is_dispatched(w)
    w.describe(s.run.any)
    for run in targets(s):
        states.unpause(w, run, may_fail=True)
    w.describe(s.run.any)
    if release(w, s):
        complete(w, s)


def batch(w: Wire, enter: State) -> None:
    """Batches by query signal {} and reset it to its last workflow task."""
    s = enter(w, LONG_S)
    await_listed(w, s)
    run_batch(w, "signal", f"WorkflowId = '{s.run.workflow_id}'", signal_operation={"signal": "batch", "identity": "me"})
    run_batch(w, "reset", f"RunId = '{(s.earlier or s.run).run_id}'", reset_operation={"options": {"last_workflow_task": {}}, "identity": "me"})
    w.describe(s.run.any)
    go_on(w, s)


def delete(w: Wire, enter: State) -> None:
    """A deletion of {}: what is left of the workflow id, of its tasks and in lists."""
    s = enter(w, LONG_S)
    await_listed(w, s)
    w.call("DeleteWorkflowExecution", workflow_execution=s.run)
    w.eventually("DescribeWorkflowExecution", lambda e: e.code == "NOT_FOUND", timeout=30, execution=s.run)
    parent_hears(w, s, "TERMINATED")
    query = f"WorkflowId = '{s.run.workflow_id}'"
    w.await_list(query, len(s.runs) - 1)
    w.found(query)
    for run in (*s.runs, s.run.any):
        w.describe(run, may_fail=True)
    w.start(workflow_id_reuse_policy="REJECT_DUPLICATE", may_fail=True)
    complete(w, Subject(s.run.any))
    w.no_activity_task()


def version_override(w: Wire, enter: State) -> None:
    """An override that pins {} to a version: whether that version's worker or the unversioned one gets its tasks."""
    d = Deployment(w, "1")
    s = enter(w, SHORT_S)
    update_options(w, s, versioning_override={"pinned": {"behavior": "PINNED", "version": d.version("1")}})
    s.await_backoff()
    if not release(w, s):
        d["1"].nothing()
        return
    workers = (unversioned(w), d["1"])
    for _ in described(w, s.run.any).pending_activities:
        worker, task = route(w, *workers, kind="ACTIVITY")
        worker.complete_activity(task)
    worker, task = route(w, *workers)
    worker.complete(task, c.complete("done"))
    parent_hears(w, s, "COMPLETED")
    w.describe(s.run.any)


def rate_limit(w: Wire, enter: State) -> None:
    """Which tasks of {} are dispatched while activities have a rate limit of zero, and when it is raised."""
    s = enter(w, SHORT_S)
    limit_activities(w, 0)
    s.await_backoff()
    is_open = release(w, s)
    if is_open:
        w.turn(w.activity("a2", start_to_close_timeout=60))
    w.no_activity_task()
    w.describe(s.run.any)
    limit_activities(w, 100)
    if is_open:
        complete(w, s)
    w.no_activity_task()


def priority(w: Wire, enter: State) -> None:
    """A change of the priority of {} from 3 to 1: the order of its tasks and of others with priority 2."""
    s = enter(w, SHORT_S)
    update_options(w, s, priority={"priority_key": 1})
    other_queue = w.id("other-tq")
    w.start("other-activity", task_queue=other_queue, priority={"priority_key": 2})
    w.turn(w.activity("other", start_to_close_timeout=60), task_queue=other_queue)
    w.start("other-task", priority={"priority_key": 2})
    s.await_backoff()
    is_open = release(w, s)
    activities = len(described(w, s.run.any).pending_activities) if is_open else 0
    w.sleep(1)  # Temporal moves tasks into their queues in the background.
    for task in [w.poll_activity() for _ in range(1 + activities)]:
        w.complete_activity(task)
    for task in [w.poll_workflow() for _ in range(1 + is_open)]:
        w.complete(task, c.complete("done"))
    parent_hears(w, s, "COMPLETED")


def cross(feature: Callable[[Wire, State], None], state: State) -> None:
    def pair(w: Wire) -> None:
        feature(w, state)
    pair.__name__, pair.__doc__ = f"{feature.__name__}_{state.__name__}", feature.__doc__.format(state.__doc__)
    # All pairs run on one server, so that they differ in feature and state only.
    scenario(pair, needs=["workflow_pause"])


for _feature in (reset, pause, batch, delete, version_override, rate_limit, priority):
    for _state in states.STATES:
        cross(_feature, _state)


# -- the feature first, then the change of state ---------------------------------------------------------
on_pause_server = scenario(needs=["workflow_pause"], ignore=["first_workflow_task_backoff", "backoff_start_interval"])


def paused_during_task(w: Wire, command: Message, **start: object) -> None:
    """A task that began before the pause ends with this command."""
    run = w.start(**start)
    task = w.poll_workflow()
    states.pause(w, run)
    w.complete(task, command, may_fail=True)
    w.describe(run.any)
    release(w, Subject(run))
    w.turn(c.complete("done"))


@on_pause_server
def pause_then_continue_as_new(w: Wire) -> None:
    """A task that began before a pause cannot continue as new; the next one follows the pause."""
    paused_during_task(w, c.continue_as_new())


@on_pause_server
def pause_then_retry(w: Wire) -> None:
    """A task that began before a pause cannot fail a workflow that has a retry policy; the next one follows the pause."""
    paused_during_task(w, c.fail(), retry_policy={"initial_interval": 1})


@on_pause_server
def pause_then_time_out(w: Wire) -> None:
    """The execution time-out of a paused workflow passes."""
    run = w.start(workflow_execution_timeout=SHORT_S)
    states.work(w, run)
    states.pause(w, run)
    w.await_closed(run)
    w.describe(run)
    states.unpause(w, run, may_fail=True)


@on_pause_server
def pause_then_activity_completes(w: Wire) -> None:
    """An attempt that began before a pause heartbeats and completes."""
    s = states.running(w, 0)
    task = w.poll_activity()
    states.pause(w, s.run)
    w.heartbeat(task, "half")
    w.describe(s.run)
    w.complete_activity(task)
    w.no_workflow_task()
    go_on(w, s)


@on_pause_server
def pause_then_activity_fails(w: Wire) -> None:
    """An attempt that began before a pause fails: whether the next one begins during the pause."""
    s = states.running(w, 0)
    task = w.poll_activity()
    states.pause(w, s.run)
    w.fail_activity(task)
    states.after(1)()
    w.no_activity_task()


@on_pause_server
def pause_within_activity_backoff(w: Wire) -> None:
    """A pause that ends within an activity's back-off: whether the rest of the back-off is kept."""
    s = states.activity_backing_off(w, LONG_S)
    states.pause(w, s.run)
    states.unpause(w, s.run)
    w.no_activity_task()


@on_pause_server
def pause_then_parent_closes(w: Wire) -> None:
    """A paused child is terminated with its parent."""
    s = states.child(w, 0)
    states.pause(w, s.run)
    w.terminate(s.parent)
    w.await_closed(s.run)
    w.describe(s.run)


@on_pause_server
def pause_then_child_closes(w: Wire) -> None:
    """A paused parent records the end of its child, and gets a task when it is unpaused."""
    s = states.child(w, 0)
    states.pause(w, s.parent)
    complete(w, s)
    w.describe(s.parent)
    states.unpause(w, s.parent)
    w.turn(c.complete("done"), task_queue=w.id("parent-tq"))


@on_pause_server
def pause_then_reset_behind_it(w: Wire) -> None:
    """A reset to a task that followed a pause and its end."""
    s = states.paused(w, 0)
    states.unpause(w, s.run)
    task = w.turn()
    w.call("ResetWorkflowExecution", workflow_execution=s.run, reason="why", workflow_task_finish_event_id=task.started_event_id + 1)
    w.describe(s.run.any)
    go_on(w, s)


@on_pause_server
def priority_then_next_runs(w: Wire) -> None:
    """Which priority a child, a second attempt and a run that continues as new have after an update."""
    run = w.start(priority={"priority_key": 4}, retry_policy={"initial_interval": 1})
    update_options(w, Subject(run), priority={"priority_key": 1})
    next_runs(w, unversioned(w))


@on_pause_server
def version_override_then_next_runs(w: Wire) -> None:
    """Which override a child, a second attempt and a run that continues as new have after an update."""
    d = Deployment(w, "1", types=["WORKFLOW"], behavior="AUTO_UPGRADE")
    run = w.start(retry_policy={"initial_interval": 1})
    update_options(w, Subject(run), versioning_override={"pinned": {"behavior": "PINNED", "version": d.version("1")}})
    next_runs(w, d["1"])


def next_runs(w: Wire, worker: Worker) -> None:
    worker.turn(c.start_child(w.id("child"), task_queue=w.id("child-tq"), parent_close_policy="ABANDON"))
    w.await_event(w.current(), "CHILD_WORKFLOW_EXECUTION_STARTED")
    w.await_event(w.await_workflow("child"), "WORKFLOW_TASK_SCHEDULED")
    worker.turn(c.continue_as_new(retry_policy={"initial_interval": 1}))
    worker.turn(c.fail())
    worker.turn(c.complete("done"))
