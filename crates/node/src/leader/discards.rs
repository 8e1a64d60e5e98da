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

const BACKOFF: Knob<Backoff> = Knob::new(
    "leader discards: backoff",
    Backoff::new(Duration::from_millis(10), Duration::from_secs(2)),
    &[Backoff::new(
        Duration::from_millis(5),
        Duration::from_millis(100),
    )],
);
const ASK_WITHIN: Knob<Duration> =
    Knob::near("leader discards: ask within", Duration::from_secs(1));

/// What another replica made of the entries that this one discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Opinion {
    /// It discarded the first so many, too, and says nothing about the rest.
    Agrees(usize),
    /// It applied this one.
    Applied(u64),
}

/// Runs until the node stops.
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

/// Takes one step. Returns whether nothing is left to do.
async fn settle<R: Runtime>(node: &Node<R>, group: u32) -> Result<bool, Error> {
    let consensus = node.group(group)?;
    await_end_of_quarantine(node, group).await?;

    // A replica without usable rows cannot tell that nothing is left to do.
    let own = groups::discards(node, group)?.discards;
    let own = own.ok_or(Error::Moved)?;
    let mut indexes: Vec<u64> = own.unconfirmed.iter().map(|entry| entry.index).collect();

    // A replica that has applied such an entry may be the only sound one. It must catch up from the log then, since a
    // quarantined replica sends no snapshots.
    consensus.pin_log_after(LogPin::Discard, indexes.first().copied());
    if indexes.is_empty() {
        return Ok(true);
    }

    let (leads, voters) = (node.state().leads(group), consensus.members().voters);
    // A follower waits for the verdict. It asks only to learn that there will be none.
    let others: Vec<u64> = match leads {
        true => voters.iter().copied().collect(),
        false => groups::known_leader(node, group).into_iter().collect(),
    };
    let mut agreed = vec![indexes.len()];
    for other in others.into_iter().filter(|other| *other != node.id()) {
        match ask(node, other, group)
            .await
            .map(|theirs| opinion(&own, &theirs))
        {
            Some(Opinion::Agrees(count)) => agreed.push(count),
            Some(Opinion::Applied(index)) => {
                let condition = Reason::ReplicaDiverged.text();
                let reason = format!(
                    "{condition}{index} differ: that entry failed here, and node {other} applied it"
                );
                return Ok(consensus.quarantine_as_diverged(&reason, other));
            }
            None => {}
        }
    }
    agreed.sort_unstable_by(|one, other| other.cmp(one));
    let Some(state) = node.state().group(group).filter(|_| leads) else {
        return Ok(false);
    };
    // An earlier leader may have applied its entry and told the caller so. Only its own answer rules that out.
    let is_own = indexes
        .first()
        .is_some_and(|first| state.discards.is_own(*first, state.leadership_epoch()));
    let quorum = if is_own {
        voters.len() / 2 + 1
    } else {
        voters.len().max(1)
    };
    indexes.truncate(agreed.get(quorum - 1).copied().unwrap_or_default());
    debug_assert!(
        indexes.iter().all(|index| *index > own.confirmed_through),
        "an entry gets one verdict"
    );
    if !indexes.is_empty() {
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

/// Whether a voter may have applied an entry that has failed here and has no verdict yet. None if that matters, and it does not answer.
pub(crate) async fn may_have_applied<R: Runtime>(
    node: &Node<R>,
    group: u32,
    voter: u64,
) -> Option<bool> {
    let own = groups::discards(node, group).ok()?.discards?;
    if own.unconfirmed.is_empty() {
        return Some(false);
    }
    let theirs = ask(node, voter, group).await?;
    // Nobody is rebuilt from a replica that is not usable.
    Some(
        theirs.discards.is_some()
            && opinion(&own, &theirs) != Opinion::Agrees(own.unconfirmed.len()),
    )
}

async fn ask<R: Runtime>(node: &Node<R>, other: u64, group: u32) -> Option<ReplicaDiscards> {
    let call = call::Call::ReadDiscards(ReadDiscards { group });
    leader_calls::call_node(
        node,
        other,
        (SHARED_NAME, Role::History),
        call,
        ASK_WITHIN.get(),
    )
    .await
    .ok()?
    .result()
    .ok()
}

/// The first difference decides. Behind it an entry may have been refused for a hold on one replica, which is neither applied nor discarded.
fn opinion(own: &DiscardsRecord, theirs: &ReplicaDiscards) -> Opinion {
    // One of the two has a verdict to apply first.
    let Some(discards) = theirs
        .discards
        .as_ref()
        .filter(|theirs| theirs.confirmed_through == own.confirmed_through)
    else {
        return Opinion::Agrees(0);
    };
    let pairs = own.unconfirmed.iter().zip(&discards.unconfirmed);
    let same = pairs
        .take_while(|(own, theirs)| own.index == theirs.index)
        .count();
    let their_next = discards
        .unconfirmed
        .get(same)
        .map_or(u64::MAX, |entry| entry.index);
    match own.unconfirmed.get(same) {
        Some(next) if next.index <= theirs.applied && next.index < their_next => {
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
    fn of(theirs: &ReplicaDiscards) -> Opinion {
        opinion(&replica(20, 0, &[5, 9]).discards.expect("has them"), theirs)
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
