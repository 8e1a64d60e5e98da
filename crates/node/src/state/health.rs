//! What the node's watchdog has found: whether the node itself is impaired, and which groups make no progress. And
//! which replicas have yet to catch up after the node's start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tokio::sync::Notify;

use crate::lock;

/// A partial failure of this node, for which it leaves leadership and task queues to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Impairment {
    /// A sync of the log is overdue.
    HungDisk,
    /// It reaches other nodes, and none of them reaches it.
    Unreachable,
    /// All other nodes are far from it, and near each other.
    Distant,
    /// Its connections with all other nodes are reset again and again, and those among them are not.
    Flapping,
    /// Its replica of the metadata group applies nothing, so it does not learn of new namespaces, members or owners of queues.
    HungMetadata,
}

impl Impairment {
    /// Whether its replicas are cut off from new entries, so that it cannot serve clients either.
    pub(crate) fn stops_service(self) -> bool {
        matches!(self, Self::HungDisk | Self::Unreachable)
    }

    /// Whether the node withdraws by sending nothing for Raft, so that the others elect new leaders as after a crash.
    /// With hung metadata its disk and its network work, so it can transfer its groups instead.
    pub(crate) fn silences_raft(self) -> bool {
        self != Self::HungMetadata
    }

    /// The problem and its remedy, as operators are told.
    pub(crate) fn problem(self) -> &'static str {
        match self {
            Self::HungDisk => {
                "its disk hangs or is far slower than the others, so it leads nothing; check the volume"
            }
            Self::Unreachable => {
                "no other node reaches its peer address, so it leads nothing; check the firewall and --advertise"
            }
            Self::Distant => {
                "its round trip to the other nodes is too long, so it leads nothing; check the network"
            }
            Self::Flapping => {
                "its connections with the other nodes are reset again and again, so it leads nothing; check the network and the firewall"
            }
            Self::HungMetadata => {
                "it does not apply the entries of the metadata group, so it leads nothing; check the volume, and restart the node"
            }
        }
    }
}

/// The watchdog's last findings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// Why this node has withdrawn, if it has.
    pub(crate) impairment: Option<Impairment>,
    /// Other nodes that say that they have.
    pub(crate) withdrawn: BTreeSet<u64>,
    /// Groups whose replica here has entries that wait to be applied, and has applied none for seconds.
    pub(crate) stalled: BTreeSet<u32>,
    /// Groups whose known leader says that it does not lead them with progress. Without a replica here: no other node says so.
    pub(crate) leaderless: BTreeSet<u32>,
    /// Groups whose replica here has committed entries in its own log, and has applied none of them for seconds.
    pub(crate) hung_applies: BTreeSet<u32>,
    /// For each other node that answers, the groups of which it says that its apply is slow.
    pub(crate) slow_applies_elsewhere: BTreeMap<u64, Vec<u32>>,
    /// The shard whose slots a split has kept frozen for seconds, as its replica here says.
    pub(crate) frozen_shard: Option<u32>,
    /// Whether a sync of the log has been under way for seconds.
    pub(crate) is_disk_stuck: bool,
}

impl Findings {
    /// Whether another node would give a group back at once if it became its leader, because it has withdrawn or does
    /// not apply that group's entries. Every transfer of leadership asks this, or the group could go back and forth.
    pub(crate) fn is_unfit_to_lead(&self, node: u64, group: u32) -> bool {
        let slow_groups = self.slow_applies_elsewhere.get(&node);
        let applies_slowly = slow_groups.is_some_and(|groups| groups.contains(&group));

        applies_slowly || self.withdrawn.contains(&node)
    }
}

/// The watchdog's findings and the progress of the catch-up, for the rest of the node to read.
#[derive(Default)]
pub(crate) struct Health {
    findings: Mutex<Findings>,
    /// The shards whose replicas have yet to catch up after the start. None until the node knows its shards.
    lagging_shards: Mutex<Option<BTreeSet<u32>>>,
    /// Notified at each check of the watchdog while some group cannot be used from here. Waiting calls have no timer of their own.
    pub(crate) cut_off: Notify,
}

impl Health {
    pub(crate) fn now(&self) -> Findings {
        lock(&self.findings).clone()
    }

    pub(crate) fn impairment(&self) -> Option<Impairment> {
        lock(&self.findings).impairment
    }

    pub(crate) fn is_apply_hung(&self, group: u32) -> bool {
        lock(&self.findings).hung_applies.contains(&group)
    }

    pub(crate) fn lagging_shards(&self) -> Option<BTreeSet<u32>> {
        lock(&self.lagging_shards).clone()
    }

    pub(crate) fn begin_catch_up(&self, shards: BTreeSet<u32>) {
        *lock(&self.lagging_shards) = Some(shards);
    }

    pub(crate) fn end_catch_up(&self, shard: u32) {
        if let Some(shards) = lock(&self.lagging_shards).as_mut() {
            shards.remove(&shard);
        }
    }

    pub(crate) fn set(&self, findings: Findings) {
        *lock(&self.findings) = findings;
    }
}
