//! Completion callbacks of a workflow: rows of its run that stand by until the workflow has ended, and are then delivered until they are
//! accepted or refused. What they deliver is read from the run's last event when the call is made.

use std::collections::BTreeSet;

use mainstay_api::log::EndNexusAttempt;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallbackRecord, TimerRow, task_row, timer_row};
use mainstay_api::temporal::common::v1::{Callback, callback::Variant};
use mainstay_base::limits::{CALLBACK_BYTES_MAX, CALLBACKS_MAX};
use mainstay_base::sometimes;
use prost::Message;

use crate::nexus::attempts::{self, Call};
use crate::state::convert::given;
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::{Answer, Error};

/// The scheme and authority of a callback's URL. Calls to one destination share a queue and a circuit breaker.
#[must_use]
pub fn destination(callback: Option<&Callback>) -> &str {
    let Some(Variant::Nexus(nexus)) = callback.and_then(|callback| callback.variant.as_ref()) else { return "" };
    let authority = nexus.url.find("://").map_or(0, |at| at + 3);
    &nexus.url[..nexus.url[authority..].find(['/', '?', '#']).map_or(nexus.url.len(), |at| authority + at)]
}

/// The records of callbacks that a start request has brought; the request's id if they were attached to a run that existed.
pub(crate) fn records(callbacks: &[Callback], attached_request_id: &str, at_ns: i64) -> Vec<CallbackRecord> {
    let record = |callback: &Callback| CallbackRecord {
        callback: Some(callback.clone()),
        attached_request_id: attached_request_id.into(),
        registered_ns: at_ns,
        ..CallbackRecord::default()
    };
    callbacks.iter().map(record).collect()
}

/// Refuses more callbacks than a run may have.
pub(crate) fn check_room(run: &Run, more: &[Callback]) -> Result<(), Error> {
    let (count, bytes) = (run.record.callback_count as usize, run.record.callback_bytes as usize);
    let limit = if count + more.len() > CALLBACKS_MAX {
        format!("{CALLBACKS_MAX} callbacks")
    } else if bytes + more.iter().map(Message::encoded_len).sum::<usize>() > CALLBACK_BYTES_MAX && !more.is_empty() {
        format!("{CALLBACK_BYTES_MAX} bytes of callbacks")
    } else {
        return Ok(());
    };
    Err(Error::FailedPrecondition(format!(
        "cannot attach more than {limit} to an execution ({count} already attached)"
    )))
}

/// Adds callbacks to an open run.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, records: Vec<CallbackRecord>) {
    for record in records {
        run.record.callback_count += 1;
        run.record.callback_bytes += given(&record.callback).encoded_len() as i64;
        put(tx, run, &CallbackRecord { id: run.record.callback_count, attempts: None, ..record });
    }
}

/// The same for callbacks of other runs, of which several may have the same one.
pub(crate) fn add_distinct(tx: &mut Transaction<'_>, run: &mut Run, mut records: Vec<CallbackRecord>) {
    let mut seen = BTreeSet::new();
    records.retain(|record| seen.insert(given(&record.callback).encode_to_vec()));
    add(tx, run, records);
}

pub(crate) fn all(tx: &Transaction<'_>, run: &Run) -> Result<Vec<CallbackRecord>, Fault> {
    if run.record.callback_count == 0 { Ok(Vec::new()) } else { tx.scan_records(Table::Callback, run.id) }
}

pub(crate) fn find(tx: &Transaction<'_>, run: &Run, id: i64) -> Result<Option<CallbackRecord>, Fault> {
    tx.get(&numbered(Table::Callback, run.id, id))
}

fn put(tx: &mut Transaction<'_>, run: &Run, record: &CallbackRecord) {
    tx.put(numbered(Table::Callback, run.id, record.id), record);
}

fn call<'a>(run: &'a Run, id: i64, callback: Option<&'a Callback>) -> Call<'a> {
    Call { kind: task_row::Kind::Callback, run_id: &run.record.run_id, id, destination: destination(callback) }
}

/// The workflow has ended with this run: its callbacks are due.
pub(crate) fn deliver(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    debug_assert!(!run.is_open() && run.record.undelivered_callback_count == 0, "a workflow ends once");
    for mut record in all(tx, run)? {
        call(run, record.id, record.callback.as_ref()).schedule(tx, record.attempts.get_or_insert_default());
        put(tx, run, &record);
        run.record.undelivered_callback_count += 1;
    }
    Ok(())
}

/// The leader has called a callback.
pub(crate) fn end_attempt(tx: &mut Transaction<'_>, run: &mut Run, report: &EndNexusAttempt) -> Answer<()> {
    let mut record = find(tx, run, report.id)?.ok_or_else(attempts::not_awaited)?;
    attempts::check_awaited(record.attempts.as_ref(), report)?;
    let (state, failure) = match report.result.as_ref().and_then(|result| result.result.as_ref()) {
        Some(Outcome::Accepted(_)) => (State::Succeeded, None),
        Some(Outcome::Failed(failure)) => (State::Failed, Some(failure)),
        Some(Outcome::Retryable(failure)) => (State::BackingOff, Some(failure)),
        _ => return Err(attempts::malformed().into()),
    };
    let attempts = record.attempts.get_or_insert_default();
    call(run, record.id, record.callback.as_ref()).end(tx, attempts, state, failure);
    if state == State::BackingOff {
        sometimes!("nexus: callback backs off");
        tx.add_timer(tx.timer(&run.record.run_id, timer_row::Kind::Callback, record.id, attempts.next_ns));
    } else {
        run.record.undelivered_callback_count -= 1;
    }
    put(tx, run, &record);
    Ok(())
}

/// The backoff of a callback is over.
pub(crate) fn timer_fired(tx: &mut Transaction<'_>, run: &Run, row: &TimerRow) -> Result<(), Fault> {
    let Some(mut record) = find(tx, run, row.id)? else { return Ok(()) };
    call(run, record.id, record.callback.as_ref()).retry_if_due(tx, record.attempts.get_or_insert_default());
    put(tx, run, &record);
    Ok(())
}

/// The run is erased: removes what its callbacks have in the indexes of tasks and timers.
pub(crate) fn drop_pending(tx: &mut Transaction<'_>, run: &Run) -> Result<(), Fault> {
    if run.record.undelivered_callback_count == 0 {
        return Ok(());
    }
    for record in all(tx, run)? {
        let mut attempts = record.attempts.unwrap_or_default();
        call(run, record.id, record.callback.as_ref()).withdraw(tx, &mut attempts);
        if attempts.next_ns != 0 {
            tx.remove_timer(tx.timer(&run.record.run_id, timer_row::Kind::Callback, record.id, attempts.next_ns));
        }
    }
    Ok(())
}
