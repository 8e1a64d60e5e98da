"""Activities without a workflow: start and its policies, attempts, time-outs, cancel, terminate, delete, long polls, lists,
start delay, pause, reset, options, batches. The last state of each activity stands at the end of the transcript."""
from conformance import commands as c
from conformance import scenario
from conformance.nexus import Outside
from conformance.wire import Wire
from google.protobuf.message import Message

RETRY_FAST = {"initial_interval": 0.2, "backoff_coefficient": 1.0}
RETRY_SLOW = {"initial_interval": 100}
ONCE = {"maximum_attempts": 1}
BIG = "z" * (2 * 1024 * 1024 + 10)


# -- start ------------------------------------------------------------------------------------------------
@scenario
def success(w: Wire) -> None:
    """Start, take, complete: what the client is told at each step, and what the worker gets."""
    a = w.start_activity(input=["in", 2], header={"h": "v"})
    w.describe_activity(a)
    task = w.poll_activity()
    w.describe_activity(a)
    w.complete_activity(task, "out", 7)
    w.outcome(a)


@scenario
def success_without_result(w: Wire) -> None:
    """A completion without a result."""
    a = w.start_activity()
    w.complete_activity(w.poll_activity())
    w.outcome(a)


@scenario
def every_field(w: Wire) -> None:
    """Every option of a start, as it is described and as the worker gets it."""
    w.start_activity(schedule_to_close_timeout=60, schedule_to_start_timeout=50, start_to_close_timeout=40, heartbeat_timeout=30,
                     retry_policy={"initial_interval": 2, "backoff_coefficient": 3.0, "maximum_interval": 9, "maximum_attempts": 4,
                                   "non_retryable_error_types": ["X"]},
                     input=["in"], header={"h": 1}, priority={"priority_key": 2, "fairness_key": "f", "fairness_weight": 1.5},
                     user_metadata={"summary": "sum", "details": "det"}, search_attributes={"CustomKeywordField": "k", "CustomIntField": 3},
                     id_reuse_policy="REJECT_DUPLICATE", id_conflict_policy="USE_EXISTING", request_eager_execution=True)
    w.poll_activity()


@scenario
def option_normalisation(w: Wire) -> None:
    """Time-outs that are not given follow from the others; schedule-to-close caps them."""
    for id, options in {
        "close-only": {"start_to_close_timeout": None, "schedule_to_close_timeout": 20},
        "start-only": {"start_to_close_timeout": 7},
        "caps": {"start_to_close_timeout": 50, "schedule_to_start_timeout": 60, "heartbeat_timeout": 70, "schedule_to_close_timeout": 20},
        "heartbeat-capped": {"start_to_close_timeout": 5, "heartbeat_timeout": 9},
        "zeros": {"start_to_close_timeout": 0, "schedule_to_close_timeout": 20, "schedule_to_start_timeout": 0, "heartbeat_timeout": 0},
        "fractions": {"start_to_close_timeout": 1.25, "heartbeat_timeout": 0.001},
        "huge": {"start_to_close_timeout": 4_000_000_000},
    }.items():
        w.start_activity(id, may_fail=True, **options)


@scenario
def retry_policy_normalisation(w: Wire) -> None:
    """Retry policies as they are kept: none given, partly given, a single attempt."""
    for id, policy in {"none": None, "empty": {}, "part": {"initial_interval": 3}, "short": {"maximum_interval": 0.5, "initial_interval": 0.1},
                       "one": {"maximum_attempts": 1}, "one-and-wrong": {"maximum_attempts": 1, "backoff_coefficient": 0.5}}.items():
        w.start_activity(id, may_fail=True, retry_policy=policy)


@scenario
def start_errors(w: Wire) -> None:
    """Requests that are refused, one fault at a time."""
    for fault in ({"activity_id": ""}, {"activity_type": None}, {"activity_type": ""}, {"task_queue": None}, {"task_queue": ""},
                  {"start_to_close_timeout": None}, {"start_to_close_timeout": 0}, {"start_to_close_timeout": -1},
                  {"schedule_to_close_timeout": -1}, {"schedule_to_start_timeout": -1}, {"heartbeat_timeout": -1}, {"start_delay": -1},
                  {"priority": {"priority_key": -1}}, {"priority": {"fairness_key": "f" * 65}}, {"priority": {"fairness_weight": -1.0}},
                  {"task_queue": "temporal-sys-per-ns-tq"}, {"id_reuse_policy": 9},
                  {"id_conflict_policy": 9}, {"search_attributes": {"NoSuch": 1}}, {"search_attributes": {"CustomIntField": "no int"}},
                  {"namespace": "no-such-namespace"}, {"namespace": ""}):
        w.expect_error("StartActivityExecution", **{**w.activity_request(), **fault})


@scenario
def start_retry_policy_errors(w: Wire) -> None:
    """Retry policies that are refused."""
    for policy in ({"initial_interval": -1}, {"backoff_coefficient": 0.5}, {"maximum_interval": -1}, {"maximum_attempts": -1},
                   {"initial_interval": 5, "maximum_interval": 2}, {"non_retryable_error_types": ["TemporalTimeout:Never"]}):
        w.expect_error("StartActivityExecution", **w.activity_request(retry_policy=policy))


@scenario
def start_size_errors(w: Wire) -> None:
    """Ids, texts and payloads that are too long."""
    long = "x" * 1001
    for fault in ({"activity_id": long}, {"activity_type": long}, {"task_queue": long}, {"request_id": long}, {"identity": long},
                  {"input": [BIG]}, {"user_metadata": {"summary": "s" * 500}}, {"user_metadata": {"details": "d" * 20500}}):
        w.expect_error("StartActivityExecution", **{**w.activity_request(), **fault})
    w.start_activity("a" * 900, activity_type="x" * 1000)


# -- ids ---------------------------------------------------------------------------------------------------
@scenario
def conflict_fail(w: Wire) -> None:
    """A second start while the first runs is refused, with the run and the request that made it."""
    rid = w.request_id()
    w.start_activity(request_id=rid)
    w.expect_error("StartActivityExecution", **w.activity_request())
    w.expect_error("StartActivityExecution", **w.activity_request(id_conflict_policy="FAIL", id_reuse_policy="REJECT_DUPLICATE"))


@scenario
def conflict_use_existing(w: Wire) -> None:
    """USE_EXISTING answers the running activity and leaves its options alone."""
    w.start_activity(input=["first"])
    w.start_activity(input=["second"], id_conflict_policy="USE_EXISTING", start_to_close_timeout=99)
    w.complete_activity(w.poll_activity(), 1)
    w.start_activity(id_conflict_policy="USE_EXISTING")


@scenario(timeout_s=60)
def reuse_policies(w: Wire) -> None:
    """A closed activity's id is free, or free after a failure only, or taken."""
    for end in ("completed", "failed", "canceled", "terminated", "timed-out"):
        q = w.id(end)
        a = w.start_activity(end, task_queue=q, retry_policy=ONCE, start_to_close_timeout=10 if end != "timed-out" else 1)
        if end == "terminated":
            w.call("TerminateActivityExecution", **a)
        elif end == "canceled":
            w.call("RequestCancelActivityExecution", **a)
        else:
            task = w.poll_activity(q)
            if end == "completed":
                w.complete_activity(task)
            elif end == "failed":
                w.fail_activity(task)
        w.outcome(a)
        for policy in ("REJECT_DUPLICATE", "ALLOW_DUPLICATE_FAILED_ONLY", "ALLOW_DUPLICATE"):
            b = w.start_activity(end, task_queue=q, id_reuse_policy=policy, may_fail=True)
            if not hasattr(b, "code"):
                w.call("TerminateActivityExecution", **b)


@scenario
def repeated_request_id(w: Wire) -> None:
    """A start with the same request id answers the same run, also when it is closed, before any policy."""
    rid = w.request_id()
    w.start_activity(request_id=rid)
    w.start_activity(request_id=rid)
    w.complete_activity(w.poll_activity(), 1)
    w.start_activity(request_id=rid, id_reuse_policy="REJECT_DUPLICATE")
    w.start_activity()
    w.start_activity(request_id=rid, may_fail=True)


@scenario
def same_id_as_workflow(w: Wire) -> None:
    """A workflow and an activity of one id live side by side."""
    run = w.start("x")
    w.start_activity("x")
    w.expect_error("DescribeActivityExecution", activity_id=w.id("x"), run_id=run.run_id)
    w.call("TerminateActivityExecution", activity_id=w.id("x"))
    w.describe(run.any)


@scenario
def shared_task_queue(w: Wire) -> None:
    """One poller takes activities of a workflow and activities without one from the same queue."""
    w.start()
    w.turn(w.activity("inside"))
    w.complete_activity(w.poll_activity(), "inside")
    w.start_activity("outside")
    w.complete_activity(w.poll_activity(), "outside")
    w.turn(c.complete())


@scenario
def odd_task_queues(w: Wire) -> None:
    """A queue's kind in a start is not looked at; most names with the prefix of the server's own queues are free."""
    a = w.start_activity("sticky-kind", task_queue={"name": w.tq, "kind": "STICKY"})
    w.complete_activity(w.poll_activity())
    w.start_activity("prefix", task_queue="temporal-sys-" + w.tq)
    w.outcome(a)


# -- attempts ------------------------------------------------------------------------------------------------
@scenario
def retry_then_success(w: Wire) -> None:
    """A failed attempt is retried after the interval; describe shows the retry that is pending."""
    a = w.start_activity(retry_policy={"initial_interval": 1.5})
    w.fail_activity(w.poll_activity(), "first")
    w.describe_activity(a)
    w.complete_activity(w.poll_activity(), "ok")


@scenario
def retry_interval_grows(w: Wire) -> None:
    """The interval grows with the coefficient up to the maximum interval."""
    a = w.start_activity(retry_policy={"initial_interval": 1.4, "backoff_coefficient": 1.5, "maximum_interval": 2.5})
    for _ in range(3):
        w.fail_activity(w.poll_activity())
        w.describe_activity(a)


@scenario
def max_attempts(w: Wire) -> None:
    """The failure of the last attempt is the outcome, as the worker sent it, without a wrapper."""
    a = w.start_activity(retry_policy={**RETRY_FAST, "maximum_attempts": 2})
    w.fail_activity(w.poll_activity(), "first", details=["d1"])
    w.fail_activity(w.poll_activity(), "second", cause=c.failure("root"), details=["d2"])
    w.outcome(a)


@scenario
def non_retryable(w: Wire) -> None:
    """A failure that is flagged, or whose type is listed, ends the activity."""
    a = w.start_activity("flag", task_queue=w.id("q1"))
    w.fail_activity(w.poll_activity(w.id("q1")), non_retryable=True)
    b = w.start_activity("type", task_queue=w.id("q2"), retry_policy={"non_retryable_error_types": ["Fatal"]})
    w.fail_activity(w.poll_activity(w.id("q2")), type="Fatal")
    w.outcome(a)
    w.outcome(b)


@scenario
def next_retry_delay(w: Wire) -> None:
    """next_retry_delay replaces the interval, even above the maximum interval."""
    a = w.start_activity(retry_policy={"initial_interval": 60, "maximum_interval": 60})
    w.fail_activity(w.poll_activity(), next_retry_delay=2)
    w.describe_activity(a)
    w.fail_activity(w.poll_activity(), next_retry_delay=90)
    w.describe_activity(a)


@scenario
def retry_does_not_fit(w: Wire) -> None:
    """The next retry would pass schedule-to-close: after a failure the failure is final, after a time-out that one is named."""
    a = w.start_activity("failed", task_queue=w.id("q1"), schedule_to_close_timeout=3, retry_policy={"initial_interval": 5})
    w.fail_activity(w.poll_activity(w.id("q1")))
    b = w.start_activity("timed-out", task_queue=w.id("q2"), schedule_to_close_timeout=3, start_to_close_timeout=1,
                         retry_policy={"initial_interval": 5})
    w.poll_activity(w.id("q2"))
    w.outcome(a)
    w.outcome(b)


@scenario
def odd_failures(w: Wire) -> None:
    """Failures that a worker would not send: none at all, and kinds that the server makes itself."""
    for i, failure in enumerate((None, {"message": "t", "timeout_failure_info": {"timeout_type": "START_TO_CLOSE"}},
                                 {"message": "c", "canceled_failure_info": {}}, {"message": "s", "server_failure_info": {"non_retryable": True}},
                                 {"message": "x", "terminated_failure_info": {}}, {"message": "plain"})):
        w.start_activity(f"a{i}", task_queue=w.id(f"q{i}"), retry_policy=RETRY_SLOW)
        w.call("RespondActivityTaskFailed", task_token=w.poll_activity(w.id(f"q{i}")).task_token, failure=failure, may_fail=True)


@scenario
def failure_without_failure(w: Wire) -> None:
    """The last attempt fails without any failure: the server words one."""
    a = w.start_activity(retry_policy=ONCE)
    w.call("RespondActivityTaskFailed", task_token=w.poll_activity().task_token)
    w.outcome(a)


# -- time-outs -----------------------------------------------------------------------------------------------
@scenario
def timeout_schedule_to_start(w: Wire) -> None:
    """Nobody takes the activity: not retried."""
    w.outcome(w.start_activity(schedule_to_start_timeout=1))


@scenario
def timeout_start_to_close(w: Wire) -> None:
    """Start-to-close of the only attempt; the worker comes late."""
    a = w.start_activity(start_to_close_timeout=1, retry_policy=ONCE)
    task = w.poll_activity()
    w.outcome(a)
    w.complete_activity(task, "late", may_fail=True)


@scenario
def timeout_start_to_close_retried(w: Wire) -> None:
    """A start-to-close time-out is retried; the old token is dead."""
    a = w.start_activity(start_to_close_timeout=2.5, retry_policy=RETRY_FAST)
    old = w.poll_activity()
    new = w.poll_activity()
    w.describe_activity(a)
    for method in ("RespondActivityTaskCompleted", "RespondActivityTaskFailed", "RespondActivityTaskCanceled", "RecordActivityTaskHeartbeat"):
        w.expect_error(method, task_token=old.task_token)
    w.complete_activity(new, "new")


@scenario
def timeout_schedule_to_close(w: Wire) -> None:
    """Schedule-to-close: nobody took it, an attempt runs, and a second attempt runs after a failure."""
    idle = w.start_activity("idle", start_to_close_timeout=None, schedule_to_close_timeout=1)
    running = w.start_activity("running", task_queue=w.id("q1"), start_to_close_timeout=None, schedule_to_close_timeout=1.5)
    w.poll_activity(w.id("q1"))
    second = w.start_activity("second", task_queue=w.id("q2"), start_to_close_timeout=5, schedule_to_close_timeout=3, retry_policy=RETRY_FAST)
    w.fail_activity(w.poll_activity(w.id("q2")), "first")
    w.poll_activity(w.id("q2"))
    for a in (idle, running, second):
        w.outcome(a)


@scenario
def timeout_heartbeat(w: Wire) -> None:
    """A heartbeat time-out of the only attempt keeps the details of the last heartbeat."""
    a = w.start_activity(heartbeat_timeout=1, retry_policy=ONCE)
    task = w.poll_activity()
    w.heartbeat(task, "progress", 3)
    w.outcome(a)
    w.heartbeat(task, may_fail=True)


@scenario
def timeout_heartbeat_retried(w: Wire) -> None:
    """After a heartbeat time-out the next attempt receives the details."""
    a = w.start_activity(heartbeat_timeout=1.5, retry_policy=RETRY_FAST)
    w.heartbeat(w.poll_activity(), "progress")
    task = w.poll_activity()
    w.describe_activity(a)
    w.complete_activity(task)


@scenario
def heartbeats_keep_alive(w: Wire) -> None:
    """Heartbeats within their time-out keep an attempt alive past it; they are counted."""
    a = w.start_activity(heartbeat_timeout=2.5)
    task = w.poll_activity()
    for i in range(3):
        w.sleep(1)
        w.heartbeat(task, i)
    w.describe_activity(a)
    w.complete_activity(task, "alive")


@scenario
def non_retryable_timeout_type(w: Wire) -> None:
    """TemporalTimeout:StartToClose among the types that are not retried."""
    a = w.start_activity(start_to_close_timeout=1, retry_policy={"non_retryable_error_types": ["TemporalTimeout:StartToClose"]})
    w.poll_activity()
    w.outcome(a)


# -- heartbeats ------------------------------------------------------------------------------------------------
@scenario
def heartbeat_details(w: Wire) -> None:
    """Details of a heartbeat, and those sent with a failure, go to the next attempt; describe shows them if asked."""
    a = w.start_activity(retry_policy=RETRY_FAST)
    task = w.poll_activity()
    w.heartbeat(task, "one")
    w.call("DescribeActivityExecution", **a)
    w.describe_activity(a)
    w.fail_activity(task)
    task = w.poll_activity()
    w.fail_activity(task, last_heartbeat_details=["two"])
    task = w.poll_activity()
    w.heartbeat(task)
    w.fail_activity(task)
    w.complete_activity(w.poll_activity())


@scenario
def describe_shows_what_is_asked(w: Wire) -> None:
    """Input, outcome, last failure and heartbeat details are shown only if asked for."""
    a = w.start_activity(input=["in"], retry_policy=RETRY_FAST)
    task = w.poll_activity()
    w.heartbeat(task, "hb")
    w.fail_activity(task)
    w.complete_activity(w.poll_activity(), "out")
    w.call("DescribeActivityExecution", activity_id=a.activity_id)
    for part in ("include_input", "include_outcome", "include_last_failure", "include_heartbeat_details"):
        w.call("DescribeActivityExecution", **a, **{part: True})


# -- by id -----------------------------------------------------------------------------------------------------
@scenario
def by_id(w: Wire) -> None:
    """Heartbeat, failure, cancellation and completion by id: the workflow id is empty, the run id may be."""
    a = w.start_activity(retry_policy=RETRY_FAST)
    w.poll_activity()
    w.call("RecordActivityTaskHeartbeatById", **a, details=["hb"])
    w.call("RecordActivityTaskHeartbeatById", activity_id=a.activity_id, details=["hb2"])
    w.call("RespondActivityTaskFailedById", activity_id=a.activity_id, failure=c.failure("by id"))
    w.poll_activity()
    w.expect_error("RespondActivityTaskCanceledById", **a, details=["no"])
    w.call("RespondActivityTaskCompletedById", activity_id=a.activity_id, result=["by id"])
    w.expect_error("RespondActivityTaskCompletedById", activity_id=a.activity_id, result=["again"])


@scenario
def by_id_not_started(w: Wire) -> None:
    """Of the calls by id only a completion is taken for an activity that nobody works on."""
    a = w.start_activity()
    for method in ("RecordActivityTaskHeartbeatById", "RespondActivityTaskFailedById", "RespondActivityTaskCanceledById"):
        w.expect_error(method, **a)
    w.call("RespondActivityTaskCompletedById", **a, result=["forced"], identity="someone")
    w.outcome(a)
    w.no_activity_task()


@scenario
def by_id_errors(w: Wire) -> None:
    """Calls by id that name nothing."""
    a = w.start_activity()
    w.poll_activity()
    for method in ("RespondActivityTaskCompletedById", "RespondActivityTaskFailedById", "RespondActivityTaskCanceledById",
                   "RecordActivityTaskHeartbeatById"):
        w.expect_error(method, activity_id="")
        w.expect_error(method, activity_id=w.id("nobody"))
        w.expect_error(method, activity_id=a.activity_id, run_id="11111111-2222-4333-8444-555555555555")
        w.expect_error(method, activity_id=a.activity_id, workflow_id="no-such")


# -- cancel ----------------------------------------------------------------------------------------------------
@scenario
def cancel_not_started(w: Wire) -> None:
    """An activity that nobody works on is cancelled at once; the reason becomes its details."""
    a = w.start_activity()
    w.call("RequestCancelActivityExecution", **a, reason="not needed", identity="me")
    w.outcome(a)
    w.no_activity_task()


@scenario
def cancel_in_backoff(w: Wire) -> None:
    """An activity that waits for its retry is cancelled at once too; without a reason its detail is an empty text."""
    a = w.start_activity(retry_policy=RETRY_SLOW)
    w.fail_activity(w.poll_activity(), "first")
    w.call("RequestCancelActivityExecution", **a)
    w.outcome(a)


@scenario
def cancel_started(w: Wire) -> None:
    """The worker learns of the cancellation by a heartbeat, and ends it with details."""
    a = w.start_activity()
    task = w.poll_activity()
    w.heartbeat(task)
    w.call("RequestCancelActivityExecution", **a, reason="why", identity="me")
    w.describe_activity(a)
    w.heartbeat(task)
    w.cancel_activity(task, "bye", identity="worker 2")
    w.outcome(a)


@scenario
def cancel_is_only_asked(w: Wire) -> None:
    """After a cancel request the worker may complete, or fail without a retry, or run into a time-out."""
    for i, end in enumerate(("complete", "fail", "time out")):
        a = w.start_activity(f"a{i}", task_queue=w.id(f"q{i}"), start_to_close_timeout=1 if end == "time out" else 60, retry_policy=RETRY_FAST)
        task = w.poll_activity(w.id(f"q{i}"))
        w.call("RequestCancelActivityExecution", **a)
        if end == "complete":
            w.complete_activity(task, "done")
        elif end == "fail":
            w.fail_activity(task)
        w.outcome(a)


@scenario
def cancel_not_asked(w: Wire) -> None:
    """A worker cannot cancel what nobody asked to cancel."""
    a = w.start_activity()
    task = w.poll_activity()
    w.cancel_activity(task, "early", may_fail=True)
    w.describe_activity(a)


@scenario
def cancel_request_ids(w: Wire) -> None:
    """A repeated request is taken once; a second one is refused while the first is pending, and after the end."""
    a = w.start_activity()
    task = w.poll_activity()
    first, second = w.request_id(), w.request_id()
    w.call("RequestCancelActivityExecution", **a, request_id=first)
    w.call("RequestCancelActivityExecution", **a, request_id=first)
    w.expect_error("RequestCancelActivityExecution", **a, request_id=second)
    w.cancel_activity(task)
    w.call("RequestCancelActivityExecution", **a, request_id=first, may_fail=True)
    w.expect_error("RequestCancelActivityExecution", **a, request_id=second)


# -- terminate, delete -------------------------------------------------------------------------------------------
@scenario
def terminate(w: Wire) -> None:
    """Termination ends an activity at once; the worker's token is dead."""
    a = w.start_activity(retry_policy=RETRY_FAST)
    task = w.poll_activity()
    w.call("TerminateActivityExecution", **a, reason="enough", identity="me")
    w.outcome(a)
    w.heartbeat(task, may_fail=True)
    w.complete_activity(task, may_fail=True)


@scenario
def terminate_request_ids(w: Wire) -> None:
    """A repeated termination is taken once, another one is refused; so is that of a completed activity."""
    a = w.start_activity()
    first = w.request_id()
    w.call("TerminateActivityExecution", **a, request_id=first)
    w.call("TerminateActivityExecution", **a, request_id=first)
    w.expect_error("TerminateActivityExecution", **a)
    b = w.start_activity("b")
    w.call("RespondActivityTaskCompletedById", **b)
    w.expect_error("TerminateActivityExecution", **b)


@scenario
def delete(w: Wire) -> None:
    """Deleted activities are gone, running or closed, and their id is free."""
    running, closed = w.start_activity("running"), w.start_activity("closed", task_queue=w.id("q2"))
    w.complete_activity(w.poll_activity(w.id("q2")))
    for a in (running, closed):
        w.call("DeleteActivityExecution", **a)
        w.eventually("DescribeActivityExecution", lambda r: r.code == "NOT_FOUND", **a)
    w.expect_error("DeleteActivityExecution", **closed)
    w.start_activity("closed", id_reuse_policy="REJECT_DUPLICATE")


@scenario
def unknown_ids(w: Wire) -> None:
    """Every call for an activity that does not exist, or whose run does not."""
    a = w.start_activity()
    for method in ("DescribeActivityExecution", "PollActivityExecution", "RequestCancelActivityExecution", "TerminateActivityExecution",
                   "DeleteActivityExecution", "PauseActivityExecution", "UnpauseActivityExecution", "ResetActivityExecution"):
        w.expect_error(method, activity_id=w.id("nobody"))
        w.expect_error(method, activity_id=a.activity_id, run_id="11111111-2222-4333-8444-555555555555")


@scenario
def malformed_ids(w: Wire) -> None:
    """Empty and overlong activity ids, run ids that are none, overlong request ids, identities and reasons."""
    long = "x" * 1001
    for method in ("DescribeActivityExecution", "PollActivityExecution", "RequestCancelActivityExecution", "TerminateActivityExecution",
                   "DeleteActivityExecution", "PauseActivityExecution", "UnpauseActivityExecution", "ResetActivityExecution",
                   "UpdateActivityExecutionOptions"):
        faults = [{"activity_id": ""}, {"activity_id": long}, {"run_id": "no-uuid"}]
        if method not in ("DescribeActivityExecution", "PollActivityExecution", "DeleteActivityExecution"):
            faults += [{"request_id": long}, {"identity": long}]
        if method in ("RequestCancelActivityExecution", "TerminateActivityExecution", "PauseActivityExecution"):
            faults.append({"reason": BIG})
        for fault in faults:
            w.expect_error(method, **{"activity_id": "a", **fault})


# -- long polls ------------------------------------------------------------------------------------------------
@scenario
def outcome_waits(w: Wire) -> None:
    """PollActivityExecution waits for the end; several may wait, with and without the run id."""
    a = w.start_activity()
    polls = [w.begin("PollActivityExecution", **a), w.begin("PollActivityExecution", activity_id=a.activity_id)]
    w.settle(polls[0], 0.3)
    task = w.poll_activity()
    w.note(waiting=[not p.done() for p in polls])
    w.complete_activity(task, "out")
    for p in polls:
        p.result()


@scenario
def outcome_not_yet(w: Wire) -> None:
    """A wait that is over before the activity is answers nothing, a second before the caller's deadline."""
    a = w.start_activity()
    w.outcome(a, timeout=2)
    w.outcome(a, timeout=0.9)


@scenario
def outcome_of_the_current_run(w: Wire) -> None:
    """Without a run id the outcome is that of the current run."""
    first = w.start_activity()
    w.complete_activity(w.poll_activity(), "first")
    second = w.start_activity()
    p = w.begin("PollActivityExecution", activity_id=first.activity_id)
    w.settle(p, 0.3)
    w.complete_activity(w.poll_activity(), "second")
    p.result()
    w.outcome(first)
    w.outcome(second.any)


@scenario
def state_long_poll(w: Wire) -> None:
    """With the token of the last answer a description waits until something has changed."""
    a = w.start_activity(retry_policy=RETRY_SLOW)
    token = w.call("DescribeActivityExecution", **a).long_poll_token
    tasks = []
    for change in (lambda: tasks.append(w.poll_activity()), lambda: w.heartbeat(tasks[0], "hb"), lambda: w.fail_activity(tasks[0]),
                   lambda: w.call("TerminateActivityExecution", **a)):
        p = w.begin("DescribeActivityExecution", **a, long_poll_token=token)
        w.settle(p, 0.3)
        w.note(waits=not p.done())
        change()
        token = p.result().long_poll_token
    w.call("DescribeActivityExecution", **a, long_poll_token=token, timeout=2)


@scenario
def state_long_poll_behind(w: Wire) -> None:
    """A token of an older state is answered at once with the present one."""
    a = w.start_activity()
    token = w.call("DescribeActivityExecution", **a).long_poll_token
    task = w.poll_activity()
    w.heartbeat(task)
    w.call("DescribeActivityExecution", **a, long_poll_token=token)


@scenario
def state_long_poll_errors(w: Wire) -> None:
    """Tokens without a run id, of another activity, and such as are none."""
    a, b = w.start_activity("a"), w.start_activity("b")
    token = w.call("DescribeActivityExecution", **a).long_poll_token
    w.expect_error("DescribeActivityExecution", activity_id=a.activity_id, long_poll_token=token)
    w.expect_error("DescribeActivityExecution", **b, long_poll_token=token)
    w.expect_error("DescribeActivityExecution", **a, long_poll_token=b"no token")


# -- lists -----------------------------------------------------------------------------------------------------
def _zoo(w: Wire) -> object:
    """One activity in each status, all of the type that names this scenario. -> the filter for them"""
    kind = w.id("Zoo")
    for status in ("running", "completed", "failed", "canceled", "terminated", "timed-out", "paused"):
        q = w.id(status)
        a = w.start_activity(status, activity_type=kind, task_queue=q, retry_policy=ONCE, search_attributes={"CustomKeywordField": status},
                             start_to_close_timeout=1 if status == "timed-out" else 60)
        if status in ("completed", "failed", "timed-out"):
            task = w.poll_activity(q)
            if status == "completed":
                w.complete_activity(task)
            elif status == "failed":
                w.fail_activity(task)
        elif status != "running":
            w.call({"canceled": "RequestCancel", "terminated": "Terminate", "paused": "Pause"}[status] + "ActivityExecution", **a)
        if status == "timed-out":
            w.outcome(a)
    scope = f"ActivityType = '{kind}'"
    w.list_activities(f"{scope} AND ExecutionStatus != 'Running'", 6)
    w.list_activities(f"{scope} AND ExecutionStatus = 'Running'", 1)
    return scope


@scenario(timeout_s=60)
def list_by_status(w: Wire) -> None:
    """The words for each status in a query, and which list as running."""
    scope = _zoo(w)
    for s in ("Running", "Completed", "Failed", "Canceled", "Terminated", "TimedOut", "Paused", "running", "Scheduled", "ContinuedAsNew",
              "ACTIVITY_EXECUTION_STATUS_RUNNING"):
        w.found_activities(f"ExecutionStatus = '{s}'", scope)
    w.found_activities("ExecutionStatus = 1", scope)
    w.found_activities("ExecutionStatus IN ('Running', 'Failed')", scope)
    w.call("CountActivityExecutions", query=f"{scope} GROUP BY ExecutionStatus")
    w.call("CountActivityExecutions", query=scope)


@scenario
def list_row(w: Wire) -> None:
    """What a list tells of a running and of a closed activity."""
    kind = w.id("Kind")
    for id in ("running", "closed"):
        w.start_activity(id, activity_type=kind, task_queue=w.id(id), start_delay=0,
                         search_attributes={"CustomKeywordField": "k", "CustomIntField": 5}, user_metadata={"summary": "s"})
    w.complete_activity(w.poll_activity(w.id("closed")))
    w.list_activities(f"ActivityType = '{kind}' AND ExecutionStatus = 'Completed'", 1)
    w.list_activities(f"ActivityType = '{kind}' AND ExecutionStatus = 'Running'", 1)


@scenario(timeout_s=60)
def list_queries(w: Wire) -> None:
    """Which attributes of an activity a query may name, and how."""
    kind = w.id("Kind")
    a = w.start_activity("one", activity_type=kind, search_attributes={"CustomKeywordField": "k1", "CustomIntField": 1, "CustomBoolField": True,
                                                                       "CustomKeywordListField": ["x", "y"], "CustomTextField": "some words"})
    w.start_activity("two", activity_type=kind, task_queue=w.id("q2"), search_attributes={"CustomKeywordField": "k2", "CustomIntField": 2})
    scope = f"ActivityType = '{kind}'"
    w.list_activities(scope, 2)
    for q in (f"ActivityId = '{a.activity_id}'", f'ActivityId = "{a.activity_id}"', "ActivityId STARTS_WITH 'on'", f"RunId = '{a.run_id}'",
              f"TaskQueue = '{w.tq}'",
              "ActivityType STARTS_WITH 'Ki'", "StartTime > '2020-01-01T00:00:00Z'", "ExecutionTime > '2020-01-01T00:00:00Z'",
              "ScheduleTime > '2020-01-01T00:00:00Z'", "CloseTime IS NULL", "CloseTime IS NOT NULL", "ExecutionDuration > 0",
              "StateTransitionCount > 0", "HistoryLength = 0", "HistorySizeBytes > 0", "ExecutionStatus = 'Running'", "Attempt = 1",
              "CustomKeywordField = 'k1'", "CustomIntField >= 2", "CustomBoolField = true", "CustomKeywordListField = 'x'",
              "CustomTextField = 'words'", "CustomKeywordField = 'k1' OR CustomIntField = 2", "NOT CustomIntField = 1",
              f"WorkflowId = '{a.activity_id}'", "WorkflowType = 'x'", "TemporalPauseInfo IS NULL", "BuildIds IS NULL", "NoSuchField = 1",
              "ActivityType =", "",
              "ActivityId = 1"):
        w.found_activities(q, scope) if q else w.found_activities(scope)


@scenario
def list_order_and_pages(w: Wire) -> None:
    """Lists are in pages, the newest first; an order cannot be asked for."""
    kind = w.id("Kind")
    for i in range(5):
        w.start_activity(f"a{i}", activity_type=kind)
        w.sleep(0.01)
    query = f"ActivityType = '{kind}'"
    w.list_activities(query, 5)
    token, pages = b"", []
    while token or not pages:
        r = w.quiet("ListActivityExecutions", query=query, page_size=2, next_page_token=token)
        pages.append([w.norm.text(x.activity_id) for x in r.executions])
        token = r.next_page_token
    w.note(pages=pages)
    w.expect_error("ListActivityExecutions", query=query + " ORDER BY StartTime")
    w.expect_error("ListActivityExecutions", query=query, namespace="no-such-namespace")


@scenario
def count_errors(w: Wire) -> None:
    """Counts that are refused."""
    for q in ("GROUP BY ActivityType", "GROUP BY CustomKeywordField", "GROUP BY ExecutionStatus, ActivityType", "NoSuch = 1", "ActivityType ="):
        w.expect_error("CountActivityExecutions", query=q)
    w.expect_error("CountActivityExecutions", query="", namespace="no-such-namespace")


@scenario
def lists_are_apart(w: Wire) -> None:
    """Lists of workflows have no activities, and lists of activities no workflows, whatever they have in common."""
    q = f"TaskQueue = '{w.tq}'"
    w.start("both")
    w.start_activity("both")
    w.list_activities(q, 1)
    w.eventually_list(q, 1)
    w.found(f"WorkflowId = '{w.id('both')}'", q)
    w.call("CountWorkflowExecutions", query=q)
    w.call("CountActivityExecutions", query=q)


@scenario
def search_attributes_by_kind(w: Wire) -> None:
    """Which search attributes a start may set: custom ones and some that the server knows, none that it fills in itself."""
    for name, value in {"TemporalChangeVersion": ["a", "b"], "BuildIds": ["x"], "TemporalPauseInfo": ["x"], "ActivityType": "x", "ExecutionStatus": "x",
                        "TaskQueue": "x", "StartTime": "2020-01-01T00:00:00Z", "CustomKeywordListField": ["y"]}.items():
        w.start_activity(name, search_attributes={name: value}, may_fail=True)


# -- start delay -------------------------------------------------------------------------------------------------
@scenario
def start_delay(w: Wire) -> None:
    """The first attempt is handed out when the delay is over; until then describe says when that is."""
    a = w.start_activity(start_delay=2.5, input=["in"])
    w.describe_activity(a)
    w.no_activity_task()
    w.complete_activity(w.poll_activity(), "out")


@scenario
def start_delay_moves_timeouts(w: Wire) -> None:
    """Schedule-to-start and schedule-to-close begin with the end of the delay, start-to-close with the attempt."""
    a = w.start_activity("taken", start_delay=2.5, schedule_to_close_timeout=2, start_to_close_timeout=None)
    b = w.start_activity("idle", task_queue=w.id("q2"), start_delay=1, schedule_to_start_timeout=0.5)
    w.complete_activity(w.poll_activity(), "in time")
    w.outcome(a)
    w.outcome(b)


@scenario
def start_delay_retries(w: Wire) -> None:
    """The delay counts for the first attempt only."""
    a = w.start_activity(start_delay=1, retry_policy=RETRY_FAST)
    w.fail_activity(w.poll_activity())
    w.complete_activity(w.poll_activity(timeout=1.5))
    w.describe_activity(a)


# -- operators: pause, unpause, reset, options ----------------------------------------------------------------------
def operate(w: Wire, method: str, act: object, **kw: object) -> Message:
    """PauseActivityExecution and so on, which may fail."""
    return w.call(method + "ActivityExecution", **act, may_fail=True, **kw)


def options(w: Wire, act: object, changes: dict, *paths: str, **kw: object) -> Message:
    return w.call("UpdateActivityExecutionOptions", **act, activity_options=changes, update_mask={"paths": list(paths)}, may_fail=True, **kw)


@scenario
def pause_not_started(w: Wire) -> None:
    """A paused activity is not handed out, also when its task lay in the queue already; unpaused it is."""
    a = w.start_activity()
    operate(w, "Pause", a, reason="why", identity="me")
    w.describe_activity(a)
    w.no_activity_task()
    operate(w, "Unpause", a, reason="go")
    w.complete_activity(w.poll_activity(), "out")


@scenario
def pause_started(w: Wire) -> None:
    """A running attempt learns of the pause by its heartbeat and may still end the activity."""
    a = w.start_activity()
    task = w.poll_activity()
    operate(w, "Pause", a)
    w.describe_activity(a)
    w.heartbeat(task)
    w.complete_activity(task, "anyway")


@scenario
def pause_started_then_fails(w: Wire) -> None:
    """The failure of an attempt whose pause was asked for parks the activity, with the next attempt's number."""
    a = w.start_activity(retry_policy=RETRY_FAST)
    task = w.poll_activity()
    operate(w, "Pause", a)
    w.fail_activity(task, "while paused")
    w.describe_activity(a)
    w.no_activity_task()
    operate(w, "Unpause", a)
    w.complete_activity(w.poll_activity())


@scenario
def pause_taken_back(w: Wire) -> None:
    """Unpaused while the attempt still runs: as if nothing had been."""
    a = w.start_activity(retry_policy=RETRY_FAST)
    task = w.poll_activity()
    operate(w, "Pause", a)
    operate(w, "Unpause", a)
    w.heartbeat(task)
    w.describe_activity(a)
    w.complete_activity(task)


@scenario
def pause_twice(w: Wire) -> None:
    """A repeated request to pause is taken once, even after the activity was unpaused; another one is refused."""
    a = w.start_activity()
    first = w.request_id()
    operate(w, "Pause", a, request_id=first)
    operate(w, "Pause", a, request_id=first)
    operate(w, "Pause", a)
    operate(w, "Unpause", a)
    operate(w, "Pause", a, request_id=first)
    w.describe_activity(a)
    operate(w, "Unpause", a)


@scenario
def operate_closed(w: Wire) -> None:
    """What is refused once an activity is closed, and while its cancellation is pending."""
    closed = w.start_activity("closed")
    w.call("RespondActivityTaskCompletedById", **closed)
    cancelling = w.start_activity("cancelling", task_queue=w.id("q2"))
    w.poll_activity(w.id("q2"))
    w.call("RequestCancelActivityExecution", **cancelling)
    for a in (closed, cancelling):
        for method in ("Pause", "Unpause", "Reset"):
            operate(w, method, a)
        options(w, a, {"start_to_close_timeout": 9}, "start_to_close_timeout")


@scenario
def reset_in_backoff(w: Wire) -> None:
    """A reset hands an activity that waits for its retry out at once, as attempt 1, with or without its heartbeat's details."""
    for i, kw in enumerate(({}, {"reset_heartbeat": True})):
        a = w.start_activity(f"a{i}", task_queue=w.id(f"q{i}"), retry_policy=RETRY_SLOW)
        task = w.poll_activity(w.id(f"q{i}"))
        w.heartbeat(task, "hb")
        w.fail_activity(task, "first")
        operate(w, "Reset", a, **kw)
        w.complete_activity(w.poll_activity(w.id(f"q{i}")))


@scenario
def reset_started(w: Wire) -> None:
    """A running attempt learns of the reset by its heartbeat; when it fails the activity begins anew, at once."""
    a = w.start_activity(retry_policy={"initial_interval": 0.2, "backoff_coefficient": 500.0})
    w.fail_activity(w.poll_activity(), "first")
    task = w.poll_activity()
    operate(w, "Reset", a)
    operate(w, "Reset", a)
    w.describe_activity(a)
    w.heartbeat(task, "hb")
    w.fail_activity(task, "second")
    task = w.poll_activity()
    w.complete_activity(task, "anew")


@scenario
def reset_started_ends(w: Wire) -> None:
    """An attempt that is to be reset may complete; if it fails the activity begins anew, whatever failure it names."""
    for i, end in enumerate(("complete", "fail")):
        a = w.start_activity(f"a{i}", task_queue=w.id(f"q{i}"), retry_policy=ONCE)
        task = w.poll_activity(w.id(f"q{i}"))
        operate(w, "Reset", a)
        if end == "complete":
            w.complete_activity(task, "done")
        else:
            w.fail_activity(task, non_retryable=True)


@scenario
def reset_paused(w: Wire) -> None:
    """A reset ends a pause unless it is to be kept."""
    a = w.start_activity(retry_policy=RETRY_SLOW)
    w.fail_activity(w.poll_activity())
    operate(w, "Pause", a)
    operate(w, "Reset", a, keep_paused=True)
    w.describe_activity(a)
    operate(w, "Reset", a)
    w.complete_activity(w.poll_activity())


@scenario
def update_options(w: Wire) -> None:
    """Each option by its path; the answer has all of them, brought in line with each other."""
    a = w.start_activity()
    for changes, *paths in (({"start_to_close_timeout": 33}, "start_to_close_timeout"), ({"schedule_to_close_timeout": 20}, "schedule_to_close_timeout"),
                            ({"schedule_to_start_timeout": 50}, "schedule_to_start_timeout"), ({"heartbeat_timeout": 40}, "heartbeat_timeout"),
                            ({"task_queue": w.id("q2")}, "task_queue.name"), ({"priority": {"priority_key": 2}}, "priority"),
                            ({"priority": {"fairness_key": "f"}}, "priority.fairness_key"), ({"retry_policy": {"maximum_attempts": 3}}, "retry_policy"),
                            ({"retry_policy": {"initial_interval": 5, "maximum_interval": 6}}, "retry_policy.initial_interval", "retry_policy.maximum_interval"),
                            ({"start_to_close_timeout": 1, "heartbeat_timeout": 1}, "heartbeat_timeout")):
        options(w, a, changes, *paths)
    w.no_activity_task()
    w.poll_activity(w.id("q2"))


@scenario
def update_options_errors(w: Wire) -> None:
    """Changes that are refused."""
    a = w.start_activity()
    for changes, *paths in (({"start_to_close_timeout": -1}, "start_to_close_timeout"), ({"start_to_close_timeout": 5}, "no_such"),
                            ({"start_to_close_timeout": 5},), (None, "start_to_close_timeout"), ({}, "start_to_close_timeout"),
                            ({"task_queue": ""}, "task_queue.name"), ({"task_queue": "q"}, "task_queue"),
                            ({"retry_policy": {"backoff_coefficient": 0.5}}, "retry_policy.backoff_coefficient"),
                            ({"retry_policy": {"initial_interval": 500}}, "retry_policy.initial_interval"),
                            ({"priority": {"priority_key": -1}}, "priority.priority_key"), ({"start_delay": 5}, "startDelay"),
                            ({"start_delay": -5}, "start_delay"), ({"start_delay": 5}, "start_delay"),
                            ({"start_to_close_timeout": 0}, "start_to_close_timeout")):
        options(w, a, changes, *paths)
    w.call("UpdateActivityExecutionOptions", **a, activity_options={"start_to_close_timeout": 5}, may_fail=True)
    options(w, a, None, "start_to_close_timeout", restore_original=True)


@scenario
def restore_options(w: Wire) -> None:
    """The options of the start come back, by an update or by a reset."""
    a = w.start_activity(heartbeat_timeout=3)
    for _ in range(2):
        options(w, a, {"start_to_close_timeout": 33, "heartbeat_timeout": 22}, "start_to_close_timeout", "heartbeat_timeout")
        w.call("UpdateActivityExecutionOptions", **a, restore_original=True)
    options(w, a, {"start_to_close_timeout": 33}, "start_to_close_timeout")
    operate(w, "Reset", a, restore_original_options=True)
    w.describe_activity(a)


@scenario
def update_options_started(w: Wire) -> None:
    """Time-outs of a running attempt change with the options; its token stays good."""
    a = w.start_activity("shorter", retry_policy=ONCE)
    b = w.start_activity("longer", task_queue=w.id("q2"), start_to_close_timeout=2, retry_policy=ONCE)
    w.poll_activity()
    task = w.poll_activity(w.id("q2"))
    options(w, b, {"start_to_close_timeout": 20}, "start_to_close_timeout")
    options(w, a, {"start_to_close_timeout": 2.5}, "start_to_close_timeout")
    w.outcome(a)
    w.complete_activity(task, "in time")


@scenario
def update_start_delay(w: Wire) -> None:
    """The delay can be changed until it is over."""
    a = w.start_activity(start_delay=100)
    options(w, a, {"start_delay": 0}, "start_delay")
    w.complete_activity(w.poll_activity())
    b = w.start_activity("b")
    options(w, b, {"start_delay": 50}, "start_delay")


# -- batches -------------------------------------------------------------------------------------------------------
@scenario(timeout_s=40)
def batch_terminate(w: Wire) -> None:
    """Terminate all activities of a query; closed ones are none of them."""
    kind = w.id("Kind")
    a, b = (w.start_activity(id, activity_type=kind) for id in ("a", "b"))
    w.call("RespondActivityTaskCompletedById", **b)
    w.list_activities(f"ActivityType = '{kind}' AND ExecutionStatus = 'Completed'", 1)
    w.list_activities(f"ActivityType = '{kind}' AND ExecutionStatus = 'Running'", 1)
    w.activity_batch(visibility_query=f"ActivityType = '{kind}'", terminate_activities_operation={"identity": "me", "reason": "batch"})
    w.outcome(a)


@scenario(timeout_s=40)
def batch_cancel(w: Wire) -> None:
    """Cancel a list of activities: with and without run id, one closed, one unknown."""
    a, b, closed = (w.start_activity(id) for id in ("a", "b", "closed"))
    w.call("RespondActivityTaskCompletedById", **closed)
    w.activity_batch(target_executions=[{"type": "ACTIVITY", "business_id": x.activity_id, "run_id": x.run_id}
                                        for x in (a, b.any, closed)] + [{"type": "ACTIVITY", "business_id": w.id("nobody")}],
                     cancel_activities_operation={"identity": "me", "reason": "batch"})


@scenario(timeout_s=40)
def batch_delete(w: Wire) -> None:
    """Delete running and closed activities, named in the older field."""
    a, b = w.start_activity("a"), w.start_activity("b")
    w.call("RespondActivityTaskCompletedById", **b)
    w.activity_batch(executions=[{"workflow_id": x.activity_id, "run_id": x.run_id} for x in (a, b)], delete_activities_operation={})
    for x in (a, b):
        w.eventually("DescribeActivityExecution", lambda r: r.code == "NOT_FOUND", **x)


@scenario
def batch_errors(w: Wire) -> None:
    """A batch names targets of the kind that its operation is for, and only in one way."""
    act, flow = {"type": "ACTIVITY", "business_id": "a"}, {"type": "WORKFLOW", "business_id": "a"}
    for fault in ({"target_executions": [act], "termination_operation": {}}, {"target_executions": [flow], "terminate_activities_operation": {}},
                  {"target_executions": [{"business_id": "a"}], "cancel_activities_operation": {}}, {"delete_activities_operation": {}},
                  {"target_executions": [act], "visibility_query": "ActivityId = 'a'", "delete_activities_operation": {}},
                  {"visibility_query": "ActivityId =", "delete_activities_operation": {}}):
        w.expect_error("StartBatchOperation", job_id=w.id("job"), reason="why", **fault)


# -- limits, links ---------------------------------------------------------------------------------------------------
@scenario(timeout_s=60)
def big_payloads(w: Wire) -> None:
    """Results, failures and heartbeats over the limit end the activity."""
    for i, end in enumerate(("result", "failure", "heartbeat", "cancel")):
        a = w.start_activity(end, task_queue=w.id(f"q{i}"), retry_policy=RETRY_SLOW)
        task = w.poll_activity(w.id(f"q{i}"))
        if end == "result":
            w.complete_activity(task, BIG, may_fail=True)
        elif end == "failure":
            w.fail_activity(task, "x", details=[BIG], may_fail=True)
        elif end == "heartbeat":
            w.heartbeat(task, BIG, may_fail=True)
        else:
            w.call("RequestCancelActivityExecution", **a)
            w.cancel_activity(task, BIG, may_fail=True)


@scenario
def long_failure_between_attempts(w: Wire) -> None:
    """A failure over 4 KiB is cut while the activity retries, and whole as an outcome."""
    a = w.start_activity(retry_policy={"initial_interval": 1.5, "maximum_attempts": 2})
    w.fail_activity(w.poll_activity(), "m" * 6000)
    w.describe_activity(a)
    w.fail_activity(w.poll_activity(), "n" * 6000)


@scenario
def links(w: Wire) -> None:
    """Links of the start are shown by describe; on a conflict they are added if asked for."""
    link = lambda id: {"workflow_event": {"namespace": w.namespace, "workflow_id": id, "run_id": "11111111-2222-4333-8444-555555555555",  # noqa: E731
                                          "event_ref": {"event_id": 1, "event_type": "WORKFLOW_EXECUTION_STARTED"}}}
    a = w.start_activity(links=[link("one")])
    w.start_activity(id_conflict_policy="USE_EXISTING", links=[link("two")])
    w.start_activity(id_conflict_policy="USE_EXISTING", links=[link("three"), link("three")],
                     on_conflict_options={"attach_request_id": True, "attach_links": True})
    w.describe_activity(a)


@scenario
def link_errors(w: Wire) -> None:
    """Too many and too large links, and options for a conflict that make no sense."""
    job = lambda id: {"batch_job": {"job_id": id}}  # noqa: E731
    for fault in ({"links": [job(f"j{i}") for i in range(11)]}, {"links": [job("j" * 5000)]}, {"links": [{}]}, {"links": [{"workflow_event": {}}]},
                  {"on_conflict_options": {"attach_completion_callbacks": True}}, {"on_conflict_options": {"attach_request_id": True}},
                  {"on_conflict_options": {"attach_links": True}, "links": [job("j")], "id_conflict_policy": "USE_EXISTING"}):
        w.call("StartActivityExecution", **w.activity_request(), **fault, may_fail=True)


@scenario(needs=["closed_activity_callbacks"])
def callbacks_are_off(w: Wire) -> None:
    """Completion callbacks are refused by a default server."""
    w.expect_error("StartActivityExecution", **w.activity_request(completion_callbacks=[{"nexus": {"url": "temporal://system"}}]))


@scenario(needs=["http"])
def http_api(w: Wire) -> None:
    """The HTTP API: start, describe, list, count, outcome, cancel, terminate."""
    path = f"/api/v1/namespaces/{w.namespace}"
    _status, _answer = w.http("POST", f"{path}/activities/{w.id('a')}", {
        "activityType": {"name": "Act"}, "taskQueue": {"name": w.tq}, "startToCloseTimeout": "10s", "input": ["in"], "requestId": "r1"})
    w.http("GET", f"{path}/activities/{w.id('a')}?includeInput=true")
    w.complete_activity(w.poll_activity(), "out")
    w.http("GET", f"{path}/activities/{w.id('a')}/outcome")
    w.start_activity("b")
    w.http("POST", f"{path}/activities/{w.id('b')}/cancel", {"reason": "r"})
    w.http("POST", f"{path}/activities/{w.id('b')}/terminate", {"reason": "r"})
    w.http("GET", f"{path}/activities/{w.id('nobody')}")
    w.list_activities(f"TaskQueue = '{w.tq}' AND ExecutionStatus != 'Running'", 2)
    w.http("GET", f"{path}/activity-count?query=TaskQueue%3D%27{w.tq}%27")


# -- callbacks: a server whose dynamic config has activity.enableCallbacks=true and lets callbacks go to 127.0.0.1 (README, "Other servers") ------
CALLBACKS = {"needs": ["activity_callbacks"]}


def callback(outside: Outside, path: str = "/done") -> dict:
    return {"nexus": {"url": outside.url + path, "header": {"x-mine": "1"}}}


@scenario(**CALLBACKS)
def callbacks_told(w: Wire) -> None:
    """A closed activity tells its callbacks, whatever its end: a result, a failure, a cancellation."""
    for end in ("completed", "failed", "cancelled", "terminated"):
        o = w.outside(end)
        a = w.start_activity(end, task_queue=w.id(end), completion_callbacks=[callback(o)])
        w.describe_activity(a)
        if end in ("completed", "failed"):
            task = w.poll_activity(w.id(end))
            w.complete_activity(task, "out", "second") if end == "completed" else w.fail_activity(task, non_retryable=True)
        else:
            w.call({"cancelled": "RequestCancel", "terminated": "Terminate"}[end] + "ActivityExecution", **a, reason="r")
        o.take().answer()
        w.await_callbacks(a, "SUCCEEDED")


@scenario(**CALLBACKS)
def callback_retried(w: Wire) -> None:
    """A callback that is answered with an error is tried again after a second; one that is refused is given up."""
    o, refusing = w.outside("busy"), w.outside("refusing")
    a = w.start_activity(completion_callbacks=[callback(o)])
    b = w.start_activity("b", completion_callbacks=[callback(refusing)])
    for x in (a, b):
        w.call("RespondActivityTaskCompletedById", **x)
    o.take().answer(503)
    o.take().answer()
    w.await_callbacks(a, "SUCCEEDED")
    refusing.take().answer(400)
    w.await_callbacks(b, "FAILED")


@scenario(**CALLBACKS)
def callback_attached(w: Wire) -> None:
    """A second start may add its callback to the running activity, once for each request id; never to a closed one."""
    o = w.outside("late")
    a = w.start_activity()
    more = {"id_conflict_policy": "USE_EXISTING", "completion_callbacks": [callback(o)]}
    attach = {"on_conflict_options": {"attach_request_id": True, "attach_completion_callbacks": True}}
    w.start_activity(**more)
    rid = w.request_id()
    for _ in range(2):
        w.start_activity(**more, **attach, request_id=rid)
    w.describe_activity(a)
    w.call("RespondActivityTaskCompletedById", **a, result=["out"])
    o.take().answer()
    w.await_callbacks(a, "SUCCEEDED")
    w.start_activity(**more, **attach, request_id=rid, id_reuse_policy="REJECT_DUPLICATE", may_fail=True)


@scenario(**CALLBACKS)
def callback_errors(w: Wire) -> None:
    """Callbacks that are refused."""
    for cb in ({}, {"nexus": {}}, {"nexus": {"url": "no url"}}, {"nexus": {"url": "ftp://host/x"}}, {"nexus": {"url": "http:///x"}},
               {"nexus": {"url": "http://127.0.0.1:1/" + "x" * 1000}}, {"nexus": {"url": "http://127.0.0.1:1/x", "header": {"k": "v" * 9000}}},
               {"internal": {"data": b"x"}}):
        w.expect_error("StartActivityExecution", **w.activity_request(completion_callbacks=[cb]))
