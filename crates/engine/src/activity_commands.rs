//! Brings the commands that workers and operators send for both kinds of activities to the home of the one that is meant.

use mainstay_api::log::{self, ActivityTarget, Reply, activity_target::Target};
use mainstay_base::features;

use crate::ApplyResult;
use crate::standalone_activity::{operations, worker};
use crate::state::transaction::Transaction;
use crate::tasks::{activities, activity_operations};

/// A standalone activity has no Scheduled event.
fn is_standalone(tx: &Transaction<'_>, scheduled_event_id: i64) -> bool {
    scheduled_event_id == 0 && tx.has(features::STANDALONE_ACTIVITIES)
}

fn means_standalone(tx: &Transaction<'_>, target: Option<&ActivityTarget>) -> bool {
    match target.and_then(|target| target.target.as_ref()) {
        Some(Target::Token(token)) => is_standalone(tx, token.scheduled_event_id),
        Some(Target::ById(by_id)) => by_id.is_standalone,
        None => false,
    }
}

pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    c: &log::StartActivityTask,
) -> ApplyResult<Reply> {
    if is_standalone(tx, c.scheduled_event_id) {
        worker::start_polled(tx, c)
    } else {
        activities::start_polled(tx, c)
    }
}

pub(crate) fn abandon(tx: &mut Transaction<'_>, c: &log::AbandonAttempt) -> ApplyResult<Reply> {
    if is_standalone(tx, c.scheduled_event_id) {
        worker::abandon(tx, c)
    } else {
        activities::abandon(tx, c)
    }
}

pub(crate) fn complete(tx: &mut Transaction<'_>, c: &log::CompleteActivity) -> ApplyResult<Reply> {
    if means_standalone(tx, c.target.as_ref()) {
        worker::complete(tx, c)
    } else {
        activities::complete(tx, c)
    }
}

pub(crate) fn fail(tx: &mut Transaction<'_>, c: &log::FailActivity) -> ApplyResult<Reply> {
    if means_standalone(tx, c.target.as_ref()) {
        worker::fail(tx, c)
    } else {
        activities::fail(tx, c)
    }
}

pub(crate) fn cancel(tx: &mut Transaction<'_>, c: &log::CancelActivity) -> ApplyResult<Reply> {
    if means_standalone(tx, c.target.as_ref()) {
        worker::cancel(tx, c)
    } else {
        activities::cancel(tx, c)
    }
}

pub(crate) fn heartbeat(
    tx: &mut Transaction<'_>,
    c: &log::HeartbeatActivity,
) -> ApplyResult<Reply> {
    if means_standalone(tx, c.target.as_ref()) {
        worker::heartbeat(tx, c)
    } else {
        activities::heartbeat(tx, c)
    }
}

pub(crate) fn operate(tx: &mut Transaction<'_>, c: &log::OperateActivities) -> ApplyResult<Reply> {
    if c.is_standalone {
        operations::operate(tx, c)
    } else {
        activity_operations::operate(tx, c)
    }
}
