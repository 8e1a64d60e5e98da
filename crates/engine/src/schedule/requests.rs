//! The request ids of a schedule's latest patches and updates. A request whose reply was lost is retried with the same id, and takes effect once.

use bytes::Bytes;
use mainstay_base::features;
use prost::Message;

use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::Transaction;

/// How many request ids are remembered. It must exceed the number of requests that can come between a call and its retry.
const REMEMBERED_MAX: usize = 32;

/// The stored request ids. The row exists once the schedule has been patched or updated.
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

/// Remembers a request id, and returns whether it is new. A request without an id is always new.
pub(super) fn record_if_new(tx: &mut Transaction<'_>, request_id: &str) -> Result<bool, Fault> {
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

/// Deletes the stored request ids of a schedule that ends.
pub(super) fn forget(tx: &mut Transaction<'_>) -> Result<(), Fault> {
    let known: Option<Bytes> = tx.get_bytes(&row())?;
    if known.is_some() {
        tx.delete(row());
    }
    Ok(())
}
