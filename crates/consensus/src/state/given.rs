//! A group that begins with rows instead of with nothing.
//!
//! Its log begins behind them, as after a transfer of state. So members that join later get the rows, and not an empty state with a log that
//! lacks what was before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_storage::{LogOp, LogStore, StorageError};
use openraft::vote::RaftLeaderId;

use crate::wire::codec::{self, AppliedPosition};
use crate::wire::types::{Address, LeaderId, LogId, Membership, StoredMembership};

/// Writes where the log of a new group begins that has rows from the start, and answers the applied position that belongs to them. `index`:
/// of the last entry that the rows contain, in the log that they come from. `node` is the group's only member.
///
/// # Errors
/// If the log cannot be written, or has the group already.
pub fn begin_with_rows(
    log: &dyn LogStore,
    group: u32,
    index: u64,
    node: u64,
) -> Result<Bytes, StorageError> {
    if log.bounds(group)?.last.is_some() {
        return Err(StorageError::OutOfOrder {
            group,
            reason: "it has begun already".into(),
        });
    }
    // Before every term that can be led.
    let applied = LogId::new(LeaderId::new(0, node).to_committed(), index);
    let members = Membership::new(
        vec![BTreeSet::from([node])],
        BTreeMap::from([(node, Address::default())]),
    )
    .map_err(|error| {
        StorageError::Corrupt(format!("the first member of group {group}: {error}"))
    })?;
    let membership = StoredMembership::new(Some(applied), members);
    let position = codec::position(&AppliedPosition {
        applied: Some(applied),
        membership,
    });
    log.write(&[LogOp::Purge {
        group,
        upto: index,
        mark: codec::log_id(&applied),
        position: position.clone(),
    }])?;
    Ok(position)
}
