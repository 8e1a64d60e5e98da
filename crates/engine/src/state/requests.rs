//! What a client asked for once is done once: its request id leads to the run that did it.
//!
//! A client repeats a call whose answer was lost. Each run knows the request ids that it has seen; by the time of the repetition, though,
//! that run may have ended, continued as new or been reset, and another one is current. So a workflow id has rows of its own that
//! lead from a request id to its run. They go with that run.

use mainstay_base::{RunId, features};

use crate::state::run::Run;
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::Transaction;

/// What was asked for. The same id may be used for different things; the number is part of the stored key and never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// Start a run, or be attached to one.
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

/// Notes the run that does what was asked for.
pub(crate) fn remember(tx: &mut Transaction<'_>, kind: Kind, request_id: &str, run: RunId) {
    if !request_id.is_empty() && tx.has(features::REQUESTS_PER_WORKFLOW) {
        tx.put_bytes(
            row(kind, request_id.as_bytes()),
            run.to_bytes().to_vec().into(),
        );
    }
}

/// The run that did what was asked for, if that was ever asked and the run still exists.
pub(crate) fn run_of(
    tx: &Transaction<'_>,
    kind: Kind,
    request_id: &str,
) -> Result<Option<Run>, Fault> {
    if request_id.is_empty() || !tx.has(features::REQUESTS_PER_WORKFLOW) {
        return Ok(None);
    }
    let Some(id) = tx.get_bytes(&row(kind, request_id.as_bytes()))? else {
        return Ok(None);
    };
    let id = <[u8; 16]>::try_from(id.as_ref())
        .map_err(|_| Fault("a stored request leads to no run".into()))?;
    Run::find(tx, RunId::from_bytes(id))
}

/// The run that did what was asked for is being erased.
pub(crate) fn forget(tx: &mut Transaction<'_>, kind: Kind, request_id: &[u8]) {
    if !request_id.is_empty() && tx.has(features::REQUESTS_PER_WORKFLOW) {
        tx.delete(row(kind, request_id));
    }
}
