//! A group that begins with rows instead of with nothing.
//!
//! Its log begins after them, as after the install of a snapshot. So members that join later get the rows in a snapshot, and not an
//! empty state with a log that lacks what was before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_storage::{LogOp, LogStore, StorageError};
use openraft::vote::RaftLeaderId;

use crate::wire::codec::{self, AppliedPosition};
use crate::wire::types::{Address, LeaderId, LogId, Membership, StoredMembership};

/// Begins the log of a new group that has rows from the start, and returns the applied position to store with them. `index` is that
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

    // Term 0 is before every term that can have a leader.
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

    // A log that is purged up to the index accepts the next one as its first entry.
    log.write(&[LogOp::Purge {
        group,
        upto: index,
        mark: codec::log_id(&applied),
        position: position.clone(),
    }])?;
    Ok(position)
}
