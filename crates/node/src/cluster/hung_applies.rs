//! Finds replicas whose apply hangs, and hands their groups over.
//!
//! One read of the state may hang while the log still syncs and other threads send heartbeats. Raft sees nothing wrong
//! with such a leader, though it answers no call. The watchdog measures how long each replica has been stuck
//! ([`ApplyProgress`]) and tells the other nodes. A leader that is stuck transfers its group to a voter that is not.
//!
//! The node does not withdraw for a hung shard, as it does for a hung disk: its other groups work, and a transfer needs
//! no apply. But every shard needs the metadata, so a node on which that hangs withdraws, and transfers all its groups.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, join_all};

use crate::node::Node;
use crate::state::health::{Findings, Impairment};

/// A replica that has applied nothing for so long, although it could, is hung.
pub(super) const HUNG_AFTER: Knob<Duration> =
    Knob::near("hung applies: hung after", Duration::from_secs(3));
/// Other nodes are told of it sooner. So an entry that is slow on every replica moves no leader.
pub(super) const SLOW_AFTER: Knob<Duration> =
    Knob::near("hung applies: slow after", Duration::from_secs(1));
const POLL_INTERVAL: Knob<Duration> =
    Knob::near("hung applies: poll interval", Duration::from_millis(500));

/// Tracks for how long each replica of this node has had committed entries without applying any.
pub(super) struct ApplyProgress<R: Runtime> {
    /// By group. A replica that has applied everything has no entry.
    backlogs: BTreeMap<u32, Backlog<R>>,
}

/// The committed entries that one replica has yet to apply.
struct Backlog<R: Runtime> {
    /// The replica's applied index. When it changes, a new backlog begins.
    applied: Option<u64>,
    /// What was committed when the replica was first seen at `applied`. Its next batch ends there at the latest.
    committed: u64,
    /// Since when the log here has that entry durably. Until then apply waits for the log, which is not its fault.
    applicable_since: Option<R::Instant>,
}

impl<R: Runtime> ApplyProgress<R> {
    pub(super) fn new() -> Self {
        Self {
            backlogs: BTreeMap::new(),
        }
    }

    /// Samples the progress of all replicas of the node. The watchdog calls it in each of its rounds.
    pub(super) fn update(&mut self, node: &Node<R>) {
        for (number, group) in (0..).zip(node.groups()) {
            let metrics = group.metrics();
            let earlier = self.backlogs.remove(&number);
            let has_backlog = metrics.committed > metrics.applied && node.has_replica(number);
            if !has_backlog {
                continue;
            }

            // A backlog lasts while the applied index stands still. Its time counts only from when the log here has
            // the entries durably, since apply has to wait for that.
            let mut backlog = earlier
                .filter(|earlier| earlier.applied == metrics.applied)
                .unwrap_or(Backlog {
                    applied: metrics.applied,
                    committed: metrics.committed.unwrap_or_default(),
                    applicable_since: None,
                });
            if group.is_in_durable_log(backlog.committed) {
                backlog.applicable_since.get_or_insert_with(R::Instant::now);
            }
            self.backlogs.insert(number, backlog);
        }
    }

    /// The groups whose replicas have applied nothing for longer than this, although they could.
    pub(super) fn stuck_for(&self, duration: Duration) -> impl Iterator<Item = u32> {
        self.backlogs.iter().filter_map(move |(group, backlog)| {
            let is_stuck = backlog.applicable_since?.elapsed() > duration;
            is_stuck.then_some(*group)
        })
    }
}

/// Hands over the groups that this node leads and cannot serve, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.every(POLL_INTERVAL.get()).await {
        let findings = node.state().health.now();
        let unserved: Vec<u32> = match findings.impairment {
            None => findings.hung_applies.iter().copied().collect(),
            Some(Impairment::HungMetadata) => (0..node.group_count()).collect(),
            // The node sends nothing, and the others elect new leaders by themselves.
            Some(_) => continue,
        };

        let groups = unserved.into_iter();
        join_all(groups.map(|group| hand_over(&node, group, &findings))).await;
    }
}

/// If this node leads the group, transfers it to the first voter that is fit to lead and accepts.
async fn hand_over<R: Runtime>(node: &Node<R>, number: u32, findings: &Findings) {
    // This asks Raft and not the node's state: a replica that was elected while it hung never begins to act as the leader.
    let Some(group) = node.group(number).ok().filter(|group| group.is_leader()) else {
        return;
    };

    // The map has an entry for each node that answers the watchdog's probes.
    let is_better_off = |voter: &u64| {
        let answers = findings.slow_applies_elsewhere.contains_key(voter);
        answers && !findings.is_unfit_to_lead(*voter, number)
    };
    for voter in group.members().voters.into_iter().filter(is_better_off) {
        if group.transfer_leader(voter).await.is_ok() {
            sometimes!("watchdog: group handed over for a hung apply");
            tracing::warn!(
                component = "watchdog",
                "shard-id" = number,
                "this node does not apply the entries of a group that it led, or of the metadata group, and has handed it over"
            );
            return;
        }
    }
}
