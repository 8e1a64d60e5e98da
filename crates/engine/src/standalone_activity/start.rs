//! StartActivityExecution: the policies of ids, and what a start attaches to a run that is there.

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

pub(crate) fn start(
    tx: &mut Transaction<'_>,
    command: &StartStandaloneActivity,
) -> ApplyResult<Reply> {
    let request = or_default(&command.request);
    let activity = scheduled(tx, &request)?;
    let namespace = tx.namespace()?;
    let answer = |run_id: String, started| {
        let link = Some(shown::link(&namespace.name, &request.activity_id, &run_id));
        reply_of(reply::Reply::StartStandaloneActivity(
            StartActivityExecutionResponse {
                run_id,
                started,
                link,
            },
        ))
    };
    if let Some(run) = ACTIVITIES.started_by(tx, &request.request_id)? {
        sometimes!("standalone activity: duplicate start answered");
        return Ok(answer(run.to_string(), false));
    }
    if let Some(current) = ActivityRun::find(tx, "")? {
        let run_id = current.record.run_id.clone();
        // A run from before feature level 4 has no row for its request.
        if !request.request_id.is_empty() && current.record.start_request_id == request.request_id {
            return Ok(answer(run_id, false));
        }
        if current.is_open() && request.id_conflict_policy() == Conflict::UseExisting {
            return attach(tx, current, &request).map(|()| answer(run_id, false));
        }
        if current.is_open()
            || !allows_reuse(
                request.id_reuse_policy,
                current.record.status() == Status::Completed,
            )
        {
            let (message, start_request_id) = (
                "activity execution already started".into(),
                current.record.start_request_id,
            );
            return Err(Error::AlreadyStarted {
                message,
                start_request_id,
                run_id,
                first_execution_run_id: String::new(),
            }
            .into());
        }
    }
    let mut record = StandaloneActivityRecord {
        status: Status::Running as i32,
        start_request_id: request.request_id.clone(),
        created_ns: tx.now(),
        start_delay_ns: request.start_delay.as_ref().map(|delay| nanos(Some(delay))),
        search_attributes: request.search_attributes.clone(),
        listed_attributes: command.listed_attributes.clone(),
        user_metadata: request.user_metadata.clone(),
        ..StandaloneActivityRecord::default()
    };
    add(
        tx,
        &mut record,
        &request.completion_callbacks,
        &request.links,
    )?;
    let mut run = ActivityRun::begin(tx, record, activity);
    let (run_id, due_ns) = (run.record.run_id.clone(), run.activity.scheduled_ns);
    schedule(tx, &mut run, due_ns);
    run.save(tx);
    Ok(answer(run_id, true))
}

fn scheduled(
    tx: &Transaction<'_>,
    request: &StartActivityExecutionRequest,
) -> ApplyResult<ActivityRecord> {
    let policy = retry::with_defaults(request.retry_policy.as_ref());
    let described = ActivitySpec {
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
    described.check(tx).map_err(Error::InvalidArgument)?;
    let timeouts = described.timeouts.normalised(0);
    Ok(ActivityRecord {
        activity_id: request.activity_id.clone(),
        activity_type: described.kind.into(),
        task_queue: described.task_queue.into(),
        scheduled_ns: tx
            .now()
            .saturating_add(nanos(request.start_delay.as_ref()).max(0)),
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

/// Adds to an open run what a start's `on_conflict_options` ask for, once for each request id.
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
    add(tx, &mut run.record, callbacks, links)?;
    ACTIVITIES.link(tx, run.id, &request.request_id);
    run.save(tx);
    Ok(())
}

fn add(
    tx: &Transaction<'_>,
    record: &mut StandaloneActivityRecord,
    more: &[Callback],
    links: &[Link],
) -> ApplyResult<()> {
    check_room(
        "callbacks",
        record.callbacks.len(),
        more.len(),
        ACTIVITY_CALLBACKS_MAX,
    )?;
    let bytes = record
        .callbacks
        .iter()
        .flat_map(|it| &it.callback)
        .map(Message::encoded_len)
        .sum();
    check_room(
        "bytes of callbacks",
        bytes,
        more.iter().map(Message::encoded_len).sum(),
        CALLBACK_BYTES_MAX,
    )?;
    check_room("links", record.links.len(), links.len(), ACTIVITY_LINKS_MAX)?;
    record.links.extend_from_slice(links);
    for callback in callbacks::records(more, "", tx.now()) {
        record.callbacks.push(CallbackRecord {
            id: record.callbacks.len() as i64 + 1,
            ..callback
        });
    }
    Ok(())
}

fn check_room(what: &str, has: usize, more: usize, max: usize) -> Result<(), Error> {
    if has + more <= max {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "cannot attach more than {max} {what} to an activity ({has} already attached)"
    )))
}
