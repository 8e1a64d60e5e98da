//! The cluster's members, as a row of the metadata group: their ids and addresses, and which of them are alive.
//!
//! The epoch rises with every change, so that two nodes with the same epoch have the same list.

use mainstay_api::log::PutMember;
use mainstay_api::record::{ClusterRecord, MemberRecord};
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::overlay::Overlay;
use crate::{Shard, decode_or_default};

/// The row's name in the error if it does not decode.
const WHAT: &str = "the members";

/// Adds or updates a member. Returns no effect if that changes nothing, or if the command expected another incarnation or epoch.
pub(crate) fn put(
    overlay: &mut Overlay<'_>,
    put: &PutMember,
) -> Result<Option<Effect>, StorageError> {
    let key = overlay.keys.members();
    let mut cluster = decode_or_default(WHAT, overlay.value(&key)?)?;
    if !change(&mut cluster, put) {
        return Ok(None);
    }

    overlay.put(key, cluster.encode_to_vec().into());
    Ok(Some(Effect::MembersChanged(Box::new(cluster))))
}

/// Applies a `PutMember` to the record, whose members are sorted by node id. Returns whether it changed.
fn change(cluster: &mut ClusterRecord, put: &PutMember) -> bool {
    let Some(mut member) = put.member.clone() else {
        return false;
    };
    let position = cluster
        .members
        .binary_search_by_key(&member.node_id, |stored| stored.node_id);
    let stored = position.ok().map(|index| &cluster.members[index]);

    // An operator's command (`sets_wishes`) sets only the operator's flags, and any other command all but those. So a
    // node that has not yet heard that it is drained or leaving does not undo that.
    if put.sets_wishes {
        let Some(stored) = stored else {
            return false;
        };
        let requested = std::mem::replace(&mut member, stored.clone());
        copy_operator_flags(&requested, &mut member);
    } else if let Some(stored) = stored {
        copy_operator_flags(stored, &mut member);
    }

    // The incarnation is a random number that the member's process draws at each start, and the epoch counts the
    // changes of this record. An expected value of 0 accepts any.
    let is_expected = |expected: u64, actual: u64| expected == 0 || expected == actual;
    let incarnation = stored.map_or(0, |stored| stored.incarnation);
    let is_up_to_date = is_expected(put.expected_incarnation, incarnation)
        && is_expected(put.expected_epoch, cluster.epoch);
    if stored == Some(&member) || !is_up_to_date {
        return false;
    }

    match position {
        Ok(index) => cluster.members[index] = member,
        Err(index) => cluster.members.insert(index, member),
    }
    cluster.epoch += 1;
    true
}

/// Copies the fields that only an operator sets.
fn copy_operator_flags(from: &MemberRecord, to: &mut MemberRecord) {
    to.drained = from.drained;
    to.leaving = from.leaving;
}

impl Shard {
    /// The members of the cluster, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn members(&self) -> Result<ClusterRecord, StorageError> {
        decode_or_default(WHAT, self.store().get(&self.keys().members())?)
    }
}

/// The members that may lead groups and own task queues: the live ones that are neither drained nor leaving, or all live ones if there is none.
pub fn working(cluster: &ClusterRecord) -> Vec<&MemberRecord> {
    let eligible: Vec<&MemberRecord> = live(cluster)
        .filter(|member| !member.drained && !member.leaving)
        .collect();

    if eligible.is_empty() {
        live(cluster).collect()
    } else {
        eligible
    }
}

/// The members that are alive and not removed.
pub fn live(cluster: &ClusterRecord) -> impl Iterator<Item = &MemberRecord> {
    cluster
        .members
        .iter()
        .filter(|member| member.alive && !member.removed)
}
