"""Workflow rules: kept with the namespace, they pause activities that are about to start or to be retried.

They need a server whose dynamic config has frontend.workflowRulesAPIsEnabled=true. A namespace has ten rules at most and they are
for all of its workflows, so these scenarios share the ten, and each has an activity type of its own."""
import contextlib
import threading
import time
from collections.abc import Iterator

from conformance import commands as c
from conformance import scenario
from conformance.wire import Wire
from google.protobuf.message import Message

NEEDS = {"needs": ["workflow_rules"], "timeout_s": 60}
SPREADS = 4  # seconds until every part of the reference server knows a changed namespace
SCHEDULED, PAUSED = 1, 4  # states of pending activities
RETRY = {"initial_interval": 0.2, "backoff_coefficient": 1.0}
_free, _changed = [10], threading.Condition()


@contextlib.contextmanager
def rules(w: Wire, number: int) -> Iterator[None]:
    """Wait until so many rules may be created; they are deleted in the end."""
    began = time.monotonic()
    with _changed:
        _changed.wait_for(lambda: _free[0] >= number)
        _free[0] -= number
    w.deadline += time.monotonic() - began
    try:
        yield
    finally:
        for r in w.quiet("ListWorkflowRules").rules:
            if r.spec.id.endswith(w.token):
                change(w, "DeleteWorkflowRule", rule_id=r.spec.id)
                w.transcript.pop()
        with _changed:
            _free[0] += number
            _changed.notify_all()


def change(w: Wire, method: str, **kw: object) -> Message:
    """A call that writes a namespace; two at once get in each other's way, so it is repeated."""
    while True:
        r = w.call(method, may_fail=True, **kw)
        if getattr(r, "code", "") != "UNAVAILABLE":
            return r
        w.transcript.pop()


def create(w: Wire, id: str, predicate: str | None = None, **kw: object) -> Message:
    """A rule that pauses the activities of this scenario's type, or those that a predicate names."""
    predicate = f"ActivityType = '{w.id('Act')}'" if predicate is None else predicate
    spec = {"id": w.id(id), "activity_start": {"predicate": predicate}, "actions": [{"activity_pause": {}}], **kw}
    return change(w, "CreateWorkflowRule", spec=spec, description=f"why {id}")


def delete(w: Wire, id: str) -> Message:
    return change(w, "DeleteWorkflowRule", rule_id=w.id(id))


def in_force(w: Wire) -> None:
    w.sleep(SPREADS)


def act(w: Wire, id: str = "a", **kw: object) -> object:
    return w.activity(id, w.id("Act"), start_to_close_timeout=60, **kw)


def own_namespace(w: Wire) -> None:
    w.namespace = w.id("ns")
    w.quiet("RegisterNamespace", namespace=w.namespace, workflow_execution_retention_period=86400)
    w.at_end("DeleteNamespace", namespace=w.namespace)


@scenario(**NEEDS)
def create_describe_delete(w: Wire) -> None:
    """A rule's way: created, shown, listed, deleted; its id is free again then."""
    own_namespace(w)
    w.call("ListWorkflowRules")
    create(w, "r1", expiration_time=2900000000, visibility_query="WorkflowType = 'T'")
    create(w, "r1")
    w.call("DescribeWorkflowRule", rule_id=w.id("r1"))
    w.call("ListWorkflowRules")
    delete(w, "r1")
    delete(w, "r1")
    w.call("DescribeWorkflowRule", rule_id=w.id("r1"), may_fail=True)
    create(w, "r1")


@scenario(**NEEDS)
def errors(w: Wire) -> None:
    """Requests that are refused, and odd ones that are not: predicates are read only when an activity comes."""
    own_namespace(w)
    w.expect_error("CreateWorkflowRule")
    w.expect_error("CreateWorkflowRule", spec={})
    w.expect_error("CreateWorkflowRule", spec={"id": "x" * 1001})
    w.expect_error("CreateWorkflowRule", spec={"id": "r"}, namespace="no-such-namespace")
    w.expect_error("DescribeWorkflowRule")
    w.expect_error("DescribeWorkflowRule", rule_id="none")
    w.expect_error("DeleteWorkflowRule")
    w.expect_error("ListWorkflowRules", namespace="no-such-namespace")
    change(w, "CreateWorkflowRule", spec={"id": "only an id"})
    create(w, "no predicate", "")
    create(w, "nonsense", "this is = no ( query")
    w.call("TriggerWorkflowRule", id=w.id("nonsense"), execution={"workflow_id": "x"}, may_fail=True)


@scenario(**NEEDS)
def ten_at_most(w: Wire) -> None:
    """The eleventh rule is refused, unless one has an end: then the one that ends first goes, over or not."""
    own_namespace(w)
    for i in range(10):
        change(w, "CreateWorkflowRule", spec={"id": w.id(f"r{i}")})
    create(w, "r10")
    delete(w, "r0")
    create(w, "ends", expiration_time=2900000000)
    create(w, "r10")
    w.note(rules=sorted(w.norm.text(r.spec.id) for r in w.quiet("ListWorkflowRules").rules))


@scenario(**NEEDS)
def pauses_what_starts(w: Wire) -> None:
    """An activity that a rule meets is paused when a worker would have got it; describe says by which rule and why."""
    with rules(w, 1):
        create(w, "stop")
        in_force(w)
        run = w.start()
        w.turn(act(w), w.activity("b", "Other"))
        w.complete_activity(w.poll_activity())
        w.no_activity_task()
        w.describe(run)
        w.turn()


@scenario(**NEEDS)
def unpause_under_a_rule(w: Wire) -> None:
    """Unpaused while the rule is still in force an activity is paused again; without the rule it runs."""
    with rules(w, 1):
        create(w, "stop")
        in_force(w)
        run = w.start()
        w.turn(act(w))
        w.no_activity_task()
        w.call("UnpauseActivity", execution=run, id="a")
        w.no_activity_task()
        w.describe(run)
        delete(w, "stop")
        in_force(w)
        w.call("UnpauseActivity", execution=run, id="a")
        w.complete_activity(w.poll_activity())
        w.turn(c.complete())


@scenario(**NEEDS)
def pauses_retries(w: Wire) -> None:
    """An attempt that runs is left alone; if it fails the activity is paused before the next one."""
    with rules(w, 1):
        run = w.start()
        w.turn(act(w, retry_policy=RETRY))
        task = w.poll_activity()
        create(w, "stop")
        in_force(w)
        w.heartbeat(task)
        w.fail_activity(task, "first")
        w.describe(run)
        w.no_activity_task()


@scenario(**NEEDS)
def without_effect(w: Wire) -> None:
    """Rules that are over, or have no trigger, no predicate or no action, pause nothing."""
    with rules(w, 4):
        create(w, "over", expiration_time=1500000000)
        create(w, "no trigger", activity_start=None)
        create(w, "no predicate", "")
        create(w, "no action", actions=[])
        in_force(w)
        w.start()
        w.turn(act(w))
        w.complete_activity(w.poll_activity())
        w.turn(c.complete())


@scenario(**NEEDS)
def not_for_standalone_activities(w: Wire) -> None:
    """Activities without a workflow are no matter of rules."""
    with rules(w, 1):
        create(w, "stop")
        in_force(w)
        w.start_activity("a", activity_type=w.id("Act"))
        w.complete_activity(w.poll_activity())


def which(w: Wire, specs: object) -> None:
    """Activities a0, a1.. are offered to a worker; record which the rule beside them, {text: specification}, has paused."""
    with rules(w, len(specs)):
        for i, (_text, spec) in enumerate(specs.items()):
            create(w, f"r{i}", **spec(f"ActivityType = '{w.id('Act')}' AND ActivityId = 'a{i}'"))
            w.transcript.pop()
        in_force(w)
        run = w.start()
        w.turn(*(act(w, f"a{i}") for i in range(len(specs))))
        while True:
            got = w.quiet("PollActivityTaskQueue", task_queue=w.tq, timeout=2.5).task_token
            pending = w.quiet("DescribeWorkflowExecution", execution=run).pending_activities
            if (not got and not any(a.state == SCHEDULED for a in pending)) or time.monotonic() > w.deadline - 5:
                break
    by = {a.activity_id: a.pause_info.rule.rule_id for a in pending if a.state == PAUSED}
    w.note(paused={w.norm.text(text): by.get(f"a{i}") == w.id(f"r{i}") for i, text in enumerate(specs)})


def predicates_that_match(w: Wire, *predicates: str) -> None:
    which(w, {p: lambda mine, p=p: {"predicate": f"{mine} AND ({p})"} for p in predicates})


@scenario(**NEEDS)
def predicates(w: Wire) -> None:
    """What a predicate may ask of an activity."""
    predicates_that_match(w, "ActivityType STARTS_WITH 'A'", "ActivityType != 'x'", f"TaskQueue = '{w.tq}'", "TaskQueue = 'x'", "Attempts = 1", "Attempts > 1")


@scenario(**NEEDS)
def predicates_unread(w: Wire) -> None:
    """A predicate that cannot be read matches nothing, also if it is as the API describes it."""
    predicates_that_match(w, "NoSuchField = 1", "ActivityType IN ('x', 'y')", "NOT ActivityType = 'x'", "ActivityType IS NOT NULL",
                          "ActivityStatus = 'Scheduled'", "ActivityAttempt = 1")


@scenario(**NEEDS)
def predicates_of_state(w: Wire) -> None:
    """Predicates about state, intervals, times and the last failure."""
    predicates_that_match(w, "ActivityState = 'Scheduled'", "BackoffInterval >= 0", "StartedTime < '2100-01-01T00:00:00Z'",
                          "StartedTime BETWEEN '2000-01-01T00:00:00Z' AND '2100-01-01T00:00:00Z'", "LastFailure = 'x'", "Attempts = 9 OR Attempts = 1")


@scenario(**NEEDS)
def visibility_query(w: Wire) -> None:
    """The query for workflows knows their type, id, start and status."""
    which(w, {q: lambda mine, q=q: {"predicate": mine, "visibility_query": q} for q in (
        "WorkflowType = 'T'", "WorkflowType = 'U'", f"WorkflowId = '{w.id('wf')}'", "WorkflowId STARTS_WITH 'wf'", "ExecutionStatus = 'Running'",
        "StartTime > '2000-01-01T00:00:00Z'", "WorkflowType STARTS_WITH 'T'", "TaskQueue = 'x'", "this is no query")})
