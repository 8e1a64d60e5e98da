//! ResetWorkflowExecution: creates a new run that shares the beginning of the history of a *base* run, and goes on differently.
//!
//! The history up to the reset point is copied, and its pending workflow task fails. Signals, updates and other external events from after
//! that point are reapplied, and a new workflow task follows. The current run is terminated if it is open. Children that were started after the
//! reset point keep running, as recorded of Temporal: the new run cannot start one with the same id meanwhile.
//!
//! A retried reset is answered with the run that it created. Batch jobs, which retry theirs after a crash, choose that run's id themselves.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::RawHistory;
use mainstay_api::log::{Reply, reply};
use mainstay_api::record::{BroughtBack, RunRecord, UpdateRecord, WorkflowTaskRecord};
use mainstay_api::temporal::enums::v1::{
    EventType, ResetReapplyExcludeType as Exclude, ResetReapplyType,
    WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::failure::v1::{
    Failure, ResetWorkflowFailureInfo, failure::FailureInfo,
};
use mainstay_api::temporal::history::v1::{HistoryEvent, WorkflowTaskFailedEventAttributes};
use mainstay_api::temporal::workflow::v1::post_reset_operation::Variant;
use mainstay_api::temporal::workflowservice::v1::{
    ResetWorkflowExecutionRequest, ResetWorkflowExecutionResponse,
};
use mainstay_base::limits::{CALLBACK_BYTES_MAX, CALLBACKS_MAX};
use mainstay_base::{RunId, features, sometimes};

use crate::nexus::{callbacks, in_workflow, notices, token_sources, update_callbacks};
use crate::relations::{children, external};
use crate::state::batch_request_ids::run_of_reset;
use crate::state::convert::or_default;
use crate::state::event::HISTORY_SERVICE;
use crate::state::event::{Attributes, NewEvent, event_type_of_nexus};
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::run_limits::HistoryLimits;
use crate::state::run_timers::arm_run_timer;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, decode, numbered};
use crate::state::updates;
use crate::tasks::{activities, activity_operations, timers, workflow_task};
use crate::workflow::lifecycle::{self, Termination};
use crate::workflow::options;
use crate::workflow::replay::{PendingMessage, ReplayState};
use crate::{ApplyResult, Error, reply_of};

/// The identity that terminates a run which a reset supersedes.
pub const RESETTER: &str = "history-resetter";
/// The poll request id of a workflow task that the server itself starts.
const NO_POLL: &str = "emptyUuid";

/// The part of the base run's history that the new run keeps.
struct Prefix {
    /// Each batch of events, with the id of its first event.
    batches: Vec<(i64, RawHistory)>,
}

/// Handles ResetWorkflowExecution.
pub(crate) fn reset(
    tx: &mut Transaction<'_>,
    request: &ResetWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    // The request id of a batch job is also the id of the run to create. So a retry finds that run.
    let id_from_batch_job = run_of_reset(&request.request_id);
    if let Some(id) = id_from_batch_job
        && tx.run_record(id)?.is_some()
    {
        return Ok(reply_with_run(id));
    }
    if let Some(run) = requests::run_of(tx, Kind::Reset, &request.request_id)? {
        sometimes!("reset: duplicate request answered");
        return Ok(reply_with_run(run.id));
    }

    let base = Run::load(tx, &or_default(&request.workflow_execution).run_id)?;

    // A retention rule may have deleted the run that a batch job has created. Its base still names it.
    if let Some(id) = id_from_batch_job
        && tx.has(features::CLOSE_RULES)
        && base.details(tx).reset_run_id.parse::<RunId>() == Ok(id)
    {
        return Ok(reply_with_run(id));
    }

    let id = id_from_batch_job.unwrap_or_else(|| tx.new_run_id());
    debug_assert!(id != base.id, "a reset leaves the old run as it was");

    // Rebuild the state at the reset point, where a workflow task must be pending.
    let finish = request.workflow_task_finish_event_id;
    let prefix = read_prefix(tx, &base, finish)?;
    let mut replayed = ReplayState::new(tx, id, &prefix.batches)?;
    let Some(task) = replayed.run.record.workflow_task.take() else {
        let text = "Can only reset workflow to event ID in range [WorkflowTaskScheduled +1, WorkflowTaskStarted + 1]";
        return Err(Error::invalid(format!("{text}: {finish}")).into());
    };

    inherit(tx, &base, &mut replayed.run, finish);
    lifecycle::renew_deadlines(tx, &mut replayed.run.record, tx.now());
    replayed
        .callbacks
        .extend(callbacks::of_workflow(tx, &base)?);

    // The children that the new run waits for still report to an earlier run. Their reports are also passed along these
    // links, back from the current run, so that each run which waits for a child hears of its close.
    if tx.has(features::CLOSES_REACH_RESET_RUNS)
        && let Some(execution) = tx.execution()?
    {
        replayed.run.details_mut(tx).superseded_run_id = execution.current_run_id;
    }

    // Loading the current run switches the transaction to its clock, so that of the new run is restored afterwards.
    supersede_current(tx, &request.reason, &mut replayed)?;
    replayed.run.use_clock(tx);

    fail_task(
        tx,
        &mut replayed.run,
        task,
        base.id.to_string(),
        &request.reason,
    );
    // Add the outcomes that the base run got later for children and messages that were pending at the reset point.
    catch_up(tx, &mut replayed, base.id)?;
    // Record in the base run that it was reset to the new one.
    link_base(tx, base.id, id)?;

    for (first_event_id, batch) in &prefix.batches {
        tx.put(numbered(Table::History, id, *first_event_id), batch);
    }
    let mut run = store(tx, replayed)?;
    check_callbacks(tx, &base.record, &run.record)?;

    // Reapply later signals and updates.
    reapply(tx, &mut run, base.id, request)?;
    // Record which handler gave the token of each started Nexus operation.
    token_sources::restore(tx, &run, Some(base.id))?;
    // The callbacks of an update that was not reapplied get a failure.
    update_callbacks::fail_dropped(tx, &mut run)?;
    apply_post_reset_operations(tx, &mut run, request)?;

    run.make_current(tx);
    workflow_task::wake(tx, &mut run)?;
    debug_assert!(
        run.record.workflow_task.is_some() || run.is_paused(),
        "no worker would take up the new run"
    );

    requests::remember(tx, Kind::Reset, &request.request_id, id);
    if tx.has(features::REQUESTS_PER_WORKFLOW) {
        run.details_mut(tx)
            .reset_request_id
            .clone_from(&request.request_id);
    }
    run.save(tx);
    Ok(reply_with_run(id))
}

/// The reply to a reset or an import that created the run `id`.
pub(crate) fn reply_with_run(id: RunId) -> Reply {
    reply_of(reply::Reply::Reset(ResetWorkflowExecutionResponse {
        run_id: id.to_string(),
    }))
}

/// Reads the base run's history before the event `finish`, which must be the first event of a batch.
fn read_prefix(tx: &Transaction<'_>, base: &Run, finish: i64) -> ApplyResult<Prefix> {
    if finish <= 1 || finish >= base.record.next_event_id {
        let text = "Workflow task finish ID must be > 1 && <= workflow last event ID.";
        return Err(Error::invalid(text).into());
    }

    let mut batches = Vec::new();
    for (first_event_id, batch) in read_batches(tx, base.id)? {
        if first_event_id >= finish {
            break;
        }

        let contains_finish = first_event_id + batch.events.len() as i64 > finish;
        if contains_finish {
            let text = "StateRebuilder unable to Rebuild mutable state to event ID";
            let last = finish - 1;
            return Err(Error::invalid(format!(
                "{text}: {last}, version: 0, this event must be at the boundary"
            ))
            .into());
        }
        batches.push((first_event_id, batch));
    }
    Ok(Prefix { batches })
}

/// Reads a run's whole history: each batch of events, with the id of its first event.
fn read_batches(tx: &Transaction<'_>, run: RunId) -> Result<Vec<(i64, RawHistory)>, Fault> {
    let mut batches = Vec::new();
    for (row_id, value) in tx.scan(Table::History, run)? {
        let first_event_id = <[u8; 8]>::try_from(row_id.as_slice())
            .map(i64::from_be_bytes)
            .unwrap_or_default();
        batches.push((first_event_id, decode(Table::History, value)?));
    }
    Ok(batches)
}

/// Copies from the base run what its history does not record. `finish` is the first event that the two runs do not share.
fn inherit(tx: &Transaction<'_>, base: &Run, run: &mut Run, finish: i64) {
    let base_details = base.details(tx);
    let details = run.details_mut(tx);
    details
        .start_request_id
        .clone_from(&base_details.start_request_id);
    details
        .user_metadata
        .clone_from(&base_details.user_metadata);
    details
        .completion_callbacks
        .clone_from(&base_details.completion_callbacks);

    // After an import or a quorum loss, the parent run and event that wait for this child may differ from those in its history.
    details
        .parent_run_id
        .clone_from(&base_details.parent_run_id);
    details.parent_initiated_event_id = base_details.parent_initiated_event_id;
    details.is_orphan = base_details.is_orphan;

    // The points at which the history branched: those of earlier resets that lie within the shared part, and this one.
    let earlier_forks = base_details
        .forks
        .iter()
        .copied()
        .filter(|fork| *fork < finish);
    details.forks = earlier_forks.chain([finish]).collect();

    run.record.history_count_max = base.record.history_count_max;
    run.record.history_size_max = base.record.history_size_max;
    run.record.last_reset_ns = run.record.start_ns;
    run.record
        .scheduled_by
        .clone_from(&base.record.scheduled_by);
}

/// Terminates the workflow's current run, if it is open, and passes its callbacks to `next`. The current run need not be the base run.
fn supersede_current(
    tx: &mut Transaction<'_>,
    reason: &str,
    next: &mut ReplayState,
) -> ApplyResult<()> {
    // The current run may have been deleted. At older feature levels, loading it then refuses the reset.
    if tx.has(features::RESETS_START_AFRESH) && tx.execution()?.is_none() {
        return Ok(());
    }
    let mut current = Run::load(tx, "")?;
    if !current.is_open() {
        return Ok(());
    }

    let termination = Termination {
        reason: reason.to_string(),
        details: None,
        identity: RESETTER.into(),
        links: Vec::new(),
        by_reset: true,
    };
    lifecycle::terminate(tx, &mut current, termination)?;
    pass_callbacks(tx, &mut current, next)?;
    current.save(tx);
    Ok(())
}

/// Passes the callbacks of a superseded run to `next`, if both belong to the same chain.
///
/// If `next` continues an earlier workflow with the same id, its outcome is not the one that they wait for. Then they report the termination.
pub(crate) fn pass_callbacks(
    tx: &mut Transaction<'_>,
    superseded: &mut Run,
    next: &mut ReplayState,
) -> Result<(), Fault> {
    notices::name_next_run(superseded, next.run.id);

    let is_same_chain = superseded.details(tx).first_execution_run_id
        == next.run.details(tx).first_execution_run_id;
    if !is_same_chain {
        return callbacks::deliver(tx, superseded);
    }

    // The callback of a completed update is already being delivered, so it stays with the old run.
    let records = callbacks::all(tx, superseded)?;
    next.callbacks.extend(
        records
            .into_iter()
            .filter(|record| record.attempts.is_none()),
    );
    Ok(())
}

/// Records in the base run that it was reset to the run `id`. It is loaded again, since it may have been terminated meanwhile.
fn link_base(tx: &mut Transaction<'_>, base: RunId, id: RunId) -> ApplyResult<()> {
    let mut base = Run::load(tx, &base.to_string())?;
    base.details_mut(tx).reset_run_id = id.to_string();
    base.save(tx);
    Ok(())
}

/// Stores the pending items of a replayed run, and returns the run for the caller to save.
///
/// Activities are dispatched again, timers keep their due time, and unanswered messages to other workflows are sent again.
pub(crate) fn store(tx: &mut Transaction<'_>, replayed: ReplayState) -> ApplyResult<Run> {
    let mut run = replayed.run;
    run.use_clock(tx);

    store_updates(tx, &mut run, replayed.updates);

    let start_request_id = run.details(tx).start_request_id.clone();
    run.remember(
        tx,
        &start_request_id,
        EventType::WorkflowExecutionStarted,
        1,
    );
    for seen in replayed.request_ids {
        run.remember(tx, &seen.request_id, seen.event_type, seen.event_id);
    }

    // The timeouts of activities count from now.
    for mut activity in replayed.activities.into_values() {
        activity.scheduled_ns = tx.now();
        activity.attempt_scheduled_ns = tx.now();
        activities::dispatch(tx, &run, &mut activity);
        activities::arm(tx, &run, &mut activity);
        activities::add(tx, &mut run, &activity);
    }
    for timer in replayed.timers.into_values() {
        timers::add(tx, &mut run, &timer);
    }

    // A child that has not started is added below, when its start is sent again.
    for child in replayed.children.values() {
        if !child.run_id.is_empty() {
            children::add(tx, &mut run, child);
        }
    }
    for (event_id, message) in replayed.unanswered {
        match message {
            PendingMessage::Child(initiated, metadata) => {
                children::initiate(tx, &mut run, event_id, &initiated, metadata)
            }
            PendingMessage::Signal(initiated) => {
                external::send_signal(tx, &mut run, event_id, &initiated)
            }
            PendingMessage::Cancel(initiated) => {
                external::send_cancel(tx, &mut run, event_id, &initiated)
            }
        }
    }

    if tx.has(features::NEXUS) {
        for operation in replayed.nexus_operations.into_values() {
            in_workflow::add(tx, &mut run, operation);
        }
        callbacks::add_distinct(tx, &mut run, replayed.callbacks);
        // Schedule the callbacks of updates that are complete in the history.
        update_callbacks::settle(tx, &mut run)?;
    }

    arm_run_timer(tx, &mut run);
    if run.is_paused() && tx.has(features::FAITHFUL_DETAILS) {
        activity_operations::show_paused(tx, &mut run)?;
    }
    Ok(run)
}

/// Stores the updates of a replayed run. One that was admitted but not accepted waits for the next workflow task.
fn store_updates(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    replayed: BTreeMap<String, UpdateRecord>,
) {
    for (update_id, update) in replayed {
        if update.admitted_event_id != 0 && update.accepted_event_id == 0 {
            run.record.set_brought_back(BroughtBack::Waiting);
        }
        updates::put(tx, run, &update_id, &update);
    }
}

/// Fails the workflow task that is pending at the reset point, with the cause `ResetWorkflow`. That event tells workers the new run's id.
pub(crate) fn fail_task(
    tx: &Transaction<'_>,
    run: &mut Run,
    mut task: WorkflowTaskRecord,
    base_run_id: String,
    reason: &str,
) {
    // Only a started task can fail, so the events that the history lacks are written first.
    if task.scheduled_event_id == 0 {
        let scheduled = workflow_task::scheduled_event(&run.record, &task);
        task.scheduled_event_id = run.write(tx, scheduled);
    }
    if task.started_event_id == 0 {
        task.identity = HISTORY_SERVICE.into();
        task.poll_request_id = NO_POLL.into();
        task.history_size_bytes = run.record.history_size_bytes;
        task.started_event_id = run.write(tx, workflow_task::started_event(&task, None));
        run.end_batch();
    }

    let failure = Failure {
        message: reason.to_string(),
        failure_info: Some(FailureInfo::ResetWorkflowFailureInfo(
            ResetWorkflowFailureInfo::default(),
        )),
        ..Failure::default()
    };
    let attributes = WorkflowTaskFailedEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        cause: Cause::ResetWorkflow as i32,
        failure: Some(failure),
        identity: HISTORY_SERVICE.into(),
        base_run_id,
        new_run_id: run.record.run_id.clone(),
        ..WorkflowTaskFailedEventAttributes::default()
    };
    run.write(
        tx,
        Attributes::WorkflowTaskFailedEventAttributes(attributes),
    );

    run.record.failed_tasks = run.record.failed_tasks.saturating_add(1);
    run.record.set_last_task_failure(Cause::ResetWorkflow);
    // After repeated failures this sets the search attribute `TemporalReportedProblems`.
    workflow_task::report(tx, run);
}

/// Adds to the new run the outcomes that the base run got after the reset point, for children, signals and cancel requests that were
/// pending at that point. They will not be reported a second time.
fn catch_up(tx: &Transaction<'_>, replayed: &mut ReplayState, base: RunId) -> ApplyResult<()> {
    if !replayed.waits_for_others() || !tx.has(features::MESSAGES_OUTLIVE_RUNS) {
        return Ok(());
    }

    for (_, batch) in read_batches(tx, base)? {
        for encoded in batch.events {
            let event = tx.decode_event(Table::History, encoded)?;
            if let Some(attributes) = event.attributes {
                replayed.record_outcome(tx, attributes);
            }
        }
    }

    // A child that closed after the base run did is in no history.
    for (initiated_event_id, closed) in children::ended_since(tx, base)? {
        replayed.record_child_close(tx, initiated_event_id, &closed)?;
    }
    Ok(())
}

/// Applies the request's post-reset operations to the new run. All but updates of its options are ignored.
fn apply_post_reset_operations(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    request: &ResetWorkflowExecutionRequest,
) -> ApplyResult<()> {
    for operation in &request.post_reset_operations {
        let Some(Variant::UpdateWorkflowOptions(update)) = &operation.variant else {
            continue;
        };
        let requested = or_default(&update.workflow_execution_options);

        // Temporal leaves the identity out of this event.
        let identity = if tx.has(features::FAITHFUL_DETAILS) {
            ""
        } else {
            &request.identity
        };
        options::apply(tx, run, &requested, update.update_mask.as_ref(), identity)?;
    }
    Ok(())
}

/// Reapplies the external events that came after the reset point: those of the base run, and those of the runs that continued it as new.
#[allow(deprecated)]
fn reapply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    base: RunId,
    request: &ResetWorkflowExecutionRequest,
) -> ApplyResult<()> {
    // The deprecated reapply type is translated into exclusions.
    let mut excludes: Vec<Exclude> = request.reset_reapply_exclude_types().collect();
    match request.reset_reapply_type() {
        ResetReapplyType::None if !tx.has(features::RESETS_START_AFRESH) => return Ok(()),
        ResetReapplyType::None => excludes.extend([Exclude::Signal, Exclude::Update]),
        ResetReapplyType::Signal => excludes.push(Exclude::Update),
        ResetReapplyType::Unspecified | ResetReapplyType::AllEligible => {}
    }

    let mut source = base;
    let mut from = request.workflow_task_finish_event_id;

    // The runs of a migration could name each other as successors, so each is visited only once.
    let mut visited = BTreeSet::new();
    while visited.insert(source) {
        let before = run.record.clone();
        let successor = reapply_from_run(tx, run, source, from, &excludes)?;
        // The events of the base run have fitted into one run before. Those of a whole chain may not.
        if source != base && tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
            check_reapplied(tx, &before, &run.record)?;
        }

        let Some(next) = successor else {
            break;
        };
        let is_erased = matches!(tx.run_record(next), Ok(None));
        if is_erased {
            break;
        }

        source = next;
        from = 1;
    }
    Ok(())
}

/// Refuses a reset if the events of one more run have taken the new run above a limit. `before` is its record without them.
fn check_reapplied(
    tx: &Transaction<'_>,
    before: &RunRecord,
    after: &RunRecord,
) -> Result<(), Error> {
    let limits = tx.context.limits.run;
    let history = HistoryLimits::of(tx, after);
    let check = |what: &str, limit: i64, amount_of: fn(&RunRecord) -> i64| {
        if amount_of(after) <= limit.max(amount_of(before)) {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "with what is reapplied from later runs, the new run would have more than {limit} {what}, which is the \
             limit; reset a later run, or exclude signals or updates"
        )))
    };

    check("signals", limits.signals.into(), |run| run.signal_count)?;
    check("updates", limits.updates.into(), |run| run.update_count)?;
    check("events", history.count, |run| run.next_event_id - 1)?;
    check("bytes of history", history.size, |run| {
        run.history_size_bytes
    })
}

/// Refuses a reset if the callbacks of the base run and those of the current run are too many for the new run.
fn check_callbacks(tx: &Transaction<'_>, base: &RunRecord, new: &RunRecord) -> Result<(), Error> {
    let fits = new.callback_count <= base.callback_count.max(CALLBACKS_MAX as i64)
        && new.callback_bytes <= base.callback_bytes.max(CALLBACK_BYTES_MAX as i64);
    if fits || !tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        return Ok(());
    }

    Err(Error::FailedPrecondition(format!(
        "with those of the current run, the new run would have more than {CALLBACKS_MAX} callbacks or \
         {CALLBACK_BYTES_MAX} bytes of them, which is the limit; terminate the current run first"
    )))
}

/// Reapplies the events of the run `source` from the event id `from` on. Returns the run that continued it as new, if there is one.
fn reapply_from_run(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    source: RunId,
    from: i64,
    excludes: &[Exclude],
) -> ApplyResult<Option<RunId>> {
    let mut successor = None;
    for (first_event_id, batch) in read_batches(tx, source)? {
        for (encoded, event_id) in batch.events.into_iter().zip(first_event_id..) {
            if event_id < from {
                continue;
            }

            let event = tx.decode_event(Table::History, encoded)?;
            if let Some(Attributes::WorkflowExecutionContinuedAsNewEventAttributes(continued)) =
                &event.attributes
            {
                successor = continued.new_execution_run_id.parse().ok();
            }

            let is_nexus_event = event.attributes.as_ref().is_some_and(|attributes| {
                event_type_of_nexus(attributes) != EventType::Unspecified
            });
            if !is_nexus_event {
                reapply_event(tx, run, event, excludes)?;
            } else if !excludes.contains(&Exclude::Nexus) {
                in_workflow::reapply(tx, run, event)?;
            }
        }
    }
    Ok(successor)
}

/// Reapplies one event if it is an update, a signal or a change of options, and is not excluded. Any other event is ignored.
fn reapply_event(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    event: HistoryEvent,
    excludes: &[Exclude],
) -> Result<(), Fault> {
    let HistoryEvent {
        attributes: Some(mut attributes),
        links,
        user_metadata,
        ..
    } = event
    else {
        return Ok(());
    };
    let reapplies_updates = !excludes.contains(&Exclude::Update);
    let reapplies_signals = !excludes.contains(&Exclude::Signal);

    let (request_id, event_type) = match &mut attributes {
        // An update is only admitted again. The workflow's code decides anew whether it accepts it.
        Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(admitted)
            if reapplies_updates =>
        {
            return updates::admit_again(tx, run, admitted.request.as_ref(), links);
        }
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(accepted)
            if reapplies_updates =>
        {
            sometimes!("reset: update reapplied");
            return updates::admit_again(tx, run, accepted.accepted_request.as_ref(), links);
        }
        Attributes::WorkflowExecutionSignaledEventAttributes(signaled) if reapplies_signals => {
            sometimes!("reset: signal reapplied");
            run.record.signal_count += 1;

            // Temporal leaves the sending workflow out of a reapplied signal. (Recorded.)
            signaled.external_workflow_execution = None;

            let request_id = if tx.has(features::REQUESTS_PER_WORKFLOW) {
                signaled.request_id.clone()
            } else {
                String::new()
            };
            (request_id, EventType::WorkflowExecutionSignaled)
        }
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated) => {
            let must_reroute = options::apply_event(tx, run, updated, tx.now());
            if must_reroute {
                activities::hand_out_again(tx, run)?;
            }
            (
                updated.attached_request_id.clone(),
                EventType::WorkflowExecutionOptionsUpdated,
            )
        }
        _ => return Ok(()),
    };

    let event = NewEvent::from(attributes)
        .with_links(links)
        .with_metadata(user_metadata);
    let event_id = run.write(tx, event);
    run.remember(tx, &request_id, event_type, event_id);
    Ok(())
}
