//! Dispatches the commands that both kinds of activities share: to the handler for a workflow's activity, or to that for a standalone one.

use mainstay_api::log::{self, ActivityTarget, Reply, activity_target::Target};
use mainstay_base::features;

use crate::ApplyResult;
use crate::standalone_activity::{operations, worker};
use crate::state::transaction::Transaction;
use crate::tasks::{activities, activity_operations};

/// Whether a task or a token is that of a standalone activity, which has no Scheduled event.
fn is_standalone(tx: &Transaction<'_>, scheduled_event_id: i64) -> bool {
    scheduled_event_id == 0 && tx.has(features::STANDALONE_ACTIVITIES)
}

/// Whether a worker's report, by task token or by id, addresses a standalone activity.
fn is_standalone_target(tx: &Transaction<'_>, target: Option<&ActivityTarget>) -> bool {
    match target.and_then(|target| target.target.as_ref()) {
        Some(Target::Token(token)) => is_standalone(tx, token.scheduled_event_id),
        Some(Target::ById(by_id)) => by_id.is_standalone,
        None => false,
    }
}

pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    command: &log::StartActivityTask,
) -> ApplyResult<Reply> {
    if is_standalone(tx, command.scheduled_event_id) {
        worker::start_polled(tx, command)
    } else {
        activities::start_polled(tx, command)
    }
}

pub(crate) fn abandon(
    tx: &mut Transaction<'_>,
    command: &log::AbandonAttempt,
) -> ApplyResult<Reply> {
    if is_standalone(tx, command.scheduled_event_id) {
        worker::abandon(tx, command)
    } else {
        activities::abandon(tx, command)
    }
}

pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteActivity,
) -> ApplyResult<Reply> {
    if is_standalone_target(tx, command.target.as_ref()) {
        worker::complete(tx, command)
    } else {
        activities::complete(tx, command)
    }
}

pub(crate) fn fail(tx: &mut Transaction<'_>, command: &log::FailActivity) -> ApplyResult<Reply> {
    if is_standalone_target(tx, command.target.as_ref()) {
        worker::fail(tx, command)
    } else {
        activities::fail(tx, command)
    }
}

pub(crate) fn cancel(
    tx: &mut Transaction<'_>,
    command: &log::CancelActivity,
) -> ApplyResult<Reply> {
    if is_standalone_target(tx, command.target.as_ref()) {
        worker::cancel(tx, command)
    } else {
        activities::cancel(tx, command)
    }
}

pub(crate) fn heartbeat(
    tx: &mut Transaction<'_>,
    command: &log::HeartbeatActivity,
) -> ApplyResult<Reply> {
    if is_standalone_target(tx, command.target.as_ref()) {
        worker::heartbeat(tx, command)
    } else {
        activities::heartbeat(tx, command)
    }
}

pub(crate) fn operate(
    tx: &mut Transaction<'_>,
    command: &log::OperateActivities,
) -> ApplyResult<Reply> {
    if command.is_standalone {
        operations::operate(tx, command)
    } else {
        activity_operations::operate(tx, command)
    }
}
