//! Patches and updates that a schedule has carried out. One whose answer was lost is sent again under the same request id, and has its effect once.

use bytes::Bytes;
use mainstay_base::features;
use prost::Message;

use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::Transaction;

/// Requests that are remembered: more than can come between a call and its repetition.
const REMEMBERED_MAX: usize = 32;

/// The row of a schedule that has been patched.
#[derive(Clone, PartialEq, Message)]
struct Requests {
    /// Oldest first.
    #[prost(string, repeated, tag = "1")]
    ids: Vec<String>,
}

impl prost::Name for Requests {
    const NAME: &'static str = "ScheduleRequests";
    const PACKAGE: &'static str = "mainstay.record.v1";
}

fn row() -> Row {
    Row {
        table: Table::Schedule,
        run: None,
        id: b"requests".to_vec(),
    }
}

/// Whether a request has not been carried out yet; it is remembered from here on. Requests without an id are always new.
pub(super) fn is_new(tx: &mut Transaction<'_>, request_id: &str) -> Result<bool, Fault> {
    if request_id.is_empty() || !tx.has(features::REQUESTS_PER_WORKFLOW) {
        return Ok(true);
    }
    let mut requests: Requests = tx.get(&row())?.unwrap_or_default();
    if requests.ids.iter().any(|known| known == request_id) {
        return Ok(false);
    }
    if requests.ids.len() >= REMEMBERED_MAX {
        requests.ids.remove(0);
    }
    requests.ids.push(request_id.to_string());
    tx.put(row(), &requests);
    Ok(true)
}

/// Forgets all of them, when the schedule ends.
pub(super) fn forget(tx: &mut Transaction<'_>) -> Result<(), Fault> {
    let known: Option<Bytes> = tx.get_bytes(&row())?;
    if known.is_some() {
        tx.delete(row());
    }
    Ok(())
}
