//! Completion callbacks of a workflow: rows of its run that stand by until the workflow has ended, and are then delivered until they are
//! accepted or refused. What they deliver is read from the run's last event when the call is made. Callbacks of updates are rows of
//! the same table, and those of standalone activities share the steps of a delivery.

use std::collections::BTreeSet;

use mainstay_api::close_rules::is_notice;
use mainstay_api::log::EndNexusAttempt;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallbackRecord, TimerRow, task_row, timer_row};
use mainstay_api::temporal::common::v1::{Callback, callback::Variant};
use mainstay_base::limits::{CALLBACK_BYTES_MAX, CALLBACKS_MAX};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{features, sometimes};
use prost::Message;

use crate::nexus::attempts::{self, Call};
use crate::state::convert::or_default;
use crate::state::retention;
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::{ApplyResult, Error};

/// How long a deleted run stays for its callbacks to be delivered.
pub const AFTER_DELETION_NS: i64 = 600 * NANOS_PER_SECOND;

/// The destination in a callback's task rows. Calls to one destination share a queue and a circuit breaker.
#[must_use]
pub fn destination(record: &CallbackRecord) -> &str {
    stored_or_origin(&record.destination, record.callback.as_ref())
}

/// The destination of a callback that goes to a worker. It is stored in the record, since it is empty below its feature level.
pub(super) fn handler_destination(callback: Option<&Callback>) -> Option<String> {
    match &callback?.variant {
        Some(Variant::NexusHandler(handler)) => {
            Some(format!("worker://{}", handler.task_queue_name))
        }
        _ => None,
    }
}

/// The `stored` destination of a callback, or without one the scheme and authority of its URL.
pub(super) fn stored_or_origin<'a>(stored: &'a str, callback: Option<&'a Callback>) -> &'a str {
    if !stored.is_empty() {
        return stored;
    }
    let Some(Variant::Nexus(nexus)) = callback.and_then(|callback| callback.variant.as_ref())
    else {
        return "";
    };

    let authority = nexus.url.find("://").map_or(0, |at| at + 3);
    let authority_end = nexus.url[authority..]
        .find(['/', '?', '#'])
        .map_or(nexus.url.len(), |at| authority + at);
    &nexus.url[..authority_end]
}

/// Builds the records of the callbacks that a request has brought. `attached_request_id` is the request's id if they
/// are attached to an existing run, and empty if they come with its start.
pub(crate) fn records(
    callbacks: &[Callback],
    attached_request_id: &str,
    at_ns: i64,
) -> Vec<CallbackRecord> {
    let record = |callback: &Callback| CallbackRecord {
        callback: Some(callback.clone()),
        attached_request_id: attached_request_id.into(),
        registered_ns: at_ns,
        ..CallbackRecord::default()
    };
    callbacks.iter().map(record).collect()
}

/// Fails if these further callbacks would exceed a run's limit on their number or their size.
pub(crate) fn check_room(run: &Run, more: &[Callback]) -> Result<(), Error> {
    let count = run.record.callback_count as usize;
    let bytes = run.record.callback_bytes as usize;

    let limit = if count + more.len() > CALLBACKS_MAX {
        format!("{CALLBACKS_MAX} callbacks")
    } else if bytes + more.iter().map(Message::encoded_len).sum::<usize>() > CALLBACK_BYTES_MAX
        && !more.is_empty()
    {
        format!("{CALLBACK_BYTES_MAX} bytes of callbacks")
    } else {
        return Ok(());
    };
    Err(Error::FailedPrecondition(format!(
        "cannot attach more than {limit} to an execution ({count} already attached)"
    )))
}

/// Adds callbacks to a run, and numbers them. They stand by until they are delivered.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, records: Vec<CallbackRecord>) {
    for record in records {
        let standing_by = CallbackRecord {
            attempts: None,
            ..record
        };
        add_as_it_is(tx, run, standing_by);
    }
}

/// Adds a callback to a run with its attempts, and numbers it. It must not be under way, since no call is scheduled.
pub(crate) fn add_as_it_is(tx: &mut Transaction<'_>, run: &mut Run, mut record: CallbackRecord) {
    debug_assert!(!is_under_way(&record), "it would never be delivered");

    run.record.callback_count += 1;
    run.record.callback_bytes += or_default(&record.callback).encoded_len() as i64;
    record.id = run.record.callback_count;
    put(tx, run, &record);
}

/// Like [`add`], for callbacks that come from other runs. Several of those may have the same one, which is added once.
pub(crate) fn add_distinct(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut records: Vec<CallbackRecord>,
) {
    let mut seen = BTreeSet::new();
    records.retain(|record| {
        // The callbacks of an update are distinct if different requests have attached them.
        let is_by_request =
            !record.update_id.is_empty() && tx.has(features::CALLBACKS_COME_WITH_UPDATES);
        let request_id = is_by_request.then(|| record.attached_request_id.clone());
        seen.insert((
            record.update_id.clone(),
            request_id,
            or_default(&record.callback).encode_to_vec(),
        ))
    });
    add(tx, run, records);
}

/// All callbacks of a run, those of its updates included.
pub(crate) fn all(tx: &Transaction<'_>, run: &Run) -> Result<Vec<CallbackRecord>, Fault> {
    if run.record.callback_count == 0 {
        Ok(Vec::new())
    } else {
        tx.scan_records(Table::Callback, run.id)
    }
}

/// The callback of a run with this id.
pub(crate) fn find(
    tx: &Transaction<'_>,
    run: &Run,
    id: i64,
) -> Result<Option<CallbackRecord>, Fault> {
    tx.get(&numbered(Table::Callback, run.id, id))
}

/// Stores a callback's row.
pub(super) fn put(tx: &mut Transaction<'_>, run: &Run, record: &CallbackRecord) {
    tx.put(numbered(Table::Callback, run.id, record.id), record);
}

/// The outbound call that delivers a callback.
fn call<'a>(run_id: &'a str, record: &'a CallbackRecord) -> Call<'a> {
    Call {
        kind: task_row::Kind::Callback,
        run_id,
        id: record.id,
        destination: destination(record),
    }
}

/// Whether a callback is due, and neither accepted nor refused yet.
pub(crate) fn is_under_way(record: &CallbackRecord) -> bool {
    matches!(
        or_default(&record.attempts).state(),
        State::Scheduled | State::BackingOff
    )
}

/// Schedules the delivery of a callback whose workflow, update or activity has ended. The caller stores the record.
pub(crate) fn schedule(tx: &mut Transaction<'_>, run_id: &str, record: &mut CallbackRecord) {
    if tx.has(features::HANDLER_CALLBACKS)
        && let Some(destination) = handler_destination(record.callback.as_ref())
    {
        record.destination = destination;
    }

    let mut attempts = record.attempts.take().unwrap_or_default();
    call(run_id, record).schedule(tx, &mut attempts);
    record.attempts = Some(attempts);
}

/// Records the result of an attempt in a callback, and sets the timer for a retry. The caller stores the record.
pub(crate) fn take_result(
    tx: &mut Transaction<'_>,
    record: &mut CallbackRecord,
    report: &EndNexusAttempt,
) -> ApplyResult<()> {
    // A result is refused if its attempt has one already, or was withdrawn.
    attempts::check_awaited(record.attempts.as_ref(), report)?;

    let (state, failure) = match report
        .result
        .as_ref()
        .and_then(|result| result.result.as_ref())
    {
        Some(Outcome::Accepted(_)) => (State::Succeeded, None),
        Some(Outcome::Failed(failure)) => (State::Failed, Some(failure)),
        Some(Outcome::Retryable(failure)) => (State::BackingOff, Some(failure)),
        _ => return Err(attempts::malformed().into()),
    };

    let mut attempts = record.attempts.take().unwrap_or_default();
    call(&report.run_id, record).end(tx, &mut attempts, state, failure);
    if state == State::BackingOff {
        sometimes!("nexus: callback backs off");
        tx.add_timer(tx.timer(
            &report.run_id,
            timer_row::Kind::Callback,
            record.id,
            attempts.next_ns,
        ));
    }
    record.attempts = Some(attempts);
    Ok(())
}

/// Schedules the next call if the backoff is over.
pub(crate) fn retry_if_due(tx: &mut Transaction<'_>, run_id: &str, record: &mut CallbackRecord) {
    let mut attempts = record.attempts.take().unwrap_or_default();
    call(run_id, record).retry_if_due(tx, &mut attempts);
    record.attempts = Some(attempts);
}

/// Removes what a callback has in the indexes of tasks and timers.
pub(crate) fn withdraw(tx: &mut Transaction<'_>, run_id: &str, mut record: CallbackRecord) {
    let mut attempts = record.attempts.take().unwrap_or_default();
    call(run_id, &record).withdraw(tx, &mut attempts);
    if attempts.next_ns != 0 {
        tx.remove_timer(tx.timer(
            run_id,
            timer_row::Kind::Callback,
            record.id,
            attempts.next_ns,
        ));
    }
}

/// The callbacks of a run that are for the end of the workflow, and not for an update. A notice is none of them: it is about
/// this run alone, and no other may inherit it.
pub(crate) fn of_workflow(tx: &Transaction<'_>, run: &Run) -> Result<Vec<CallbackRecord>, Fault> {
    let mut records = all(tx, run)?;
    records.retain(|record| record.update_id.is_empty());
    if tx.has(features::CLOSE_RULES) {
        records.retain(|record| !is_notice(record.callback.as_ref()));
    }
    Ok(records)
}

/// Whether a closed run hands a callback on to another run, and has itself taken the request that brought it.
pub(crate) fn hands_own_on(tx: &Transaction<'_>, run: &Run) -> Result<bool, Fault> {
    let is_own = |record: &CallbackRecord| {
        let was_attached = !record.attached_request_id.is_empty();
        was_attached || run.details(tx).continued_from_run_id.is_empty()
    };

    let records = of_workflow(tx, run)?;
    Ok(records
        .iter()
        .any(|record| record.attempts.is_none() && is_own(record)))
}

/// Schedules those of a run's callbacks that stand by and are due now.
pub(crate) fn deliver_where(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    is_due: impl Fn(&CallbackRecord) -> bool,
) -> Result<(), Fault> {
    for mut record in all(tx, run)?
        .into_iter()
        .filter(|record| record.attempts.is_none() && is_due(record))
    {
        schedule(tx, &run.record.run_id, &mut record);
        put(tx, run, &record);
        run.record.undelivered_callback_count += 1;
    }

    retention::rearm(tx, &mut run.record);
    Ok(())
}

/// Schedules all callbacks that still stand by, because the workflow has ended with this run.
pub(crate) fn deliver(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    debug_assert!(
        !run.is_open(),
        "a callback would read an event that is no end"
    );
    deliver_where(tx, run, |_| true)
}

/// Schedules a callback again that was accepted or refused, after a quorum loss.
pub(crate) fn deliver_again(tx: &mut Transaction<'_>, run_id: &str, id: i64) -> ApplyResult<()> {
    let mut run = Run::load(tx, run_id)?;
    let mut record = find(tx, &run, id)?.ok_or_else(attempts::not_awaited)?;

    schedule(tx, run_id, &mut record);
    put(tx, &run, &record);
    run.record.undelivered_callback_count += 1;
    retention::rearm(tx, &mut run.record);
    run.save_uncounted(tx);
    Ok(())
}

/// Records the result of the leader's attempt to deliver a callback of a run.
pub(crate) fn end_attempt(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    report: &EndNexusAttempt,
) -> ApplyResult<()> {
    let mut record = find(tx, run, report.id)?.ok_or_else(attempts::not_awaited)?;
    take_result(tx, &mut record, report)?;
    run.record.undelivered_callback_count -= i64::from(!is_under_way(&record));
    put(tx, run, &record);
    Ok(())
}

/// Handles the timer that ends a callback's backoff.
pub(crate) fn timer_fired(
    tx: &mut Transaction<'_>,
    run: &Run,
    row: &TimerRow,
) -> Result<(), Fault> {
    let Some(mut record) = find(tx, run, row.id)? else {
        return Ok(());
    };
    retry_if_due(tx, &run.record.run_id, &mut record);
    put(tx, run, &record);
    Ok(())
}

/// Removes the task rows and timers of a run's callbacks, because the run is erased.
pub(crate) fn drop_pending(tx: &mut Transaction<'_>, run: &Run) -> Result<(), Fault> {
    if run.record.undelivered_callback_count > 0 {
        for record in all(tx, run)? {
            withdraw(tx, &run.record.run_id, record);
        }
    }
    Ok(())
}
