//! ResetWorkflowExecution: a new run that shares the beginning of an old one's history and goes on differently.
//!
//! The history up to the reset point is copied, its open workflow task fails, what came from outside afterwards is applied
//! again, and a new workflow task follows. The current run ends if it is open. Children that were started after the
//! reset point live on, as recorded: the new run cannot start one of the same id while it does.
//!
//! A reset that a client repeats is answered with the run that it made. Batch jobs, which repeat theirs after a crash, name that run.

use mainstay_api::RawHistory;
use mainstay_api::log::{Reply, reply};
use mainstay_api::record::{BroughtBack, WorkflowTaskRecord};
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
use mainstay_base::{RunId, features, sometimes};

use crate::nexus::{callbacks, in_workflow, token_sources, update_callbacks};
use crate::relations::{children, external};
use crate::state::batch_request_ids::run_of_reset;
use crate::state::convert::or_default;
use crate::state::event::HISTORY_SERVICE;
use crate::state::event::{Attributes, NewEvent, event_type_of_nexus};
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::run_timers::arm_run_timer;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, decode, numbered};
use crate::state::updates;
use crate::tasks::{activities, activity_operations, timers, workflow_task};
use crate::workflow::lifecycle::{self, Termination};
use crate::workflow::options;
use crate::workflow::replay::{PendingMessage, ReplayState};
use crate::{ApplyResult, Error, reply_of};

/// Who terminates a run that a reset supersedes.
pub const RESETTER: &str = "history-resetter";
/// Request id of a workflow task that nobody polled.
const NO_POLL: &str = "emptyUuid";

/// The part of a history that a new run keeps.
struct Prefix {
    /// First event id and events of each batch.
    batches: Vec<(i64, RawHistory)>,
}

pub(crate) fn reset(
    tx: &mut Transaction<'_>,
    request: &ResetWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let execution = or_default(&request.workflow_execution);
    let named = run_of_reset(&request.request_id);
    if let Some(id) = named
        && tx.run_record(id)?.is_some()
    {
        return Ok(made(id));
    }
    if let Some(run) = requests::run_of(tx, Kind::Reset, &request.request_id)? {
        sometimes!("reset: duplicate request answered");
        return Ok(made(run.id));
    }
    let base = Run::load(tx, &execution.run_id)?;
    let finish = request.workflow_task_finish_event_id;
    let id = named.unwrap_or_else(|| tx.new_run_id());
    debug_assert!(id != base.id, "a reset leaves the old run as it was");
    let prefix = prefix(tx, &base, finish)?;
    let mut replayed = ReplayState::new(tx, id, &prefix.batches)?;
    let Some(task) = replayed.run.record.workflow_task.take() else {
        let text = "Can only reset workflow to event ID in range [WorkflowTaskScheduled +1, WorkflowTaskStarted + 1]";
        return Err(Error::invalid(format!("{text}: {finish}")).into());
    };
    let base_id = base.id;
    inherit(tx, &base, &mut replayed.run, finish);
    lifecycle::renew_deadlines(tx, &mut replayed.run.record, tx.now());
    replayed
        .callbacks
        .extend(callbacks::of_workflow(tx, &base)?);
    end_current(tx, &request.reason, &mut replayed)?;
    replayed.run.use_clock(tx);
    fail_task(
        tx,
        &mut replayed.run,
        task,
        base_id.to_string(),
        &request.reason,
    );
    catch_up(tx, &mut replayed, base_id)?;
    mark_reset(tx, base_id, id)?;
    for (first, batch) in &prefix.batches {
        tx.put(numbered(Table::History, id, *first), batch);
    }
    let mut run = store(tx, replayed)?;
    reapply(tx, &mut run, base_id, request)?;
    token_sources::restore(tx, &run, Some(base_id))?;
    update_callbacks::fail_dropped(tx, &mut run)?;
    operate(tx, &mut run, request)?;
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
    Ok(made(id))
}

pub(crate) fn made(id: RunId) -> Reply {
    reply_of(reply::Reply::Reset(ResetWorkflowExecutionResponse {
        run_id: id.to_string(),
    }))
}

/// The batches before the finish event, which must begin a batch.
fn prefix(tx: &Transaction<'_>, base: &Run, finish: i64) -> ApplyResult<Prefix> {
    if finish <= 1 || finish >= base.record.next_event_id {
        return Err(Error::invalid(
            "Workflow task finish ID must be > 1 && <= workflow last event ID.",
        )
        .into());
    }
    let mut batches = Vec::new();
    for (first, batch) in histories(tx, base.id)? {
        if first >= finish {
            break;
        }
        if first + batch.events.len() as i64 > finish {
            let text = "StateRebuilder unable to Rebuild mutable state to event ID";
            let last = finish - 1;
            return Err(Error::invalid(format!(
                "{text}: {last}, version: 0, this event must be at the boundary"
            ))
            .into());
        }
        batches.push((first, batch));
    }
    Ok(Prefix { batches })
}

/// All batches of a run with their first event ids.
fn histories(tx: &Transaction<'_>, run: RunId) -> Result<Vec<(i64, RawHistory)>, Fault> {
    let mut batches = Vec::new();
    for (id, value) in tx.scan(Table::History, run)? {
        let first = <[u8; 8]>::try_from(id.as_slice())
            .map(i64::from_be_bytes)
            .unwrap_or_default();
        batches.push((first, decode(Table::History, value)?));
    }
    Ok(batches)
}

/// What a history does not say. It is shared up to the finish event.
fn inherit(tx: &Transaction<'_>, base: &Run, run: &mut Run, finish: i64) {
    let (from, details) = (base.details(tx), run.details_mut(tx));
    details.start_request_id.clone_from(&from.start_request_id);
    details.user_metadata.clone_from(&from.user_metadata);
    details
        .completion_callbacks
        .clone_from(&from.completion_callbacks);
    // Whoever waits for a child now: after an import or the loss of a majority, another run or event than its history names.
    details.parent_run_id.clone_from(&from.parent_run_id);
    details.parent_initiated_event_id = from.parent_initiated_event_id;
    details.is_orphan = from.is_orphan;
    details.forks = from
        .forks
        .iter()
        .copied()
        .filter(|fork| *fork < finish)
        .chain([finish])
        .collect();
    run.record.last_reset_ns = run.record.start_ns;
    run.record
        .scheduled_by
        .clone_from(&base.record.scheduled_by);
}

/// The current run is superseded, unless it was deleted.
fn end_current(tx: &mut Transaction<'_>, reason: &str, next: &mut ReplayState) -> ApplyResult<()> {
    if tx.has(features::RESETS_START_AFRESH) && tx.execution()?.is_none() {
        return Ok(());
    }
    let mut current = Run::load(tx, "")?;
    if !current.is_open() {
        return Ok(());
    }
    let how = Termination {
        reason: reason.to_string(),
        details: None,
        identity: RESETTER.into(),
        links: Vec::new(),
        by_reset: true,
    };
    lifecycle::terminate(tx, &mut current, how)?;
    pass_callbacks(tx, &mut current, next)?;
    current.save(tx);
    Ok(())
}

/// Whoever waits for a superseded run waits for the next one, if that is the same workflow. If it is an earlier workflow with the same id, its
/// outcome is not theirs: they are told of the termination.
pub(crate) fn pass_callbacks(
    tx: &mut Transaction<'_>,
    superseded: &mut Run,
    next: &mut ReplayState,
) -> Result<(), Fault> {
    if superseded.details(tx).first_execution_run_id != next.run.details(tx).first_execution_run_id
    {
        return callbacks::deliver(tx, superseded);
    }
    // The callback of an update that has completed is under way already.
    next.callbacks.extend(
        callbacks::all(tx, superseded)?
            .into_iter()
            .filter(|record| record.attempts.is_none()),
    );
    Ok(())
}

fn mark_reset(tx: &mut Transaction<'_>, base: RunId, id: RunId) -> ApplyResult<()> {
    let mut base = Run::load(tx, &base.to_string())?;
    base.details_mut(tx).reset_run_id = id.to_string();
    base.save(tx);
    Ok(())
}

/// Stores what was pending: activities are handed out anew, timers keep their time, unanswered messages are sent again.
pub(crate) fn store(tx: &mut Transaction<'_>, replayed: ReplayState) -> ApplyResult<Run> {
    let ReplayState {
        mut run,
        activities,
        timers,
        children,
        initiated,
        request_ids,
        ..
    } = replayed;
    run.use_clock(tx);
    for (id, update) in replayed.updates {
        if update.admitted_event_id != 0 && update.accepted_event_id == 0 {
            run.record.set_brought_back(BroughtBack::Waiting);
        }
        updates::put(tx, &run, &id, &update);
    }
    let start_request_id = run.details(tx).start_request_id.clone();
    run.remember(
        tx,
        &start_request_id,
        EventType::WorkflowExecutionStarted,
        1,
    );
    for (request_id, kind, event_id) in request_ids {
        run.remember(tx, &request_id, kind, event_id);
    }
    for mut activity in activities.into_values() {
        activity.scheduled_ns = tx.now();
        activity.attempt_scheduled_ns = tx.now();
        activities::dispatch(tx, &run, &mut activity);
        activities::arm(tx, &run, &mut activity);
        activities::add(tx, &mut run, &activity);
    }
    for timer in timers.into_values() {
        timers::add(tx, &mut run, &timer);
    }
    for child in children.values().filter(|child| !child.run_id.is_empty()) {
        children::add(tx, &mut run, child);
    }
    for (event_id, event) in initiated {
        match event {
            PendingMessage::Child(a, metadata) => {
                children::initiate(tx, &mut run, event_id, &a, metadata)
            }
            PendingMessage::Signal(a) => external::send_signal(tx, &mut run, event_id, &a),
            PendingMessage::Cancel(a) => external::send_cancel(tx, &mut run, event_id, &a),
        }
    }
    if tx.has(features::NEXUS) {
        replayed
            .nexus_operations
            .into_values()
            .for_each(|operation| in_workflow::add(tx, &mut run, operation));
        callbacks::add_distinct(tx, &mut run, replayed.callbacks);
        update_callbacks::settle(tx, &mut run)?;
    }
    arm_run_timer(tx, &mut run);
    if run.is_paused() && tx.has(features::FAITHFUL_DETAILS) {
        activity_operations::show_paused(tx, &mut run)?;
    }
    Ok(run)
}

/// Fails the workflow task that is open at the reset point; one that was not started is started first.
pub(crate) fn fail_task(
    tx: &Transaction<'_>,
    run: &mut Run,
    mut task: WorkflowTaskRecord,
    base_run_id: String,
    reason: &str,
) {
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
    workflow_task::report(tx, run);
}

/// Tells the run what became since of what it waits for at the reset point: of its children, and of signals and cancel requests to others.
fn catch_up(tx: &Transaction<'_>, replayed: &mut ReplayState, base: RunId) -> ApplyResult<()> {
    if !replayed.waits_for_others() || !tx.has(features::MESSAGES_OUTLIVE_RUNS) {
        return Ok(());
    }
    for (_, batch) in histories(tx, base)? {
        for encoded in batch.events {
            if let Some(attributes) = decode::<HistoryEvent>(Table::History, encoded)?.attributes {
                replayed.learn(tx, attributes);
            }
        }
    }
    for (initiated_event_id, closed) in children::ended_since(tx, base)? {
        replayed.learn_end(tx, initiated_event_id, &closed)?;
    }
    Ok(())
}

/// Does to the new run what the request asks for besides.
fn operate(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    request: &ResetWorkflowExecutionRequest,
) -> ApplyResult<()> {
    for operation in &request.post_reset_operations {
        let Some(Variant::UpdateWorkflowOptions(update)) = &operation.variant else {
            continue;
        };
        let wanted = or_default(&update.workflow_execution_options);
        // Temporal names nobody.
        let identity = if tx.has(features::FAITHFUL_DETAILS) {
            ""
        } else {
            &request.identity
        };
        options::apply(tx, run, &wanted, update.update_mask.as_ref(), identity)?;
    }
    Ok(())
}

/// Applies again what came from outside after the reset point, also to runs that continued the base.
#[allow(deprecated)]
fn reapply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    base: RunId,
    request: &ResetWorkflowExecutionRequest,
) -> ApplyResult<()> {
    let mut excludes: Vec<Exclude> = request.reset_reapply_exclude_types().collect();
    match request.reset_reapply_type() {
        ResetReapplyType::None if !tx.has(features::RESETS_START_AFRESH) => return Ok(()),
        ResetReapplyType::None => excludes.extend([Exclude::Signal, Exclude::Update]),
        ResetReapplyType::Signal => excludes.push(Exclude::Update),
        ResetReapplyType::Unspecified | ResetReapplyType::AllEligible => {}
    }
    let (mut from, mut source) = (request.workflow_task_finish_event_id, Some(base));
    // The runs of a migration could name each other.
    let mut seen = std::collections::BTreeSet::new();
    while let Some(id) = source.take().filter(|id| seen.insert(*id)) {
        for (first, batch) in histories(tx, id)? {
            for (encoded, event_id) in batch.events.into_iter().zip(first..) {
                if event_id < from {
                    continue;
                }
                let event: HistoryEvent = decode(Table::History, encoded)?;
                if let Some(Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a)) =
                    &event.attributes
                {
                    source = a.new_execution_run_id.parse().ok();
                }
                match event
                    .attributes
                    .as_ref()
                    .map(event_type_of_nexus)
                    .unwrap_or_default()
                {
                    EventType::Unspecified => reapply_event(tx, run, event, &excludes)?,
                    _ if excludes.contains(&Exclude::Nexus) => {}
                    _ => in_workflow::reapply(tx, run, event)?,
                }
            }
        }
        from = 1;
        if source.is_some_and(|next| matches!(tx.run_record(next), Ok(None))) {
            break;
        }
    }
    Ok(())
}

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
    let (request_id, kind) = match &mut attributes {
        Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(a)
            if !excludes.contains(&Exclude::Update) =>
        {
            return updates::admit_again(tx, run, a.request.as_ref(), links);
        }
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a)
            if !excludes.contains(&Exclude::Update) =>
        {
            sometimes!("reset: update reapplied");
            return updates::admit_again(tx, run, a.accepted_request.as_ref(), links);
        }
        Attributes::WorkflowExecutionSignaledEventAttributes(a)
            if !excludes.contains(&Exclude::Signal) =>
        {
            sometimes!("reset: signal reapplied");
            run.record.signal_count += 1;
            // As recorded: who sent it is not said again.
            a.external_workflow_execution = None;
            let is_known = tx.has(features::REQUESTS_PER_WORKFLOW);
            (
                if is_known {
                    a.request_id.clone()
                } else {
                    String::new()
                },
                EventType::WorkflowExecutionSignaled,
            )
        }
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(a) => {
            if options::take(tx, run, a, tx.now()) {
                activities::hand_out_again(tx, run)?;
            }
            (
                a.attached_request_id.clone(),
                EventType::WorkflowExecutionOptionsUpdated,
            )
        }
        _ => return Ok(()),
    };
    let new = NewEvent::from(attributes)
        .with_links(links)
        .with_metadata(user_metadata);
    let event_id = run.write(tx, new);
    run.remember(tx, &request_id, kind, event_id);
    Ok(())
}
