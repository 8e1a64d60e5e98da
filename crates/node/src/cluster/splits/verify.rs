//! Compares the copy that a split has made with a majority of the old replicas, before the new shard serves.
//!
//! The copy comes from the leader's replica alone, and all new replicas would agree on a mistake in it. So every voter of the
//! source keeps a digest of the moving rows, and so does the leader's replica of the target. They scan their rows before the
//! freeze and follow each write from then on, so the freeze only waits for one answer from each.
//!
//! The commit records the digest. A majority has had it then, so afterwards one replica that has it is enough.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join3;
use futures_util::stream::FuturesUnordered;
use mainstay_api::admin::alarm::Kind;
use mainstay_api::peer::{ReadSlotDigest, SlotDigest, call};
use mainstay_api::record::SplitRecord;
use mainstay_api::record::split_record::Phase;
use mainstay_base::{Backoff, Knob, Reason, features, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Runtime, Select2, select2};
use mainstay_shard::{DigestGeneration, DigestTicket};

use super::{LOOK_EVERY, RETRY_AFTER, abort};
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::leader_calls;
use crate::{groups, unreadable};

/// The pauses between two requests for a digest that is not ready.
const BACKOFF: Knob<Backoff> = Knob::new(
    "split: backoff of requests for a digest",
    Backoff::new(Duration::from_millis(2), Duration::from_millis(100)),
    &[Backoff::new(
        Duration::from_millis(20),
        Duration::from_millis(200),
    )],
);
/// The timeout of one request for a digest.
const REQUEST_TIMEOUT: Knob<Duration> = Knob::near(
    "split: timeout of a request for a digest",
    Duration::from_secs(3),
);
/// How long replicas may take to read all of their rows, after one of them was seen to differ.
const COMPARISON_TIMEOUT: Knob<Duration> = Knob::new(
    "split: timeout of the comparison of the source's replicas",
    Duration::from_secs(300),
    &[Duration::from_secs(10)],
);

/// Which digests are waited for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Any digest counts. It shows that the replica has scanned its rows.
    Scanned,
    /// Only a digest of the frozen rows counts.
    Final,
}

/// The digests that the voters of the source have answered with, by node.
struct Votes {
    digests: BTreeMap<u64, u64>,
    voter_count: usize,
    /// The digest with which the split was committed, if it was.
    committed: Option<u64>,
}

impl Votes {
    /// The digest of the right rows: that of the commit if a voter still has it, and otherwise the majority's.
    fn winner(&self) -> Option<u64> {
        self.committed_if_found().or_else(|| self.majority())
    }

    /// The digest of the commit, if a voter has answered with it.
    fn committed_if_found(&self) -> Option<u64> {
        let is_found = |committed: &u64| self.digests.values().any(|digest| digest == committed);
        self.committed.filter(is_found)
    }

    /// The digest that more than half of all voters have.
    fn majority(&self) -> Option<u64> {
        let count = |digest: u64| {
            self.digests
                .values()
                .filter(|other| **other == digest)
                .count()
        };
        let mut digests = self.digests.values().copied();
        digests.find(|digest| 2 * count(*digest) > self.voter_count)
    }

    /// Whether no more answers are needed. Before the freeze, replicas are at different entries, and their digests differ.
    fn are_enough(&self, stage: Stage) -> bool {
        match stage {
            Stage::Scanned => 2 * self.digests.len() > self.voter_count,
            // A majority for other rows may have come of a snapshot of the replica that was outvoted.
            Stage::Final if self.committed.is_some() => self.committed_if_found().is_some(),
            Stage::Final => self.majority().is_some(),
        }
    }
}

/// The comparison of one session's copy. Its waits have no timeout, so the caller must end them with its leadership.
pub(super) struct Verifier<'a, R: Runtime> {
    pub(super) node: &'a Node<R>,
    pub(super) split: &'a SplitRecord,
    pub(super) session: u64,
}

impl<R: Runtime> Verifier<'_, R> {
    /// Returns when enough replicas have scanned their rows, so that a freeze will not wait for that.
    pub(super) async fn await_scans(&self) {
        sometimes!("split: replicas scan their rows for a digest");
        join3(
            self.await_votes(Stage::Scanned),
            self.await_digest_here(self.split.source),
            self.await_digest_here(self.split.target),
        )
        .await;
    }

    /// Compares the digest of the moving rows in the split's new shard, the copy, with those of the source's voters,
    /// and returns the digest of the right rows. It fails if the voters have no majority, or if this replica of the
    /// source differs from them. A copy that differs fails too, unless the split can no longer be aborted and all rows
    /// were compared.
    ///
    /// The slots must be frozen, and the target's replica here must have applied all imports. `has_compared_all` tells
    /// whether all rows were compared during the freeze.
    pub(super) async fn verify(&self, has_compared_all: bool) -> Result<u64, Error> {
        let SplitRecord { source, target, .. } = *self.split;

        // Busy followers apply their logs late, unless a heartbeat tells them what is committed. The read index is
        // requested only because it sends one.
        if !self.node.is_single_node() {
            let _confirmed = self.node.group(source)?.read_index().await;
        }
        let (votes, source_digest, copy_digest) = join3(
            self.await_votes(Stage::Final),
            self.await_digest_here(source),
            self.await_digest_here(target),
        )
        .await;

        // The digest with which the split was committed wins if a voter still has it, and otherwise the majority's.
        let Some(majority) = votes.winner() else {
            return Err(Error::Aborted(format!(
                "the replicas of shard {source} differ in the slots that move, and none of them has a majority"
            )));
        };

        if source_digest != majority {
            // The next leader compares the copy with its own rows, and corrects it.
            sometimes!("split: leader's rows are not those of the majority");
            let condition = Reason::ReplicaDiverged.text();
            let applied = self.node.applied(source)?;
            let reason = format!(
                "{condition}{applied}, in the slots that move to shard {target}, are not those of the other replicas"
            );
            groups::quarantine(self.node, source, &reason);
            return Err(Error::Aborted(reason));
        }

        if copy_digest != majority {
            sometimes!("split: copy differs from its source");
            tracing::error!(
                component = "splits",
                "shard-id" = source,
                target,
                has_compared_all,
                "the copy differs from the shard's rows; please report this as a bug"
            );

            // The next attempt finds the slots frozen, and so compares all rows. If that has not helped and no abort is
            // possible, further attempts would keep the slots frozen for good.
            if self.split.is_abortable || !has_compared_all {
                return Err(Error::Aborted("the copy differs from its source".into()));
            }
        }

        // The copy should have the digest that was committed, or else the majority's. If it has not, the split can no
        // longer be aborted and goes on with the wrong rows, so operators must be told.
        if copy_digest != votes.committed.unwrap_or(majority) {
            self.raise_alarm().await;
        }

        // An outvoted follower is to be quarantined.
        if votes.digests.values().any(|digest| *digest != majority) {
            self.find_odd_replica();
        }
        Ok(majority)
    }

    /// The digest with which the split was committed, as far as this node knows by now.
    pub(super) fn committed_digest(&self) -> Option<u64> {
        abort::split_to(self.node, self.split.target)?.verified_digest
    }

    /// Tells the operator that the new shard will serve other rows than it should, and checkpoints those of both shards.
    async fn raise_alarm(&self) {
        let SplitRecord { source, target, .. } = *self.split;
        let node = self.node.clone();

        R::disk(move || {
            let applied = node.applied(source).unwrap_or_default();
            let evidence = node.evidence();
            let checkpoint = evidence.keep_divergent_rows(source, applied, &*node.0.stores.state);
            let text = format!(
                "shard {target} takes over slots of shard {source} with a copy that differs from the right rows, because the \
                 split cannot be aborted. Report this as a bug. Shard {source} is about to delete these slots. {checkpoint}"
            );
            evidence.raise(Kind::Divergence, target, text, node.now());

            // If this fails, `cluster::alarms` retries it and reports the failure.
            let _persisted = evidence.persist();
        })
        .await;
    }

    /// Has a follower with other rows quarantined by the usual comparison, while the source still has those rows.
    fn find_odd_replica(&self) {
        sometimes!("split: follower's rows are not those of the majority");
        let node = self.node.clone();
        let source = self.split.source;

        R::spawn_supervised("replica comparison", async move {
            node.compare_replicas(source, COMPARISON_TIMEOUT.get())
                .await;
        });
    }

    /// The nodes whose digests count. Earlier releases do not know the request, so among them only this node's does.
    fn voters(&self) -> BTreeSet<u64> {
        let asks_others =
            !self.node.is_single_node() && self.node.level().now() >= features::VERIFIED_SPLITS;
        match self.node.group(self.split.source) {
            Ok(group) if asks_others => group.members().voters,
            _ => BTreeSet::from([self.node.id()]),
        }
    }

    /// Collects the voters' digests until they are enough, or all have answered.
    async fn await_votes(&self, stage: Stage) -> Votes {
        loop {
            // A lost voter never answers, so the count begins again when it is replaced.
            let voters = self.voters();
            let voters_change = async {
                while self.voters() == voters {
                    R::sleep(LOOK_EVERY.get()).await;
                }
            };

            let counting = self.collect(&voters, self.committed_digest(), stage);
            if let Select2::First(votes) = select2(counting, voters_change).await {
                return votes;
            }
        }
    }

    /// Asks all these voters at once, and returns when their answers are enough for the stage, or all have answered.
    async fn collect(&self, voters: &BTreeSet<u64>, committed: Option<u64>, stage: Stage) -> Votes {
        let mut votes = Votes {
            digests: BTreeMap::new(),
            voter_count: voters.len(),
            committed,
        };
        let mut answers = FuturesUnordered::new();
        for voter in voters.iter().copied() {
            answers.push(async move { (voter, self.await_digest_of(voter, stage).await) });
        }

        while !votes.are_enough(stage)
            && let Some((voter, digest)) = answers.next().await
        {
            votes.digests.insert(voter, digest);
        }
        votes
    }

    /// Asks a voter until it has a digest of its replica of the source.
    async fn await_digest_of(&self, voter: u64, stage: Stage) -> u64 {
        let mut backoff = BACKOFF.get();
        loop {
            let answer = self.ask(voter).await.unwrap_or_default();
            if let Some(digest) = answer.digest
                && (answer.is_final || stage == Stage::Scanned)
            {
                return digest;
            }
            R::sleep(backoff.advance()).await;
        }
    }

    /// Makes one request for a voter's digest. `None` if it fails.
    async fn ask(&self, voter: u64) -> Option<SlotDigest> {
        let request = ReadSlotDigest {
            target: self.split.target,
            session: self.session,
        };
        if voter == self.node.id() {
            return read_slot_digest(self.node, &request).ok();
        }

        let reply = leader_calls::call_node(
            self.node,
            voter,
            (SHARED_NAME, Role::History),
            call::Call::ReadSlotDigest(request),
            REQUEST_TIMEOUT.get(),
        );
        reply.await.ok()?.result().ok()
    }

    /// Waits for the digest of this node's replica of the source or the target.
    pub(super) async fn await_digest_here(&self, group: u32) -> u64 {
        let mut backoff = BACKOFF.get();
        loop {
            if let Ok(Some(digest)) = digest_here(self.node, self.split, group, self.session) {
                return digest;
            }
            R::sleep(backoff.advance()).await;
        }
    }
}

/// Answers the leader of a split's source with the digest of the replica here.
pub(crate) fn read_slot_digest<R: Runtime>(
    node: &Node<R>,
    request: &ReadSlotDigest,
) -> Result<SlotDigest, Error> {
    // This node may not have heard of the split yet. The leader asks again.
    let Some(split) = copying_split(node, request.target) else {
        return Ok(SlotDigest::default());
    };
    let replica = groups::UnchangedReplica::from_now(node, split.source)?;

    // A replica that has discarded an entry may lack what the leader has acknowledged, and must not outvote it. Both conditions
    // are read before the digest, which is then of the frozen rows.
    let serving = node.shard(split.source)?.serving().map_err(unreadable)?;
    let is_final = serving.has_left_to(split.target)
        && groups::ensure_confirmed(node, split.source, &*node.0.stores.state).is_ok();
    let digest = digest_here(node, &split, split.source, request.session)?;

    replica.ensure(node)?;
    Ok(SlotDigest { digest, is_final })
}

/// The split with this target, while its rows are being copied.
fn copying_split<R: Runtime>(node: &Node<R>, target: u32) -> Option<SplitRecord> {
    let placement = node.state().slots.placement();
    let split = placement.under_way()?;
    (split.target == target && split.phase() == Phase::Copying).then(|| split.clone())
}

/// The digest of a split's moving rows in this node's replica of `group`, which is its source or its target. `session`
/// identifies the attempt at copying. `None` while the rows are scanned, which the first call begins, or if a snapshot
/// has just replaced them.
fn digest_here<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
    group: u32,
    session: u64,
) -> Result<Option<u64>, Error> {
    let shard = node.shard(group)?;
    // This counter changes whenever a snapshot replaces the rows. It is `None` during an install and in quarantine.
    let installs = node.group(group)?.installs().ok_or(Error::Moved)?;
    let generation = DigestGeneration { session, installs };

    let begun = shard
        .begin_slot_digest((split.from, split.to), generation)
        .map_err(unreadable)?;
    // Only the call that begins a digest gets a ticket, with which its task scans the rows.
    if let Some(ticket) = begun {
        let task = keep_digest(node.clone(), group, split.target, ticket);
        R::spawn_supervised("slot digest", task);
    }

    // A digest is worthless if a snapshot has replaced the rows meanwhile.
    let digest = shard.slot_digest(generation);
    let is_unchanged = node.group(group)?.installs() == Some(installs);
    Ok(digest.filter(|_| is_unchanged))
}

/// Scans the rows for a digest, and has the shard keep it up to date until the split with this target no longer needs it.
async fn keep_digest<R: Runtime>(node: Node<R>, group: u32, target: u32, ticket: DigestTicket) {
    let Ok(shard) = node.shard(group) else {
        return;
    };

    let scanning = node.clone();
    let scan = move || {
        scanning
            .shard(group)?
            .scan_for_slot_digest(ticket)
            .map_err(unreadable)
    };
    let scan_fails = async {
        let Err(error) = R::disk(scan).await else {
            return std::future::pending().await;
        };
        tracing::warn!(component = "splits", "shard-id" = group, %error, "the rows that a split moves will be read again");
        node.sleep(RETRY_AFTER.get()).await;
    };
    let is_needed = || shard.keeps_slot_digest(ticket) && copying_split(&node, target).is_some();
    let need_ends = async { while node.every(LOOK_EVERY.get()).await && is_needed() {} };
    select2(scan_fails, need_ends).await;

    // This also stops a scan that is still running.
    shard.end_slot_digest(ticket);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn votes(digests: &[u64], voter_count: usize) -> Votes {
        Votes {
            digests: (1..).zip(digests.iter().copied()).collect(),
            voter_count,
            committed: None,
        }
    }

    #[test]
    fn a_majority_is_of_all_voters_and_not_of_those_that_answered() {
        assert_eq!(votes(&[7], 1).majority(), Some(7));
        assert_eq!(votes(&[8, 7, 7], 3).majority(), Some(7));
        assert_eq!(votes(&[7], 3).majority(), None);
        assert_eq!(votes(&[7, 7], 4).majority(), None);

        let two_that_differ = votes(&[7, 8], 3);
        assert!(two_that_differ.are_enough(Stage::Scanned));
        assert!(!two_that_differ.are_enough(Stage::Final));
    }

    #[test]
    fn digest_of_the_commit_outweighs_a_majority_while_any_voter_may_have_it() {
        let committed = |digests: &[u64]| Votes {
            committed: Some(7),
            ..votes(digests, 3)
        };

        assert!(committed(&[8, 7]).are_enough(Stage::Final));
        assert!(!committed(&[8, 8]).are_enough(Stage::Final));
        assert_eq!(committed(&[8, 8, 7]).winner(), Some(7));
        assert_eq!(committed(&[8, 8, 8]).winner(), Some(8));
    }
}
