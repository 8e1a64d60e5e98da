//! Gets the replicas of a group to agree on discarded entries, and sets aside the entities that keep failing.
//!
//! An entry that fails on every replica is a bug in the engine. One that fails on some is damage, or a difference between binaries: then
//! those replicas are rebuilt from one that applied it. `docs/internals/fault-isolation.md` has the design.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, ConfirmDiscards};
use mainstay_api::peer::{ReadDiscards, ReplicaDiscards, call};
use mainstay_api::record::DiscardsRecord;
use mainstay_base::{Backoff, Knob, Reason};
use mainstay_consensus::LogPin;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, select2};

use crate::groups;
use crate::leader::verdict_alarm::VerdictAlarm;
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::leader_calls;
use crate::routing::propose::{self, Proposal};

/// The pauses between two attempts at a verdict.
const BACKOFF: Knob<Backoff> = Knob::new(
    "leader discards: backoff",
    Backoff::new(Duration::from_millis(10), Duration::from_secs(2)),
    &[Backoff::new(
        Duration::from_millis(5),
        Duration::from_millis(100),
    )],
);
/// The timeout of a request for another replica's discards.
const REQUEST_TIMEOUT: Knob<Duration> =
    Knob::near("leader discards: ask within", Duration::from_secs(1));

/// What another replica made of the entries that this one discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Opinion {
    /// It has discarded this many of them too, counted from the first, and says nothing about the rest.
    Agrees(usize),
    /// It has applied the entry with this index.
    Applied(u64),
}

/// Works towards a verdict on each discarded entry of a group, until the node stops. Every replica runs this.
///
/// A replica *discards* an entry that fails in apply. The *verdict* is a later entry which confirms that enough voters
/// have discarded it too.
pub(crate) async fn run<R: Runtime>(node: Node<R>, group: u32) {
    let Some(state) = node.state().group(group) else {
        return;
    };
    let mut backoff = BACKOFF.get();
    let mut alarm = VerdictAlarm::new();

    while !node.is_stopped() {
        let changed = state.discards.changed.notified();
        let is_settled = settle(&node, group).await == Ok(true);
        alarm.update(&node, group);

        // Sleep until the next discard, or else retry after a pause. A new discard ends that pause early.
        if is_settled {
            backoff = BACKOFF.get();
            select2(changed, node.stopping()).await;
        } else if node
            .within(R::Instant::now() + backoff.delay(), changed)
            .await
            .is_none()
        {
            backoff.advance();
        }
    }
}

/// Takes one step towards a verdict on the entries that failed in apply here and were discarded: asks other replicas,
/// and as the leader proposes to confirm the discards that enough voters share. If another replica has applied one of
/// the entries, this one is quarantined instead.
///
/// Returns whether nothing is left to do.
async fn settle<R: Runtime>(node: &Node<R>, group: u32) -> Result<bool, Error> {
    let consensus = node.group(group)?;
    await_end_of_quarantine(node, group).await?;

    // A replica without usable rows cannot tell that nothing is left to do.
    let local = groups::discards(node, group)?.discards;
    let local = local.ok_or(Error::Moved)?;
    let mut indexes: Vec<u64> = local.unconfirmed.iter().map(|entry| entry.index).collect();

    // A replica that has applied such an entry may be the only sound one. It must catch up from the log then, since a
    // quarantined replica sends no snapshots.
    consensus.pin_log_after(LogPin::Discard, indexes.first().copied());
    if indexes.is_empty() {
        return Ok(true);
    }

    let leads = node.state().leads(group);
    let voters = consensus.members().voters;
    // A follower waits for the verdict. It asks only to learn that there will be none.
    let others: Vec<u64> = match leads {
        true => voters.iter().copied().collect(),
        false => groups::known_leader(node, group).into_iter().collect(),
    };

    // For each replica that answers, this one included: how many of the first `indexes` it has discarded.
    let mut agreed = vec![indexes.len()];
    for other in others.into_iter().filter(|other| *other != node.id()) {
        match ask(node, other, group)
            .await
            .map(|remote| opinion(&local, &remote))
        {
            Some(Opinion::Agrees(count)) => agreed.push(count),
            Some(Opinion::Applied(index)) => {
                let condition = Reason::ReplicaDiverged.text();
                let reason = format!(
                    "{condition}{index} differ: that entry failed here, and node {other} applied it"
                );
                // If the quarantine begins, nothing is left to do here: the replica is rebuilt.
                return Ok(consensus.quarantine_as_diverged(&reason, other));
            }
            None => {}
        }
    }
    agreed.sort_unstable_by(|one, other| other.cmp(one));

    // Only the leader proposes a verdict.
    let Some(state) = node.state().group(group).filter(|_| leads) else {
        return Ok(false);
    };

    // A majority is enough if this node has led since it proposed the entry, for then no caller has heard of it.
    // Otherwise an earlier leader may have applied it and told the caller so, which only its own answer rules out.
    let is_own = indexes
        .first()
        .is_some_and(|first| state.discards.is_own(*first, state.leadership_epoch()));
    let quorum = if is_own {
        voters.len() / 2 + 1
    } else {
        voters.len().max(1)
    };

    // The counts are in descending order, so the one at `quorum` tells how many entries a quorum has discarded.
    indexes.truncate(agreed.get(quorum - 1).copied().unwrap_or_default());
    debug_assert!(
        indexes.iter().all(|index| *index > local.confirmed_through),
        "an entry gets one verdict"
    );

    if !indexes.is_empty() {
        // The verdict also sets aside the entities that keep failing, which takes them out of service.
        let set_aside = state.discards.failing();
        let op = Some(Op::ConfirmDiscards(ConfirmDiscards { indexes, set_aside }));
        propose::stamp_and_propose(
            node,
            group,
            Command {
                op,
                ..Command::default()
            },
            Proposal::default(),
        )
        .await?;
    }

    Ok(false)
}

/// Waits until the replica here is neither quarantined nor dormant. The rows that it gets may have discards without a verdict,
/// and they arrive before its quarantine ends.
async fn await_end_of_quarantine<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), Error> {
    let consensus = node.group(group)?;
    loop {
        let changed = consensus.leadership_changed();
        if node.is_stopped() || !groups::is_quarantined(node, group) {
            return Ok(());
        }

        // Its rows cannot be trusted to say which entries the only sound replica may lack, so it keeps its whole log. A
        // dormant replica has no fault, and keeps nothing.
        consensus.pin_log_after(LogPin::Discard, consensus.fault().map(|_| 0));
        select2(changed, node.stopping()).await;
    }
}

/// Whether a voter may have applied an entry that has failed here and has no verdict yet. `None` if that is unknown,
/// because the voter does not answer or the replica here is not usable.
pub(crate) async fn may_have_applied<R: Runtime>(
    node: &Node<R>,
    group: u32,
    voter: u64,
) -> Option<bool> {
    let local = groups::discards(node, group).ok()?.discards?;
    if local.unconfirmed.is_empty() {
        return Some(false);
    }

    let remote = ask(node, voter, group).await?;
    // No replica is rebuilt from one that is not usable, so such a voter is not needed.
    Some(
        remote.discards.is_some()
            && opinion(&local, &remote) != Opinion::Agrees(local.unconfirmed.len()),
    )
}

/// Reads the discards of a group's replica on another node. `None` if the request fails.
async fn ask<R: Runtime>(node: &Node<R>, other: u64, group: u32) -> Option<ReplicaDiscards> {
    let call = call::Call::ReadDiscards(ReadDiscards { group });
    leader_calls::call_node(
        node,
        other,
        (SHARED_NAME, Role::History),
        call,
        REQUEST_TIMEOUT.get(),
    )
    .await
    .ok()?
    .result()
    .ok()
}

/// Compares the entries that failed in apply here, and have no verdict yet, with those of another replica. The result
/// is how many of the first ones failed there too, or the index of one that the other replica has applied.
///
/// The first difference decides. After it the replicas may suspend different entities, so one may have refused a later
/// entry, which is then neither applied nor discarded.
fn opinion(local: &DiscardsRecord, remote: &ReplicaDiscards) -> Opinion {
    // The lists are comparable only after the same verdicts. Otherwise one of the two has a verdict to apply first.
    let Some(discards) = remote
        .discards
        .as_ref()
        .filter(|remote| remote.confirmed_through == local.confirmed_through)
    else {
        return Opinion::Agrees(0);
    };

    let pairs = local.unconfirmed.iter().zip(&discards.unconfirmed);
    let same = pairs
        .take_while(|(local, remote)| local.index == remote.index)
        .count();

    // The other replica has applied the next entry that failed here if it is past that entry, unless it has discarded
    // an earlier one, which would be the first difference.
    let their_next = discards
        .unconfirmed
        .get(same)
        .map_or(u64::MAX, |entry| entry.index);
    match local.unconfirmed.get(same) {
        Some(next) if next.index <= remote.applied && next.index < their_next => {
            Opinion::Applied(next.index)
        }
        _ => Opinion::Agrees(same),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::DiscardedEntry;

    use super::*;

    fn replica(applied: u64, confirmed_through: u64, unconfirmed: &[u64]) -> ReplicaDiscards {
        let entry = |index: &u64| DiscardedEntry {
            index: *index,
            entities: Vec::new(),
        };
        let discards = DiscardsRecord {
            confirmed_through,
            unconfirmed: unconfirmed.iter().map(entry).collect(),
        };
        ReplicaDiscards {
            applied,
            discards: Some(discards),
        }
    }

    /// Of a replica that has discarded entries 5 and 9.
    fn of(remote: &ReplicaDiscards) -> Opinion {
        opinion(&replica(20, 0, &[5, 9]).discards.expect("has them"), remote)
    }

    #[test]
    fn a_replica_agrees_as_far_as_it_has_come() {
        assert_eq!(of(&replica(4, 0, &[])), Opinion::Agrees(0));
        assert_eq!(of(&replica(8, 0, &[5])), Opinion::Agrees(1));
        assert_eq!(of(&replica(20, 0, &[5, 9, 12])), Opinion::Agrees(2));
        assert_eq!(
            of(&replica(20, 5, &[9])),
            Opinion::Agrees(0),
            "a verdict is on its way here"
        );
        assert_eq!(
            of(&ReplicaDiscards::default()),
            Opinion::Agrees(0),
            "it is being rebuilt"
        );
    }

    #[test]
    fn only_a_replica_that_has_not_diverged_before_proves_damage_here() {
        assert_eq!(of(&replica(9, 0, &[5])), Opinion::Applied(9));
        assert_eq!(
            of(&replica(20, 0, &[5, 7])),
            Opinion::Agrees(1),
            "it may have refused entry 9 for its own hold"
        );
    }
}
