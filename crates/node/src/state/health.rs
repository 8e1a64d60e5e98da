//! What the node's watchdog has found: whether the node itself is impaired, and which groups make no progress.

use std::collections::BTreeSet;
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
}

impl Impairment {
    /// Whether its replicas are cut off from new entries, so that it cannot serve clients either.
    pub(crate) fn stops_service(self) -> bool {
        matches!(self, Self::HungDisk | Self::Unreachable)
    }

    /// For operators.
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
}

#[derive(Default)]
pub(crate) struct Health {
    findings: Mutex<Findings>,
    /// Notified at each look while some group cannot be used from here. Waiting calls have no timer of their own.
    pub(crate) cut_off: Notify,
}

impl Health {
    pub(crate) fn now(&self) -> Findings {
        lock(&self.findings).clone()
    }

    pub(crate) fn impairment(&self) -> Option<Impairment> {
        lock(&self.findings).impairment
    }

    pub(crate) fn set(&self, findings: Findings) {
        *lock(&self.findings) = findings;
    }
}
