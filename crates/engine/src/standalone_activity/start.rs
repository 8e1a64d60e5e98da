//! StartActivityExecution: applies the activity id policies, and either starts a run or attaches to the open one.

use mainstay_api::log::{Reply, StartStandaloneActivity, reply};
use mainstay_api::record::{ActivityRecord, CallbackRecord, StandaloneActivityRecord};
use mainstay_api::temporal::common::v1::{Callback, Link};
use mainstay_api::temporal::enums::v1::{
    ActivityExecutionStatus as Status, ActivityIdConflictPolicy as Conflict,
};
use mainstay_api::temporal::workflowservice::v1::{
    StartActivityExecutionRequest, StartActivityExecutionResponse,
};
use mainstay_base::limits::{ACTIVITY_CALLBACKS_MAX, ACTIVITY_LINKS_MAX, CALLBACK_BYTES_MAX};
use mainstay_base::sometimes;
use prost::Message;

use crate::nexus::callbacks;
use crate::standalone_activity::operations::schedule;
use crate::standalone_activity::run::ActivityRun;
use crate::standalone_activity::shown;
use crate::state::convert::{encoded, nanos, or_default};
use crate::state::standalone_runs::{ACTIVITIES, allows_reuse};
use crate::state::transaction::Transaction;
use crate::tasks::activity_options::{ActivitySpec, Timeouts};
use crate::tasks::retry;
use crate::{ApplyResult, Error, reply_of};

/// Handles StartActivityExecution. The reply says whether this very request started the run.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    command: &StartStandaloneActivity,
) -> ApplyResult<Reply> {
    let request = or_default(&command.request);
    let activity = new_activity(tx, &request)?;

    let namespace = tx.namespace()?;
    let reply_with = |run_id: String, started| {
        let link = Some(shown::link(&namespace.name, &request.activity_id, &run_id));
        reply_of(reply::Reply::StartStandaloneActivity(
            StartActivityExecutionResponse {
                run_id,
                started,
                link,
                eager_activity_task: None,
            },
        ))
    };
    if let Some(run_id) = use_existing(tx, &request)? {
        return Ok(reply_with(run_id, false));
    }

    let mut record = StandaloneActivityRecord {
        status: Status::Running as i32,
        start_request_id: request.request_id.clone(),
        created_ns: tx.now(),
        start_delay_ns: request.start_delay.as_ref().map(|delay| nanos(Some(delay))),
        search_attributes: request.search_attributes.clone(),
        listed_attributes: command.listed_attributes.clone(),
        user_metadata: request.user_metadata.clone(),
        nexus_context: request.propagated_nexus_serialization_context.clone(),
        ..StandaloneActivityRecord::default()
    };
    add_callbacks_and_links(
        tx,
        &mut record,
        &request.completion_callbacks,
        &request.links,
    )?;

    let mut run = ActivityRun::begin(tx, record, activity);
    let due_ns = run.activity.scheduled_ns;
    schedule(tx, &mut run, due_ns);

    let run_id = run.record.run_id.clone();
    run.save(tx);
    Ok(reply_with(run_id, true))
}

/// Applies deduplication and the id policies to a start.
///
/// Returns the id of the existing run that answers the request, or `None` if a new run may start. Fails if the policies allow neither.
fn use_existing(
    tx: &mut Transaction<'_>,
    request: &StartActivityExecutionRequest,
) -> ApplyResult<Option<String>> {
    if let Some(run) = ACTIVITIES.started_by(tx, &request.request_id)? {
        sometimes!("standalone activity: duplicate start answered");
        return Ok(Some(run.to_string()));
    }
    // The empty run id means the current run.
    let Some(current) = ActivityRun::find(tx, "")? else {
        return Ok(None);
    };
    let run_id = current.record.run_id.clone();

    // A run from before feature level 4 has no row for its request id, so the lookup above misses its retry.
    let is_repeated =
        !request.request_id.is_empty() && current.record.start_request_id == request.request_id;
    if is_repeated {
        return Ok(Some(run_id));
    }

    if current.is_open() && request.id_conflict_policy() == Conflict::UseExisting {
        attach(tx, current, request)?;
        return Ok(Some(run_id));
    }

    let has_succeeded = current.record.status() == Status::Completed;
    if !current.is_open() && allows_reuse(request.id_reuse_policy, has_succeeded) {
        return Ok(None);
    }

    let error = Error::AlreadyStarted {
        message: "activity execution already started".into(),
        start_request_id: current.record.start_request_id,
        run_id,
        first_execution_run_id: String::new(),
    };
    Err(error.into())
}

/// Validates a start request and builds its activity, whose first attempt is due after the start delay.
fn new_activity(
    tx: &Transaction<'_>,
    request: &StartActivityExecutionRequest,
) -> ApplyResult<ActivityRecord> {
    let policy = retry::with_defaults(request.retry_policy.as_ref());
    let spec = ActivitySpec {
        id: &request.activity_id,
        kind: &or_default(&request.activity_type).name,
        task_queue: &or_default(&request.task_queue).name,
        retry_policy: Some(&policy),
        priority: request.priority.as_ref(),
        timeouts: Timeouts {
            schedule_to_close: nanos(request.schedule_to_close_timeout.as_ref()),
            schedule_to_start: nanos(request.schedule_to_start_timeout.as_ref()),
            start_to_close: nanos(request.start_to_close_timeout.as_ref()),
            heartbeat: nanos(request.heartbeat_timeout.as_ref()),
        },
    };
    spec.check(tx).map_err(Error::InvalidArgument)?;

    // There is no workflow whose run timeout could fill or cap the timeouts.
    let timeouts = spec.timeouts.normalised(0);
    let start_delay_ns = nanos(request.start_delay.as_ref()).max(0);

    Ok(ActivityRecord {
        activity_id: request.activity_id.clone(),
        activity_type: spec.kind.into(),
        task_queue: spec.task_queue.into(),
        scheduled_ns: tx.now().saturating_add(start_delay_ns),
        attempt: 1,
        schedule_to_close_ns: timeouts.schedule_to_close,
        schedule_to_start_ns: timeouts.schedule_to_start,
        start_to_close_ns: timeouts.start_to_close,
        heartbeat_ns: timeouts.heartbeat,
        retry_policy: Some(policy),
        input: encoded(request.input.as_ref()),
        header: encoded(request.header.as_ref()),
        priority: request.priority.clone(),
        ..ActivityRecord::default()
    })
}

/// Attaches a start's callbacks and links to an open run, as far as its `on_conflict_options` say so. A retry attaches nothing.
fn attach(
    tx: &mut Transaction<'_>,
    mut run: ActivityRun,
    request: &StartActivityExecutionRequest,
) -> ApplyResult<()> {
    let options = or_default(&request.on_conflict_options);
    let callbacks = if options.attach_completion_callbacks {
        &request.completion_callbacks[..]
    } else {
        &[]
    };
    let links = if options.attach_links {
        &request.links[..]
    } else {
        &[]
    };

    let attached = &mut run.record.attached_request_ids;
    if (callbacks.is_empty() && links.is_empty()) || attached.contains(&request.request_id) {
        return Ok(());
    }

    check_room("starts", attached.len(), 1, ACTIVITY_CALLBACKS_MAX)?;
    attached.push(request.request_id.clone());
    add_callbacks_and_links(tx, &mut run.record, callbacks, links)?;

    // A retry of this request must find the run, as a retry of its own start does.
    ACTIVITIES.link(tx, run.id, &request.request_id);
    run.save(tx);
    Ok(())
}

/// Adds callbacks and links to a run's record. Fails, and adds nothing, if they would exceed a limit.
fn add_callbacks_and_links(
    tx: &Transaction<'_>,
    record: &mut StandaloneActivityRecord,
    new_callbacks: &[Callback],
    links: &[Link],
) -> ApplyResult<()> {
    let old_callbacks = record.callbacks.iter().flat_map(|record| &record.callback);
    let old_bytes = old_callbacks.map(Message::encoded_len).sum();
    let new_bytes = new_callbacks.iter().map(Message::encoded_len).sum();

    check_room(
        "callbacks",
        record.callbacks.len(),
        new_callbacks.len(),
        ACTIVITY_CALLBACKS_MAX,
    )?;
    check_room(
        "bytes of callbacks",
        old_bytes,
        new_bytes,
        CALLBACK_BYTES_MAX,
    )?;
    check_room("links", record.links.len(), links.len(), ACTIVITY_LINKS_MAX)?;

    record.links.extend_from_slice(links);
    for callback in callbacks::records(new_callbacks, "", tx.now()) {
        let id = record.callbacks.len() as i64 + 1;
        record.callbacks.push(CallbackRecord { id, ..callback });
    }
    Ok(())
}

/// Fails if `existing` plus `added` exceeds `max`. `what` names the counted things in the error.
fn check_room(what: &str, existing: usize, added: usize, max: usize) -> Result<(), Error> {
    if existing + added <= max {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "cannot attach more than {max} {what} to an activity ({existing} already attached)"
    )))
}
