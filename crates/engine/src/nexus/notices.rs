//! The notice that a namespace gets when a run closes. It is a callback that the close adds to the run, and is delivered as any
//! other. What it has of its own is here: a time at which it is given up, and its hold on the run's retention.
//!
//! (Design: docs/internals/close-rules.md.)

use mainstay_api::close_rules::NOTICE_URL;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallbackRecord, CloseNotice, TimerRow, timer_row::Kind};
use mainstay_api::temporal::common::v1::{Callback, callback};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{RunId, features, sometimes};
use prost::Message;

use crate::nexus::callbacks;
use crate::state::convert::or_default;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::{close_rules, retention};
use crate::{ApplyResult, Note};

/// The id of the timer that gives a notice up. Those of backoffs have the ids of their callbacks, which begin at 1.
pub const GIVE_UP_TIMER_ID: i64 = 0;
/// If that timer fires later than this, the cluster has stood still or its clock has jumped, and the target is not to blame.
const LATE_NS: i64 = 60 * NANOS_PER_SECOND;
/// How much longer the notice is retried then.
const GRACE_NS: i64 = 600 * NANOS_PER_SECOND;

const GIVEN_UP: &str = "the notice was given up, since its target has not accepted it in time";

/// Schedules the notice of a run that has just closed, if its namespace wants one. Its retention must begin afterwards.
pub(crate) fn begin(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    let namespace = tx.namespace()?;
    if !tx.has(features::CLOSE_RULES) || !close_rules::wants_notice(&namespace, &run.record) {
        return Ok(());
    }
    sometimes!("notices: scheduled");

    let target = callback::Nexus {
        url: NOTICE_URL.into(),
        ..callback::Nexus::default()
    };
    let callback = Callback {
        variant: Some(callback::Variant::Nexus(target)),
        ..Callback::default()
    };
    // The count does not give a free id, since a termination by force removes the rows that it cannot read.
    let last_id = callbacks::all(tx, run)?.last().map_or(0, |last| last.id);
    run.record.callback_count += 1;
    run.record.callback_bytes += callback.encoded_len() as i64;
    run.record.undelivered_callback_count += 1;

    let mut record = CallbackRecord {
        id: last_id + 1,
        callback: Some(callback),
        registered_ns: tx.now(),
        ..CallbackRecord::default()
    };
    callbacks::schedule(tx, &run.record.run_id, &mut record);
    callbacks::put(tx, run, &record);

    run.record.notice = Some(Box::new(CloseNotice {
        callback_id: record.id,
        ..CloseNotice::default()
    }));
    let period_ns = close_rules::give_up_after_ns(&namespace.data);
    let give_up_ns = tx.now().saturating_add(period_ns);
    set_give_up_timer(tx, run, give_up_ns);
    Ok(())
}

/// Whether the callback with this id is the run's notice, which its target has not accepted.
pub(crate) fn has_id(run: &Run, callback_id: i64) -> bool {
    let notice = run.record.notice.as_ref();
    notice.is_some_and(|notice| notice.callback_id == callback_id)
}

/// Lets the notice of a run that a reset or an import has terminated name the run that goes on.
pub(crate) fn name_next_run(run: &mut Run, next: RunId) {
    if let Some(notice) = &mut run.record.notice {
        notice.next_run_id = next.to_string();
    }
}

/// Ends the notice if the last attempt of its callback was final. The caller saves the run.
pub(crate) fn attempt_ended(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    callback_id: i64,
) -> ApplyResult<()> {
    let record = callbacks::find(tx, run, callback_id)?.unwrap_or_default();

    match or_default(&record.attempts).state() {
        State::Succeeded => {
            sometimes!("notices: accepted");
            set_give_up_timer(tx, run, 0);
            run.record.notice = None;
            run.mark_listed();
            Ok(())
        }
        State::Failed => mark_given_up(tx, run),
        State::Standby | State::Scheduled | State::BackingOff => Ok(()),
    }
}

/// Handles the timer that gives a notice up, whose row is already removed. The caller saves the run.
///
/// It takes a timer because the calls behind an open circuit breaker make no attempts, so no count would ever end them.
pub(crate) fn give_up_timer_fired(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    row: &TimerRow,
) -> ApplyResult<()> {
    let notice = run.record.notice.as_deref();
    let Some(notice) = notice.filter(|notice| notice.give_up_ns == row.due_ns) else {
        return Ok(());
    };
    let callback_id = notice.callback_id;

    if tx.now().saturating_sub(row.due_ns) > LATE_NS {
        let give_up_ns = tx.now().saturating_add(GRACE_NS);
        set_give_up_timer(tx, run, give_up_ns);
        return Ok(());
    }

    if let Some(mut record) = callbacks::find(tx, run, callback_id)? {
        callbacks::withdraw(tx, &run.record.run_id, record.clone());

        let attempts = record.attempts.get_or_insert_default();
        attempts.set_state(State::Failed);
        attempts.task_sequence = 0;
        attempts.next_ns = 0;
        attempts.last_failure = Some(Failure {
            message: GIVEN_UP.into(),
            cause: attempts.last_failure.take().map(Box::new),
            ..Failure::default()
        });
        callbacks::put(tx, run, &record);
    }
    run.record.undelivered_callback_count -= 1;

    mark_given_up(tx, run)?;
    retention::rearm(tx, &mut run.record);
    Ok(())
}

/// Removes the timer of a pending notice, and counts the notice as given up, because its run is erased.
pub(crate) fn drop_pending(tx: &mut Transaction<'_>, run: &Run) {
    let give_up_ns = retention::give_up_ns(&run.record);
    if give_up_ns != 0 {
        tx.remove_timer(give_up_timer(tx, run, give_up_ns));
        note_given_up(tx);
    }
}

/// Shows in lists that a notice was given up. The run then stays for as long again, so that an operator can find it.
fn mark_given_up(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    sometimes!("notices: given up");
    set_give_up_timer(tx, run, 0);
    run.mark_listed();
    note_given_up(tx);

    let period_ns = close_rules::give_up_after_ns(&tx.namespace()?.data);
    if let Some(retention) = &mut run.record.retention
        && retention.end_ns != 0
    {
        retention.end_ns = retention.end_ns.max(tx.now().saturating_add(period_ns));
    }
    Ok(())
}

fn note_given_up(tx: &mut Transaction<'_>) {
    let namespace_id = tx.entity.namespace_id.clone();
    tx.notes.push(Note::NoticeGivenUp { namespace_id });
}

/// Replaces the timer that gives the run's notice up. The time 0 only removes it.
fn set_give_up_timer(tx: &mut Transaction<'_>, run: &mut Run, due_ns: i64) {
    let old_ns = retention::give_up_ns(&run.record);
    if old_ns != 0 {
        tx.remove_timer(give_up_timer(tx, run, old_ns));
    }
    if due_ns != 0 {
        tx.add_timer(give_up_timer(tx, run, due_ns));
    }

    if let Some(notice) = &mut run.record.notice {
        notice.give_up_ns = due_ns;
    }
}

fn give_up_timer(tx: &Transaction<'_>, run: &Run, due_ns: i64) -> TimerRow {
    tx.timer(&run.record.run_id, Kind::Callback, GIVE_UP_TIMER_ID, due_ns)
}
