"""Functions that bring the workflow "wf" into a state, so that a feature can be tried on each.

Every state begins alike: two workflow tasks are completed, the activity `a1` is pending, and a signal waits for a third task.
"""
import time
from collections.abc import Callable
from dataclasses import dataclass

from . import commands as c
from .wire import Run, Wire

SECOND_TASK_COMPLETED = 9
"""The event of every run that has worked: a reset to it keeps the activity and applies the last signal again."""

SHORT_S = 4
"""A back-off or time-out whose end a scenario waits for. A few calls fit into it on a loaded machine."""

LONG_S = 600
"""A back-off that outlasts the scenario."""


@dataclass
class Subject:
    """A workflow in a state."""

    run: Run
    """The run that is in the state."""
    earlier: Run | None = None
    """The attempt before it."""
    later: Run | None = None
    """The run that continues it."""
    parent: Run | None = None
    await_backoff: Callable[[], None] = lambda: None
    """Returns when the back-off, if there is one, is over."""

    @property
    def runs(self) -> list[Run]:
        return [run for run in (self.earlier, self.run, self.later) if run]


State = Callable[[Wire, float], Subject]
"""The number is the length of the back-off, for states that have one."""


def work(w: Wire, run: Run, **activity: object) -> None:
    w.turn(w.activity("a1", start_to_close_timeout=60, **activity))
    w.signal(run, "first")
    w.turn()
    w.signal(run, "second")


def successor(w: Wire) -> Run:
    run = w.current()
    w.norm.run(run.run_id, run.workflow_id)
    return run


def after(seconds: float) -> Callable[[], None]:
    """Waits by the clock, since a paused workflow shows nothing when a back-off ends. Temporal's timers are up to a second late."""
    end = time.monotonic() + seconds + 1
    return lambda: time.sleep(max(0, end - time.monotonic()))


def pause(w: Wire, run: Run, **kw: object) -> object:
    return w.call("PauseWorkflowExecution", workflow_id=run.workflow_id, run_id=run.run_id, reason="why", **kw)


def unpause(w: Wire, run: Run, **kw: object) -> object:
    return w.call("UnpauseWorkflowExecution", workflow_id=run.workflow_id, run_id=run.run_id, reason="why", **kw)


def running(w: Wire, _backoff: float) -> Subject:
    """a running workflow"""
    run = w.start()
    work(w, run)
    return Subject(run)


def backing_off(w: Wire, backoff: float) -> Subject:
    """a workflow that waits for its second attempt"""
    first = w.start(retry_policy={"initial_interval": backoff})
    work(w, first)
    w.turn(c.fail())
    return Subject(successor(w), earlier=first, await_backoff=after(backoff))


def activity_backing_off(w: Wire, backoff: float) -> Subject:
    """a workflow whose activity waits for its second attempt"""
    run = w.start()
    work(w, run, retry_policy={"initial_interval": backoff})
    w.fail_activity(w.poll_activity())
    return Subject(run, await_backoff=after(backoff))


def paused(w: Wire, backoff: float) -> Subject:
    """a paused workflow"""
    subject = running(w, backoff)
    pause(w, subject.run)
    return subject


def timed_out(w: Wire, _backoff: float) -> Subject:
    """a workflow whose execution time-out has passed"""
    run = w.start(workflow_execution_timeout=SHORT_S)
    work(w, run)
    w.await_closed(run, timeout=SHORT_S + 10)
    return Subject(run)


def continued_as_new(w: Wire, _backoff: float) -> Subject:
    """a run that has continued as new"""
    # Whether the next run is held back for the rest of a second depends on the machine's speed.
    w.norm.ignore += ["first_workflow_task_backoff", "backoff_start_interval"]
    first = w.start()
    work(w, first)
    w.turn(c.continue_as_new())
    later = successor(w)
    work(w, later)
    return Subject(first, later=later)


def child(w: Wire, _backoff: float) -> Subject:
    """a running child"""
    queue = w.id("parent-tq")
    parent = w.start("parent", task_queue=queue)
    w.turn(c.start_child(w.id("wf"), "T", task_queue=w.tq), task_queue=queue)
    w.await_event(parent, "CHILD_WORKFLOW_EXECUTION_STARTED")
    w.turn(task_queue=queue)
    run = w.await_workflow("wf")
    work(w, run)
    return Subject(run, parent=parent)


STATES: list[State] = [running, backing_off, activity_backing_off, paused, timed_out, continued_as_new, child]
