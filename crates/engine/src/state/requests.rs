//! Deduplication of client requests across the runs of a workflow id.
//!
//! A client retries a call whose reply was lost. Each run knows the request ids that it has seen,
//! but by the time of the retry that run may have ended, continued as new or been reset, and
//! another run is current. So a workflow id has rows that map a request id to the run that handled
//! it. They are erased with that run.

use mainstay_base::{RunId, features};

use crate::state::run::Run;
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::Transaction;

/// The kind of a request. Requests of different kinds may have the same id. The number is part of
/// the stored key and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// A request that started a run, or was attached to a running one.
    Start = 1,
    Signal = 2,
    Cancel = 3,
    Reset = 4,
}

/// The row whose value is the id of the run that a start request began or was attached to.
#[must_use]
pub fn row_of_start(request_id: &str) -> Row {
    row(Kind::Start, request_id.as_bytes())
}

fn row(kind: Kind, request_id: &[u8]) -> Row {
    Row {
        table: Table::Request,
        run: None,
        id: [&[kind as u8], request_id].concat(),
    }
}

/// Records that `run` has handled a request. Does nothing for an empty request id.
pub(crate) fn remember(tx: &mut Transaction<'_>, kind: Kind, request_id: &str, run: RunId) {
    if !request_id.is_empty() && tx.has(features::REQUESTS_PER_WORKFLOW) {
        tx.put_bytes(
            row(kind, request_id.as_bytes()),
            run.to_bytes().to_vec().into(),
        );
    }
}

/// Loads the run that has handled a request, if the request is known and the run still exists.
pub(crate) fn run_of(
    tx: &Transaction<'_>,
    kind: Kind,
    request_id: &str,
) -> Result<Option<Run>, Fault> {
    if request_id.is_empty() || !tx.has(features::REQUESTS_PER_WORKFLOW) {
        return Ok(None);
    }
    let Some(value) = tx.get_bytes(&row(kind, request_id.as_bytes()))? else {
        return Ok(None);
    };

    let run_id = <[u8; 16]>::try_from(value.as_ref())
        .map_err(|_| Fault("a stored request leads to no run".into()))?;
    Run::find(tx, RunId::from_bytes(run_id))
}

/// Deletes the row of a request, when the run that handled it is erased.
pub(crate) fn forget(tx: &mut Transaction<'_>, kind: Kind, request_id: &[u8]) {
    if !request_id.is_empty() && tx.has(features::REQUESTS_PER_WORKFLOW) {
        tx.delete(row(kind, request_id));
    }
}

/// Like [`forget`], for a start or a signal that `run` has seen. The run of a reset has also seen those of its base run, and
/// a retention rule can delete it first. Their rows then stay with the base run.
pub(crate) fn forget_seen(
    tx: &mut Transaction<'_>,
    kind: Kind,
    request_id: &[u8],
    run: &Run,
) -> Result<(), Fault> {
    let may_expire_before_base = tx.has(features::CLOSE_RULES)
        && run.record.last_reset_ns != 0
        && run.record.retention.is_some();
    let is_of_other_run = may_expire_before_base
        && tx
            .get_bytes(&row(kind, request_id))?
            .is_some_and(|taker| taker[..] != run.id.to_bytes()[..]);

    if !is_of_other_run {
        forget(tx, kind, request_id);
    }
    Ok(())
}
