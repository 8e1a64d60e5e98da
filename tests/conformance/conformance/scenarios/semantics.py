"""Where two features meet: resets, batches, pauses, versions, updates and lists."""
from conformance import commands as c
from conformance import scenario
from conformance.deployments import Deployment
from conformance.proto import message
from conformance.wire import Run, Wire

# A namespace runs one batch at a time, so the batches of both areas take the same lock.
from conformance_scenarios.batch import alone, finished, fleet, kind, query
from conformance_scenarios.batch import start as start_batch
from google.protobuf.message import Message

PAUSE = ["workflow_pause"]
BACKOFF = ["first_workflow_task_backoff", "backoff_start_interval"]  # of a run that continues a short one: depends on the machine's speed
WORKFLOW = ("WORKFLOW",)


def reset(w: Wire, run: Run, event_id: int = 4, **kw: object) -> Run:
    answer = w.call("ResetWorkflowExecution", workflow_execution=run, reason="r", workflow_task_finish_event_id=event_id, **kw)
    w.norm.run(answer.run_id, run.workflow_id)
    return Run(run.workflow_id, answer.run_id)


def described(w: Wire, run: Run) -> Message:
    """Unrecorded, for scenarios that show a few fields of it."""
    return w.quiet("DescribeWorkflowExecution", execution=run)


def run_batch(w: Wire, **kw: object) -> None:
    with alone(w):
        finished(w, start_batch(w, **kw))


def batch_reset(w: Wire, run: Run, options: dict, **kw: object) -> Run:
    """Returns the run that is current afterwards."""
    run_batch(w, executions=[run], reset_operation={"identity": "me", "options": options, **kw})
    current = w.await_workflow("wf")
    w.note(current=w.norm.text(current.run_id))
    return current


# -- resets and the execution timeout ---------------------------------------------------------------------
TIMEOUT_S = 3


def timed_out(w: Wire) -> Run:
    run = w.start(workflow_execution_timeout=TIMEOUT_S)
    w.turn()
    w.await_closed(run)
    return run


@scenario
def reset_after_execution_timeout(w: Wire) -> None:
    """A workflow that reached its execution timeout runs again after a reset."""
    new = reset(w, timed_out(w))
    w.sleep(0.3)  # a deadline that has passed would close it meanwhile
    w.complete(w.poll_workflow(timeout=TIMEOUT_S), c.complete())
    w.await_closed(new)


@scenario
def batch_reset_after_execution_timeout(w: Wire) -> None:
    """After a batch reset such a workflow times out again, when the whole timeout has passed once more."""
    new = batch_reset(w, timed_out(w), {"first_workflow_task": {}})
    w.await_closed(new)
    events = w.events(new)
    lived_ms = events[-1].event_time.ToMilliseconds() - events[3].event_time.ToMilliseconds()
    w.note(had_the_whole_timeout=lived_ms >= TIMEOUT_S * 1000 - 200)


@scenario(ignore=BACKOFF)
def reset_renews_execution_deadline(w: Wire) -> None:
    """The execution deadline counts from the reset, and a run that continues the new one inherits it."""
    def deadline_ms(run: Run) -> int:
        return described(w, run).workflow_extended_info.execution_expiration_time.ToMilliseconds()

    run = w.start(workflow_execution_timeout=1000)
    w.turn()
    w.sleep(1)
    new = reset(w, run)
    w.turn(c.continue_as_new())
    following = w.current()
    w.await_event(following, "WORKFLOW_TASK_SCHEDULED")
    w.note(renewed=deadline_ms(new) - deadline_ms(run) >= 1000, inherited=deadline_ms(following) == deadline_ms(new))


# -- other resets -----------------------------------------------------------------------------------------
@scenario(ignore=BACKOFF)
def reset_after_current_run_deleted(w: Wire) -> None:
    """An earlier run can be reset by its run id after the current run was deleted, and the new run is current."""
    first = w.start()
    w.turn(c.continue_as_new())
    w.turn(c.continue_as_new())
    last = w.current()
    w.quiet("DeleteWorkflowExecution", workflow_execution=last)
    w.eventually("DescribeWorkflowExecution", lambda e: e.code == "NOT_FOUND", execution=last)
    w.norm.executions.clear()
    new = reset(w, first)
    w.note(is_current=w.current() == new)
    w.turn(c.complete())


@scenario
def reset_none_reapplies_request_id(w: Wire) -> None:
    """Reapply type NONE drops a signal, but not the request id that a start attached."""
    run = w.start()
    w.turn()
    w.start(workflow_id_conflict_policy="USE_EXISTING", on_conflict_options={"attach_request_id": True})
    w.signal(run)
    reset(w, run, reset_reapply_type="NONE")


@scenario
def reset_none_reapplies_options(w: Wire) -> None:
    """Reapply type NONE keeps a change of priority too."""
    run = w.start()
    w.turn()
    w.call("UpdateWorkflowExecutionOptions", workflow_execution=run, update_mask={"paths": ["priority"]},
           workflow_execution_options={"priority": {"priority_key": 5}})
    new = reset(w, run, reset_reapply_type="NONE")
    w.note(priority=described(w, new).workflow_execution_info.priority.priority_key)


# -- batch resets -----------------------------------------------------------------------------------------
@scenario
def batch_reset_post_operations(w: Wire) -> None:
    """A batch reset applies its post-reset operations: the new run is pinned."""
    d = Deployment(w, "1", types=WORKFLOW)
    run = w.start()
    w.turn()
    override = {"pinned": {"behavior": "PINNED", "version": d.version("1")}}
    new = batch_reset(w, run, {"first_workflow_task": {}}, post_reset_operations=[{"update_workflow_options": {
        "workflow_execution_options": {"versioning_override": override}, "update_mask": {"paths": ["versioning_override"]}}}])
    w.note(versioning=w.norm.message(described(w, new).workflow_execution_info.versioning_info))


def built(build_id: str) -> dict:
    return {"worker_version_stamp": {"build_id": build_id}}


def on_good_then_bad_build(w: Wire) -> Run:
    """One task on the build `good`, then two on `bad`."""
    run = w.start()
    w.turn(**built("good"))
    for name in ("first", "second"):
        w.signal(run, name)
        w.turn(**built("bad"))
    return run


@scenario
def batch_reset_to_build_id(w: Wire) -> None:
    """A batch reset to a build id goes back to the first task that this build completed."""
    batch_reset(w, on_good_then_bad_build(w), {"build_id": "bad"})


@scenario
def batch_reset_to_build_id_of_version(w: Wire) -> None:
    """The build id may be that of a deployment version."""
    d = Deployment(w, "1", types=WORKFLOW)
    run = w.start()
    w.turn()
    d.current("1")
    w.signal(run)
    d["1"].acting("AUTO_UPGRADE").turn()
    batch_reset(w, run, {"build_id": "1"})


def continued_on_bad_build(w: Wire) -> Run:
    run = on_good_then_bad_build(w)
    w.signal(run, "last")
    w.turn(c.continue_as_new(), **built("bad"))
    w.turn(**built("bad"))
    return w.current()


@scenario(ignore=BACKOFF)
def batch_reset_to_build_id_in_earlier_run(w: Wire) -> None:
    """If the build's first task is in an earlier run of the chain, that run is reset."""
    batch_reset(w, continued_on_bad_build(w), {"build_id": "bad"})


@scenario(ignore=BACKOFF)
def batch_reset_to_build_id_current_run_only(w: Wire) -> None:
    """With current_run_only such a reset fails, as does one to a build that never completed a task."""
    run = continued_on_bad_build(w)
    batch_reset(w, run, {"build_id": "bad", "current_run_only": True})
    batch_reset(w, run, {"build_id": "unknown"})


# -- paused workflows -------------------------------------------------------------------------------------
def pause(w: Wire, run: Run) -> None:
    w.call("PauseWorkflowExecution", workflow_id=run.workflow_id, reason="hold")


def unpause(w: Wire, run: Run) -> None:
    w.call("UnpauseWorkflowExecution", workflow_id=run.workflow_id, reason="go")


def batch_over_running_and_paused(w: Wire, **operation: object) -> None:
    """The histories at the end show that it reached both."""
    _, paused = fleet(w, "running", "paused")
    pause(w, paused)
    w.await_list(f"{query(w)} AND ExecutionStatus = 'Paused'", 1)
    run_batch(w, visibility_query=query(w), **operation)


@scenario(needs=PAUSE)
def batch_signal_reaches_paused(w: Wire) -> None:
    """A batch by query signals paused workflows as well as running ones."""
    batch_over_running_and_paused(w, signal_operation={"signal": "sig", "identity": "me"})


@scenario(needs=PAUSE)
def batch_terminate_reaches_paused(w: Wire) -> None:
    """It terminates them."""
    batch_over_running_and_paused(w, termination_operation={"identity": "me"})


@scenario(needs=PAUSE)
def batch_cancel_reaches_paused(w: Wire) -> None:
    """It requests their cancellation."""
    batch_over_running_and_paused(w, cancellation_operation={"identity": "me"})


@scenario(needs=PAUSE)
def batch_options_reach_paused(w: Wire) -> None:
    """It updates their options."""
    batch_over_running_and_paused(w, update_workflow_options_operation={
        "identity": "me", "workflow_execution_options": {"priority": {"priority_key": 5}}, "update_mask": {"paths": ["priority"]}})


@scenario(needs=PAUSE)
def no_eager_activity_while_paused(w: Wire) -> None:
    """A task that completes during a pause gets no eager activity; the activity is dispatched after the pause."""
    run = w.start()
    task = w.poll_workflow()
    pause(w, run)
    w.complete(task, w.activity("a1", request_eager_execution=True))
    w.no_activity_task()
    unpause(w, run)
    w.poll_activity(timeout=5)


@scenario(needs=PAUSE)
def activity_unpaused_in_paused_workflow(w: Wire) -> None:
    """An activity that is unpaused runs, although its workflow is paused."""
    run = w.start()
    w.turn(w.activity("a1"))
    w.call("PauseActivity", execution=run, id="a1")
    pause(w, run)
    w.call("UnpauseActivity", execution=run, id="a1")
    w.poll_activity(timeout=5)


# -- activities -------------------------------------------------------------------------------------------
def shortened_during_backoff(w: Wire, wait_s: float) -> None:
    run = w.start()
    w.turn(w.activity("a1", schedule_to_close_timeout=1800, retry_policy={"initial_interval": 600}))
    w.fail_activity(w.poll_activity(), "first")
    w.sleep(wait_s)
    w.call("UpdateActivityOptions", execution=run, id="a1", activity_options={"schedule_to_close_timeout": 1},
           update_mask={"paths": ["schedule_to_close_timeout"]})
    w.await_event(run, "ACTIVITY_TASK_TIMED_OUT", timeout=6)


@scenario
def schedule_to_close_shortened_during_backoff(w: Wire) -> None:
    """An activity that waits for its retry times out at a schedule-to-close timeout that was shortened meanwhile."""
    shortened_during_backoff(w, 0)


@scenario
def schedule_to_close_shortened_into_the_past(w: Wire) -> None:
    """It does so too if the new deadline has passed already."""
    shortened_during_backoff(w, 1.1)


def heartbeats_after_poll_by(w: Wire, poller: str) -> None:
    def note_last_worker() -> None:
        w.note(last_worker=described(w, run).pending_activities[0].last_worker_identity)

    run = w.start()
    w.turn(w.activity("a1"))
    task = w.poll_activity(identity=poller)
    note_last_worker()
    for identity in ("first", "second", ""):
        w.heartbeat(task, identity=identity)
        note_last_worker()


@scenario
def heartbeat_identity(w: Wire) -> None:
    """If the poll had no identity, heartbeats name the last worker."""
    heartbeats_after_poll_by(w, "")


@scenario
def heartbeat_identity_after_named_poll(w: Wire) -> None:
    """If the poll had an identity, heartbeats do not replace it."""
    heartbeats_after_poll_by(w, "poller")


@scenario
def activity_use_workflow_build_id(w: Wire) -> None:
    """The scheduled event repeats the command's use_workflow_build_id."""
    w.start()
    w.turn(w.activity("a1", use_workflow_build_id=True))


# -- updates and histories --------------------------------------------------------------------------------
@scenario
def history_pages_include_written_task(w: Wire) -> None:
    """A speculative task that a signal writes between two pages of a history is on the later page."""
    run = w.start()
    w.turn(force_create_new_workflow_task=True)
    w.turn()
    w.begin_update(run)
    page = w.quiet("GetWorkflowExecutionHistory", execution=run, maximum_page_size=3)
    w.note(has_more_pages=bool(page.next_page_token))
    w.signal(run)
    event_ids = [event.event_id for event in page.history.events]
    while page.next_page_token:
        page = w.quiet("GetWorkflowExecutionHistory", execution=run, maximum_page_size=3, next_page_token=page.next_page_token)
        event_ids += [event.event_id for event in page.history.events]
    w.note(event_ids=event_ids)


@scenario
def update_for_unpolled_sticky_queue(w: Wire) -> None:
    """An update's task for a sticky queue that nobody has polled times out, and the history shows that."""
    run = w.start()
    w.turn(sticky_attributes={"worker_task_queue": w.sticky(), "schedule_to_start_timeout": 1})
    update = w.begin_update(run)
    w.sleep(1.5)
    task = w.poll_workflow()
    w.complete(task, messages=[c.reject(task.messages[0])])
    update.result()


# -- versions ---------------------------------------------------------------------------------------------
@scenario
def task_queue_without_type(w: Wire) -> None:
    """DescribeTaskQueue without a type shows the routing of the workflow task queue."""
    d = Deployment(w, "1", "2", types=WORKFLOW)
    d.current("1")
    d.ramp("2", 10)
    w.note(versioning=w.norm.message(w.quiet("DescribeTaskQueue", task_queue=w.tq).versioning_info))


def note_checksums(w: Wire, run: Run) -> None:
    attributes = described(w, run).workflow_execution_info.search_attributes.indexed_fields
    w.note(checksums=w.norm.message(attributes["BinaryChecksums"]) if "BinaryChecksums" in attributes else None)


def checksums_with(w: Wire, **fields: object) -> None:
    run = w.start()
    w.turn(binary_checksum="one", **fields)
    note_checksums(w, run)
    w.signal(run)
    w.turn(binary_checksum="two", **fields)
    note_checksums(w, run)
    w.note(listed=len(w.await_list(f"WorkflowId = '{run.workflow_id}' AND BinaryChecksums = 'two'", 1, timeout=5)))


@scenario
def checksums_alone(w: Wire) -> None:
    """BinaryChecksums lists the checksums of the completions."""
    checksums_with(w)


@scenario
def checksums_with_version_stamp(w: Wire) -> None:
    """It does so too if they carry a version stamp."""
    checksums_with(w, **built("b"))


@scenario
def checksums_with_deployment_options(w: Wire) -> None:
    """It does so too if they carry deployment options."""
    checksums_with(w, deployment_options={"deployment_name": w.id("d"), "build_id": "b", "worker_versioning_mode": "UNVERSIONED"})


def override_twice_then_none(w: Wire, override: dict) -> None:
    run = w.start()
    for options in ({"versioning_override": override}, {"versioning_override": override}, {}):
        w.quiet("UpdateWorkflowExecutionOptions", workflow_execution=run, workflow_execution_options=options,
                update_mask={"paths": ["versioning_override"]})
        w.note(history_length=len(w.events(run)))


@scenario
def same_override_twice(w: Wire) -> None:
    """An override that has the deprecated fields too, as the CLI sends it, writes an event each time."""
    override_twice_then_none(w, {"behavior": "AUTO_UPGRADE", "auto_upgrade": True})


@scenario
def same_override_twice_without_deprecated_fields(w: Wire) -> None:
    """Without those fields the repetition writes none."""
    override_twice_then_none(w, {"auto_upgrade": True})


# -- payloads and lists -----------------------------------------------------------------------------------
def external(*sizes: int) -> Message:
    """A payload that refers to others in external storage."""
    return message("temporal.api.common.v1.Payload", data=b"reference", external_payloads=[{"size_bytes": size} for size in sizes])


def note_external(w: Wire, run: Run) -> None:
    info = described(w, run).workflow_execution_info
    w.note(count=info.external_payload_count, size=info.external_payload_size_bytes)


@scenario
def external_payloads_are_counted(w: Wire) -> None:
    """Describe sums up the external payloads of all events, and a reset run those of the events that it has."""
    run = w.start(input=[external(1000)], memo={"m": external(200)})
    note_external(w, run)
    w.turn(w.activity("a1", input=[external(30, 4)]))
    w.signal(run, "sig", external(50000))
    note_external(w, run)
    note_external(w, reset(w, run))


@scenario
def external_payloads_are_listed(w: Wire) -> None:
    """A closed workflow is found by the number and size of its external payloads."""
    run = w.start(input=[external(1000)])
    w.turn(c.complete(external(24)))
    scope = f"WorkflowId = '{run.workflow_id}'"
    w.await_list(f"{scope} AND ExecutionStatus = 'Completed'", 1)
    w.found("TemporalExternalPayloadCount = 2", scope)
    w.found("TemporalExternalPayloadSizeBytes = 1024", scope)


@scenario
def count_by_namespace_division(w: Wire) -> None:
    """Grouping by the namespace division counts the workflows of every division."""
    for name in ("a", "b"):
        w.start(name, workflow_type=kind(w))
    w.start("divided", workflow_type=kind(w), search_attributes={"TemporalNamespaceDivision": "division"})
    w.await_list(query(w), 2)
    w.await_list(f"{query(w)} AND TemporalNamespaceDivision = 'division'", 1)
    answer = w.quiet("CountWorkflowExecutions", query=f"{query(w)} GROUP BY TemporalNamespaceDivision")
    w.note(count=answer.count, groups=[w.norm.message(group) for group in sorted(answer.groups, key=lambda group: group.count)])


NULLS = {"binary_null": message("temporal.api.common.v1.Payload", metadata={"encoding": b"binary/null"}), "json_null": c.payload(None)}


def note_memo(w: Wire, run: Run) -> None:
    w.note(memo=sorted(described(w, run).workflow_execution_info.memo.fields))


@scenario
def null_memo_at_start(w: Wire) -> None:
    """A start and a signal-with-start drop the memo fields whose payload is null."""
    note_memo(w, w.start(memo={"kept": 1, **NULLS}))
    note_memo(w, w.start("only-null", memo=NULLS))
    w.call("SignalWithStartWorkflowExecution", **w.start_request("signalled", memo={"kept": 1, **NULLS}), signal_name="sig")
    note_memo(w, w.current("signalled"))


@scenario(ignore=BACKOFF)
def null_memo_in_commands(w: Wire) -> None:
    """So do the start of a child and a continue-as-new."""
    run = w.start()
    w.turn(c.start_child(w.id("child"), task_queue=w.id("other"), parent_close_policy="ABANDON", memo={"kept": 1, **NULLS}))
    w.await_event(run, "CHILD_WORKFLOW_EXECUTION_STARTED")
    child = w.await_workflow("child")
    w.await_event(child, "WORKFLOW_TASK_SCHEDULED")
    note_memo(w, child)
    w.turn(c.continue_as_new(memo={"kept": 1, **NULLS}))
    w.await_event(w.current(), "WORKFLOW_TASK_SCHEDULED")
    note_memo(w, w.current())


@scenario
def empty_list_memo_at_start(w: Wire) -> None:
    """A memo field that is an empty list is dropped like a null."""
    note_memo(w, w.start(memo={"kept": 1, "empty_list": []}))
