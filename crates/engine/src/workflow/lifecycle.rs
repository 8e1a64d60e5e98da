//! How runs begin, end, and follow each other: creation, closing, termination, continue-as-new, retry and cron.
//!
//! The runs of a chain share their workflow id, first run id and execution deadline, which only a reset renews. A run's successor is created
//! in the same transition that closes the run, and the close event names it.

use mainstay_api::RawHistory;
use mainstay_api::record::{ActivityRecord, UserTimerRecord};
use mainstay_api::record::{
    RunDetails, RunRecord, RunRetention, TaskRow, TimerRow, child_closed, task_row, timer_row,
};
use mainstay_api::temporal::common::v1::{Callback, Link};
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{
    ContinueAsNewInitiator as Initiator, EventType, RetryState, TimeoutType, VersioningBehavior,
    WorkflowExecutionStatus as Status, WorkflowTaskFailedCause,
};
use mainstay_api::temporal::failure::v1::{Failure, TimeoutFailureInfo, failure::FailureInfo};
use mainstay_api::temporal::history::v1::{
    ChildWorkflowExecutionTimedOutEventAttributes,
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
    WorkflowExecutionTerminatedEventAttributes, WorkflowExecutionTimedOutEventAttributes,
};
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_base::{RunId, features, sometimes};

use crate::nexus::{callbacks, in_workflow, notices, update_callbacks};
use crate::relations::{children, external};
use crate::state::convert::{deadline, duration, least, nanos, or_default, time, time_ns};
use crate::state::event::HISTORY_SERVICE;
use crate::state::event::{Attributes, NewEvent};
use crate::state::inherited_version;
use crate::state::invariants;
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::run_limits::HistoryLimits;
use crate::state::run_timers::{arm_run_timer, end_backoff, timer};
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::{Transaction, decode, numbered};
use crate::state::{
    close_rules, retention, run_clock, run_version, search_attributes, version_attributes,
};
use crate::tasks::retry::{self, Decision};
use crate::tasks::speculative;
use crate::tasks::workflow_task::{self, TaskFailure};
use crate::workflow::{report, time_skipping};
use crate::{ApplyResult, Error};

/// The least time between the starts of two runs of a chain, in nanoseconds.
const RUN_INTERVAL_MIN: i64 = SECOND;

/// A run to create. The attributes become its first event, after [`create`] has filled in ids and defaults.
pub(crate) struct NewRun {
    pub(crate) id: RunId,
    pub(crate) attributes: StartedAttributes,
    pub(crate) request_id: String,
    pub(crate) user_metadata: Option<UserMetadata>,
    pub(crate) links: Vec<Link>,
    /// The completion callbacks, for feature levels below Nexus, which store them in the run's details and never call them.
    pub(crate) unused_callbacks: Vec<Callback>,
}

/// Creates a run with its first event and its timers, and switches the transaction to the run's clock.
///
/// The caller makes the run current, schedules its first workflow task, and saves it.
pub(crate) fn create(tx: &mut Transaction<'_>, new: NewRun) -> Run {
    let NewRun {
        id,
        mut attributes,
        request_id,
        user_metadata,
        links,
        unused_callbacks,
    } = new;

    attributes.workflow_id = tx.entity.workflow_id.clone();
    attributes.original_execution_run_id = id.to_string();
    if attributes.first_execution_run_id.is_empty() {
        attributes
            .first_execution_run_id
            .clone_from(&attributes.original_execution_run_id);
    }
    attributes.attempt = attributes.attempt.max(1);

    // The run may inherit skipped time from its predecessor or parent, so its clock is set before the time is read.
    tx.use_clock(
        &attributes.original_execution_run_id,
        run_clock::inherited_ns(&attributes),
    );
    let now = tx.now();

    attributes.memo = search_attributes::first_memo(tx, attributes.memo);

    // After a continue-as-new, Temporal leaves a backoff of zero out of the event. (Recorded.)
    let backoff = nanos(attributes.first_workflow_task_backoff.as_ref());
    debug_assert!(
        backoff >= 0,
        "lists would show a run that began before it was made"
    );
    let shows_backoff = backoff > 0 || attributes.initiator != Initiator::Workflow as i32;
    attributes.first_workflow_task_backoff = if shows_backoff {
        duration(backoff)
    } else {
        None
    };

    let mut record = RunRecord {
        clock: run_clock::begun(&attributes, now),
        ..record_of(id, &attributes, now, backoff)
    };
    HistoryLimits::configured(tx).store(tx, &mut record);

    let mut details = details_of(tx, id, &attributes);
    details.start_request_id = request_id.clone();
    details.user_metadata = user_metadata.clone();
    // Below this feature level, callbacks are only stored and never called.
    if !tx.has(features::NEXUS) {
        details.completion_callbacks = unused_callbacks;
    }
    attributes.workflow_execution_expiration_time = time(record.execution_deadline_ns);

    let mut run = Run::new(id, record, details);
    // The run begins on the worker version that it inherits, or that its override names.
    begin_on_version(tx, &mut run, &attributes);
    if tx.has(features::NEXUS) {
        // These callbacks come with the start, so they have no id of an attaching request.
        let records = callbacks::records(&attributes.completion_callbacks, "", now);
        callbacks::add(tx, &mut run, records);
    }

    let event = NewEvent::from(Attributes::WorkflowExecutionStartedEventAttributes(
        attributes,
    ));
    let event_id = run.write(tx, event.with_metadata(user_metadata).with_links(links));
    debug_assert_eq!(event_id, 1, "a history begins with the Started event");
    run.remember(tx, &request_id, EventType::WorkflowExecutionStarted, 1);

    arm_run_timer(tx, &mut run);
    if backoff > 0 {
        let due_ns = now.saturating_add(backoff);
        run.record.first_task_backoff = true;
        run.record.backoff_timer_ns = due_ns;
        tx.add_timer(timer(tx, &run, timer_row::Kind::FirstTaskBackoff, due_ns));
    }
    run
}

/// Puts a new run on the worker version that it inherited or that its override names, and shows that in its search attributes.
pub(crate) fn begin_on_version(tx: &Transaction<'_>, run: &mut Run, started: &StartedAttributes) {
    if !tx.has(features::WORKFLOW_VERSIONS) {
        return;
    }

    run.record.versioning = run_version::begun(started);
    if let Some(versioning) = &run.record.versioning
        && run_version::behavior(versioning) != VersioningBehavior::Unspecified
    {
        version_attributes::show(tx, run, None, "");
    }
}

/// The record of a new run that is created at `now`, and whose first workflow task is due `backoff` nanoseconds later.
pub(crate) fn record_of(
    id: RunId,
    started: &StartedAttributes,
    now: i64,
    backoff: i64,
) -> RunRecord {
    let execution_timeout = nanos(started.workflow_execution_timeout.as_ref());
    let run_timeout = nanos(started.workflow_run_timeout.as_ref());

    // Timeouts count from the end of the backoff. A later run of a chain keeps the execution deadline of the first.
    let execution_ns = now.saturating_add(backoff);
    let inherited_deadline = time_ns(started.workflow_execution_expiration_time.as_ref());
    let execution_deadline = if inherited_deadline == 0 {
        deadline(execution_ns, execution_timeout)
    } else {
        inherited_deadline
    };

    RunRecord {
        run_id: id.to_string(),
        status: Status::Running as i32,
        next_event_id: 1,
        workflow_type: or_default(&started.workflow_type).name.clone(),
        task_queue: or_default(&started.task_queue).name.clone(),
        start_ns: now,
        execution_ns,
        execution_timeout_ns: execution_timeout,
        run_timeout_ns: run_timeout,
        task_timeout_ns: nanos(started.workflow_task_timeout.as_ref()),
        is_child: started.parent_workflow_execution.is_some(),
        execution_deadline_ns: execution_deadline,
        run_deadline_ns: least(deadline(execution_ns, run_timeout), execution_deadline),
        attempt: started.attempt,
        priority: started.priority.clone(),
        problems_reported: search_attributes::has_problems(started.search_attributes.as_ref()),
        has_nexus_context: started.propagated_nexus_serialization_context.is_some(),
        ..RunRecord::default()
    }
}

/// Restarts the execution timeout at `at_ns`, the time of a reset. The run timeout still counts from the run's start.
pub(crate) fn renew_deadlines(tx: &Transaction<'_>, record: &mut RunRecord, at_ns: i64) {
    if tx.has(features::RESETS_START_AFRESH) {
        record.execution_deadline_ns = deadline(at_ns, record.execution_timeout_ns);
        record.run_deadline_ns = least(
            deadline(record.start_ns, record.run_timeout_ns),
            record.execution_deadline_ns,
        );
    }
}

/// The details of a new run, as far as its first event has them.
pub(crate) fn details_of(
    tx: &Transaction<'_>,
    id: RunId,
    started: &StartedAttributes,
) -> RunDetails {
    let run_id = id.to_string();
    let parent = started
        .parent_workflow_execution
        .clone()
        .unwrap_or_default();

    // A run whose event names no root is its own.
    let root = match &started.root_workflow_execution {
        Some(root) => root.clone(),
        None => WorkflowExecution {
            workflow_id: tx.entity.workflow_id.clone(),
            run_id: run_id.clone(),
        },
    };

    RunDetails {
        first_execution_run_id: started.first_execution_run_id.clone(),
        original_execution_run_id: run_id,
        continued_from_run_id: started.continued_execution_run_id.clone(),
        cron_schedule: started.cron_schedule.clone(),
        retry_policy: started.retry_policy.clone(),
        memo: started.memo.clone(),
        search_attributes: started.search_attributes.clone(),
        versioning_override: started.versioning_override.clone(),
        parent_namespace: started.parent_workflow_namespace.clone(),
        parent_namespace_id: started.parent_workflow_namespace_id.clone(),
        parent_workflow_id: parent.workflow_id,
        parent_run_id: parent.run_id,
        parent_initiated_event_id: started.parent_initiated_event_id,
        root_workflow_id: root.workflow_id,
        root_run_id: root.run_id,
        reset_points: started.prev_auto_reset_points.clone(),
        nexus_context: started.propagated_nexus_serialization_context.clone(),
        ..RunDetails::default()
    }
}

/// How a run closes, and what that means for its parent and children.
pub(crate) struct RunClosure {
    pub(crate) status: Status,
    /// The outcome to report to the parent or schedule. `None` if another run takes this one's place.
    pub(crate) report: Option<child_closed::Close>,
    /// Whether a reset replaces the run. The new run continues with the children that are known to have started.
    pub(crate) is_superseded: bool,
}

impl RunClosure {
    /// The closure of the last run of a chain, whose outcome is reported.
    pub(crate) fn last(status: Status, report: child_closed::Close) -> Self {
        Self {
            status,
            report: Some(report),
            is_superseded: false,
        }
    }

    /// The closure of a run that has a successor, so that nothing is reported yet.
    pub(crate) fn followed(status: Status) -> Self {
        Self {
            status,
            report: None,
            is_superseded: false,
        }
    }
}

/// Closes a run: removes its tasks and timers, notifies its relatives and callbacks, and begins its retention.
///
/// The caller has written the close event, and saves the run afterwards.
pub(crate) fn close(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    closure: RunClosure,
) -> ApplyResult<()> {
    debug_assert!(run.is_open(), "a run closes once");
    debug_assert!(
        !run.task_started(),
        "a worker would answer for a run that is over"
    );

    run.record.status = closure.status as i32;
    run.record.close_ns = tx.now();
    tx.notes.push(crate::Note::RunEnded(run.id));
    // Lists show the status, so the visibility record must be written again.
    run.mark_listed();

    run.drop_buffer(tx)?;
    remove_tasks_and_timers(tx, run)?;
    external::drop_pending(tx, run, closure.is_superseded)?;

    // The parent close policies do not apply to a run that a reset supersedes, since the workflow goes on.
    if closure.is_superseded {
        children::withdraw_starts(tx, run)?;
    } else {
        children::leave(tx, run)?;
    }

    // There is an outcome to report only if no other run takes this one's place.
    if let Some(outcome) = closure.report {
        report::end(tx, run, outcome);
        callbacks::deliver(tx, run)?;
    } else if !closure.is_superseded {
        // The successor inherits the workflow's callbacks, but not its updates.
        update_callbacks::abort(tx, run)?;
    }

    notices::begin(tx, run)?;
    begin_retention(tx, run, tx.now())?;

    // The execution record mirrors the current run, so it is written again.
    if is_current(tx, run)? {
        run.make_current(tx);
    }
    Ok(())
}

/// Whether the workflow's execution record names this run as the current one.
fn is_current(tx: &Transaction<'_>, run: &Run) -> Result<bool, Fault> {
    let execution = tx.execution()?;
    Ok(execution.is_some_and(|execution| execution.current_run_id == run.record.run_id))
}

/// Arms the timer at which the retention ends for a run that closed at `from_ns`. Without a period, the run is kept.
pub(crate) fn begin_retention(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    from_ns: i64,
) -> ApplyResult<()> {
    let namespace = tx.namespace()?;
    let mut by_rule = close_rules::retention_ns(&namespace, &run.record)
        .filter(|_| tx.has(features::CLOSE_RULES));

    // A Nexus caller repeats its start until it has an answer or the result. Only the run that took it knows the repetition.
    let is_shortened = by_rule.is_some_and(|period_ns| period_ns < namespace.retention_ns);
    if is_shortened && callbacks::hands_own_on(tx, run)? {
        by_rule = None;
    }

    // The timer of such a run may move later, so the run stores what it follows from.
    if by_rule.is_some() || run.record.notice.is_some() || run.record.retention.is_some() {
        sometimes!(by_rule.is_some(), "retention: set by a rule");
        run.record.retention = Some(Box::new(RunRetention {
            end_ns: deadline(from_ns, by_rule.unwrap_or(namespace.retention_ns)),
            callbacks_end_ns: deadline(from_ns, namespace.retention_ns),
            kept_until_ns: retention::kept_until_ns(&run.record),
        }));
        retention::rearm(tx, &mut run.record);
        return Ok(());
    }

    if namespace.retention_ns > 0 {
        let due = from_ns.saturating_add(namespace.retention_ns);
        run.record.retention_timer_ns = due;
        tx.add_timer(timer(tx, run, timer_row::Kind::Retention, due));
    }
    Ok(())
}

/// Removes the task and timer rows that would make a run go on.
pub(crate) fn remove_tasks_and_timers(
    tx: &mut Transaction<'_>,
    run: &mut Run,
) -> Result<(), Fault> {
    workflow_task::withdraw(tx, run);
    debug_assert!(
        !has_offered_task(tx, run),
        "a worker would get a task of a run that is over"
    );

    end_backoff(tx, run);
    if run.record.run_timer_ns != 0 {
        let due_ns = run.record.run_timer_ns;
        tx.remove_timer(timer(tx, run, timer_row::Kind::RunTimeout, due_ns));
        run.record.run_timer_ns = 0;
    }
    // A run that skips time may have a timer for the target of its fast-forward. The time 0 removes it.
    if let Some(mut clock) = run.record.clock.take() {
        time_skipping::arm_target(tx, run, &mut clock, 0);
        run.record.clock = Some(clock);
    }

    // Remove the tasks and timers of pending activities, user timers and Nexus operations.
    drop_pending(tx, run)
}

/// Whether this transaction adds a workflow task of the run to a task queue.
fn has_offered_task(tx: &Transaction<'_>, run: &Run) -> bool {
    let is_task_of_run =
        |task: TaskRow| task.kind() == task_row::Kind::Workflow && task.run_id == run.record.run_id;
    tx.added_tasks().into_iter().any(is_task_of_run)
}

/// Removes the index rows of the run's pending activities, timers and Nexus operations.
///
/// The activities' own rows stay as they were until the run is erased, because a closed run still shows what it left behind.
fn drop_pending(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    // Most runs leave nothing behind, and a scan costs more than a read.
    if run.record.activity_count > 0 {
        for mut activity in tx.scan_records::<ActivityRecord>(Table::Activity, run.id)? {
            crate::tasks::activities::claims::push_cancellation(tx, &activity);
            crate::tasks::activities::remove_rows(tx, run, &mut activity);
        }
    }
    if run.record.timer_count > 0 {
        for pending in tx.scan_records::<UserTimerRecord>(Table::UserTimer, run.id)? {
            crate::tasks::timers::remove_rows(tx, run, &pending);
        }
    }
    run.record.timer_count = 0;

    in_workflow::drop_pending(tx, run)
}

/// Why and by whom a run is terminated.
pub(crate) struct Termination {
    pub(crate) reason: String,
    pub(crate) details: Option<Payloads>,
    pub(crate) identity: String,
    pub(crate) links: Vec<Link>,
    /// Whether a reset replaces the run. Then its parent is not notified, and its children keep running.
    pub(crate) by_reset: bool,
}

impl Termination {
    /// A termination by the server itself, under the identity of Temporal's history service.
    pub(crate) fn by_history(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            details: None,
            identity: HISTORY_SERVICE.into(),
            links: Vec::new(),
            by_reset: false,
        }
    }
}

/// Terminates an open run, which the caller saves. A started workflow task fails first, so that buffered events become part of the history.
pub(crate) fn terminate(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    termination: Termination,
) -> ApplyResult<()> {
    force_task_closed(tx, run)?;

    let attributes = WorkflowExecutionTerminatedEventAttributes {
        reason: termination.reason,
        details: termination.details,
        identity: termination.identity,
    };
    let event = NewEvent::from(Attributes::WorkflowExecutionTerminatedEventAttributes(
        attributes,
    ));
    run.write(tx, event.with_links(termination.links));

    // A run that a reset supersedes reports no end to its parent, and its parent close policies do not apply.
    let closure = if termination.by_reset {
        RunClosure {
            status: Status::Terminated,
            report: None,
            is_superseded: true,
        }
    } else {
        RunClosure::last(
            Status::Terminated,
            child_closed::Close::Terminated(Default::default()),
        )
    };
    close(tx, run, closure)
}

/// Prepares a run to be closed by the server: fails a started workflow task, drops a speculative one, and flushes the buffered events.
fn force_task_closed(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    if run.task_started() {
        sometimes!("workflow: closed while a worker has its task");
        let failure = TaskFailure {
            cause: WorkflowTaskFailedCause::ForceCloseCommand,
            failure: None,
            identity: HISTORY_SERVICE.into(),
        };
        workflow_task::fail(tx, run, failure);
    }

    speculative::discard(run);
    run.flush_buffer(tx)?;
    Ok(())
}

/// Reads the attributes of the run's WorkflowExecutionStarted event from its history. Their absence is a fault, not a refusal.
pub(crate) fn started_attributes(
    tx: &Transaction<'_>,
    run: &Run,
) -> ApplyResult<StartedAttributes> {
    let fault = |what: &str| Fault(format!("run {}: {what}", run.id));

    let row = numbered(Table::History, run.id, 1);
    let bytes = tx
        .get_bytes(&row)?
        .ok_or_else(|| fault("its first history batch is missing"))?;
    let batch: RawHistory = decode(Table::History, bytes)?;
    let first = batch
        .events
        .into_iter()
        .next()
        .ok_or_else(|| fault("its first history batch is empty"))?;

    let event = tx.decode_event(Table::History, first)?;
    match event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(attributes)) => Ok(attributes),
        _ => Err(fault("its history does not begin with a Started event").into()),
    }
}

/// The next run of a chain, before it is created. Its id is needed first, for the close event of its predecessor.
pub(crate) struct Successor {
    pub(crate) run_id: RunId,
    pub(crate) attributes: StartedAttributes,
}

/// Prepares the successor of `run`: draws its id, and adds to `attributes` what every successor inherits. [`begin_successor`] creates it.
///
/// `initiator` says why it follows; `Workflow` means continue-as-new. `backoff` is the least delay of its first task, in nanoseconds.
pub(crate) fn successor(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut attributes: StartedAttributes,
    initiator: Initiator,
    backoff: i64,
) -> ApplyResult<Successor> {
    let run_id = tx.new_run_id();

    // The backoff is extended if this run was very short, which slows down a chain that loops.
    attributes.first_workflow_task_backoff = duration(paced_backoff(tx, run, backoff));
    attributes.continued_execution_run_id = run.record.run_id.clone();

    // For a continue-as-new, the caller sets the inherited version afterwards.
    if !tx.has(features::WORKFLOW_VERSIONS) {
        attributes
            .versioning_override
            .clone_from(&run.details(tx).versioning_override);
    } else if initiator != Initiator::Workflow {
        inherited_version::repeated(run, &mut attributes, initiator);
    }

    attributes.initiator = initiator as i32;
    attributes.first_execution_run_id = run.details(tx).first_execution_run_id.clone();
    attributes.workflow_execution_expiration_time = time(run.record.execution_deadline_ns);

    // The details name the parent run and event that wait for this child now. After a quorum loss they may differ from the first event's.
    attributes.parent_initiated_event_id = run.details(tx).parent_initiated_event_id;
    if let Some(parent) = &mut attributes.parent_workflow_execution {
        parent.run_id.clone_from(&run.details(tx).parent_run_id);
    }

    // The run has no status yet. A reset point that outlasts its run fails with NotFound, while one that expires before
    // it would refuse a reset that is possible.
    let namespace = tx.namespace()?;
    let retention_ns = if tx.has(features::CLOSE_RULES) {
        close_rules::longest_retention_ns(&namespace, &run.record.workflow_type)
    } else {
        namespace.retention_ns
    };
    expire_reset_points(tx, run, tx.now().saturating_add(retention_ns));
    attributes.prev_auto_reset_points = run.details(tx).reset_points.clone();

    if initiator == Initiator::Workflow {
        attributes.workflow_run_timeout = attributes.workflow_run_timeout.or_else(|| duration(0));
    } else {
        // The attributes were copied from the previous run, but its client did not start this one.
        attributes.identity.clear();
    }
    attributes.eager_execution_accepted = false;
    run_clock::pass_on(&run.record, &mut attributes);

    Ok(Successor { run_id, attributes })
}

/// Extends a successor's `backoff`, so that it starts at least [`RUN_INTERVAL_MIN`] after `run` did. This slows a chain that loops.
fn paced_backoff(tx: &Transaction<'_>, run: &Run, backoff: i64) -> i64 {
    let began_ns = if tx.has(features::RUN_INTERVAL_AFTER_BACKOFF) {
        // A signal may have cut the run's own backoff short, so its planned execution time can lie in the future.
        run.record.execution_ns.min(tx.now())
    } else {
        run.record.start_ns
    };

    let lifetime = tx.now().saturating_sub(began_ns);
    backoff.max(RUN_INTERVAL_MIN - lifetime).max(0)
}

/// Sets the expiry of the reset points that lie in this run. They are unusable once its history is gone.
fn expire_reset_points(tx: &Transaction<'_>, run: &mut Run, expire_ns: i64) {
    let run_id = run.record.run_id.clone();
    let Some(reset_points) = &mut run.details_mut(tx).reset_points else {
        return;
    };

    for point in &mut reset_points.points {
        if point.run_id == run_id {
            point.expire_time = time(expire_ns);
        }
    }
}

/// Passes a closed run's completion callbacks on to its successor, so that they report the outcome of the chain's last run.
///
/// Each execution of a cron schedule has an outcome of its own, so there they are delivered now.
fn pass_callbacks(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    next: &mut StartedAttributes,
) -> Result<(), Fault> {
    let ends_cron_execution = next.initiator() == Initiator::CronSchedule
        && run.record.status() != Status::ContinuedAsNew;
    if ends_cron_execution {
        next.completion_callbacks.clear();
        return callbacks::deliver(tx, run);
    }

    next.completion_callbacks = callbacks::of_workflow(tx, run)?
        .into_iter()
        .filter_map(|record| record.callback)
        .collect();
    Ok(())
}

/// Creates and saves the successor of a closed run, makes it current, and schedules its first task unless that is delayed.
///
/// The caller saves `run`.
pub(crate) fn begin_successor(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut successor: Successor,
) -> ApplyResult<()> {
    if tx.has(features::NEXUS) {
        pass_callbacks(tx, run, &mut successor.attributes)?;
    }

    let request_id = tx.prng.request_id().to_string();
    let new = NewRun {
        id: successor.run_id,
        attributes: successor.attributes,
        request_id,
        user_metadata: None,
        links: Vec::new(),
        unused_callbacks: run.details(tx).completion_callbacks.clone(),
    };
    debug_assert!(
        successor.run_id != run.id,
        "the next run would take the place of this one"
    );
    debug_assert!(!run.is_open(), "two runs of the workflow would be open");
    run.details_mut(tx).successor_run_id = successor.run_id.to_string();

    let mut next = create(tx, new);
    next.record.scheduled_by = run.record.scheduled_by.clone();
    // An orphan is a child that its parent has forgotten in a quorum loss, and may adopt again.
    if run.details(tx).is_orphan {
        next.details_mut(tx).is_orphan = true;
    }

    next.make_current(tx);
    workflow_task::wake(tx, &mut next)?;
    next.save(tx);
    Ok(())
}

/// Prepares the successor of a run that failed or timed out: a retry if its policy allows one, else the next cron run, else none.
///
/// Also returns the retry state for the close event.
pub(crate) fn after_failure(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    failure: &Failure,
) -> ApplyResult<(RetryState, Option<Successor>)> {
    let decision = match &run.details(tx).retry_policy {
        None => Decision::Stop(RetryState::RetryPolicyNotSet),
        Some(policy) => retry::decide(&retry::Attempt {
            policy,
            attempt: run.record.attempt,
            now: tx.now(),
            expiration: run.record.execution_deadline_ns,
            failure,
        }),
    };

    match decision {
        Decision::Retry(backoff) => {
            sometimes!("workflow: retried after a failure");
            let mut attributes = started_attributes(tx, run)?;
            attributes.attempt = run.record.attempt.saturating_add(1);
            attributes.continued_failure = Some(failure.clone());

            let next = successor(tx, run, attributes, Initiator::Retry, backoff)?;
            Ok((RetryState::InProgress, Some(next)))
        }
        Decision::Stop(retry_state) => {
            // A failed run has no result to pass on.
            let next = after_cron(tx, run, None, Some(failure.clone()))?;
            Ok((retry_state, next))
        }
    }
}

/// Prepares the next run of a cron workflow, after `run` ended with `result` or `failure`.
///
/// Returns `None` if there is no cron schedule, or if it has no further time before the execution deadline.
pub(crate) fn after_cron(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    result: Option<Payloads>,
    failure: Option<Failure>,
) -> ApplyResult<Option<Successor>> {
    let schedule = &run.details(tx).cron_schedule;
    if schedule.is_empty() {
        return Ok(None);
    }
    let Some(backoff) = cron_backoff(tx, schedule, run.record.execution_ns) else {
        return Ok(None);
    };
    let deadline = run.record.execution_deadline_ns;
    if deadline != 0 && tx.now().saturating_add(backoff) > deadline {
        return Ok(None);
    }

    // After a failure, the next run still gets the result of the last run that succeeded.
    let mut attributes = started_attributes(tx, run)?;
    attributes.attempt = 1;
    if failure.is_none() {
        attributes.last_completion_result = result;
    }
    attributes.continued_failure = failure;

    let next = successor(tx, run, attributes, Initiator::CronSchedule, backoff)?;
    Ok(Some(next))
}

/// The nanoseconds from now to the next time of a cron schedule, whose previous execution was due at `due_ns`.
///
/// Returns `None` if the schedule does not parse or has no further time.
pub(crate) fn cron_backoff(tx: &Transaction<'_>, schedule: &str, due_ns: i64) -> Option<i64> {
    let wait = mainstay_calendar::CronSchedule::parse_at(tx.context.version, schedule)
        .ok()?
        .backoff(due_ns, tx.now());
    debug_assert!(
        wait.is_none_or(|wait| wait >= 0),
        "the next run would begin before this one has ended"
    );
    wait
}

/// Handles the run's timeout timer: closes the run as timed out, and begins its retry or next cron run, if it has one.
pub(crate) fn time_out(tx: &mut Transaction<'_>, run: &mut Run, row: &TimerRow) -> ApplyResult<()> {
    let is_stale = run.record.run_timer_ns != row.due_ns;
    if is_stale {
        return Ok(());
    }

    sometimes!("workflow: timed out");
    run.record.run_timer_ns = 0;
    // Fail a started workflow task, and write the buffered events.
    force_task_closed(tx, run)?;

    // The execution timeout ends the whole chain, and the run timeout only this run.
    let execution_deadline = run.record.execution_deadline_ns;
    let is_execution_timeout = execution_deadline != 0 && tx.now() >= execution_deadline;
    let (retry_state, next) = if is_execution_timeout {
        (RetryState::Timeout, None)
    } else {
        after_failure(tx, run, &run_timeout_failure())?
    };

    let attributes = WorkflowExecutionTimedOutEventAttributes {
        retry_state: retry_state as i32,
        new_execution_run_id: next
            .as_ref()
            .map(|next| next.run_id.to_string())
            .unwrap_or_default(),
    };
    run.write(
        tx,
        Attributes::WorkflowExecutionTimedOutEventAttributes(attributes),
    );

    if let Some(next) = next {
        close(tx, run, RunClosure::followed(Status::TimedOut))?;
        begin_successor(tx, run, next)
    } else {
        let outcome =
            child_closed::Close::TimedOut(ChildWorkflowExecutionTimedOutEventAttributes {
                retry_state: retry_state as i32,
                ..Default::default()
            });
        close(tx, run, RunClosure::last(Status::TimedOut, outcome))
    }
}

/// The failure that a run timeout presents to the retry policy and to the next run.
fn run_timeout_failure() -> Failure {
    let info = TimeoutFailureInfo {
        timeout_type: TimeoutType::StartToClose as i32,
        last_heartbeat_details: None,
    };
    Failure {
        message: "workflow timeout".into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
        ..Failure::default()
    }
}

/// Deletes all rows of a closed run, including its history and its visibility record.
pub(crate) fn erase(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    debug_assert!(
        !run.is_open(),
        "an open run has timers and tasks, which would be left"
    );
    erase_rows(tx, run)
}

/// Like [`erase`], for a run that may be open. It must have no tasks, and no timer but that of its retention.
pub(crate) fn erase_rows(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    let visibility = run.clone().into_visibility(tx);

    let details = run.details(tx);
    requests::forget(tx, Kind::Cancel, details.cancel_request_id.as_bytes());
    requests::forget(tx, Kind::Reset, details.reset_request_id.as_bytes());
    callbacks::drop_pending(tx, run)?;
    notices::drop_pending(tx, run);

    for table in Table::ALL.iter().copied().filter(|table| table.is_of_run()) {
        for (id, value) in tx.scan(table, run.id)? {
            tx.count_erased(value.len());

            // The workflow has rows of its own that lead from these request ids to the run.
            match table {
                Table::RequestId => requests::forget_seen(tx, Kind::Start, &id, run)?,
                Table::SignalRequest => requests::forget_seen(tx, Kind::Signal, &id, run)?,
                _ => {}
            }
            tx.delete(Row {
                table,
                run: Some(run.id),
                id,
            });
        }
    }

    let retention_ns = run.record.retention_timer_ns;
    if retention_ns != 0 {
        tx.remove_timer(timer(tx, run, timer_row::Kind::Retention, retention_ns));
    }
    tx.remove_visibility(visibility);

    // Earlier runs may remain, but none of them becomes current.
    if is_current(tx, run)? {
        tx.delete(Row {
            table: Table::Execution,
            run: None,
            id: Vec::new(),
        });
    }

    debug_assert!(
        invariants::is_erased(tx, run.id),
        "rows of an erased run would stay for ever"
    );
    Ok(())
}

/// Fails with NotFound unless the run belongs to the chain that began with `first_execution_run_id`. An empty id accepts any run.
pub(crate) fn check_first_run(
    tx: &Transaction<'_>,
    run: &Run,
    first_execution_run_id: &str,
) -> ApplyResult<()> {
    if first_execution_run_id.is_empty()
        || run.details(tx).first_execution_run_id == first_execution_run_id
    {
        return Ok(());
    }
    Err(Error::not_found("workflow execution not found").into())
}
