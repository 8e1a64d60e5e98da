//! The files of a data directory beside its stores, which are in the simulated `Disk`. They survive every crash.

use std::sync::{Arc, Mutex};

use mainstay_api::peer::Founding;
use mainstay_api::record::MemberRecord;
use mainstay_base::sync::lock;
use mainstay_node::ClockHistory;
use mainstay_sim_runtime::Disk;

use crate::evidence::EvidenceFiles;
use crate::release::{Release, ReleaseFiles};

/// The file `identity`, without the level lock, which [`Release`] has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    pub(crate) node_id: u64,
    /// None until the node has agreed to a cluster, and for a single node.
    pub(crate) cluster: Option<Founding>,
}

/// A copy of a machine's data directory, without its stores.
#[derive(Clone, Debug, Default)]
pub struct SavedDirectory {
    identity: Identity,
    release: ReleaseFiles,
    clock_history: ClockHistory,
}

/// The data directory of one machine.
pub(crate) struct Directory {
    identity: Mutex<Identity>,
    pub(crate) release: Arc<Release>,
    pub(crate) clock_history: Arc<Mutex<ClockHistory>>,
    pub(crate) evidence: Arc<EvidenceFiles>,
}

impl Directory {
    pub(crate) fn new(node_id: u64, release: Arc<Release>, disk: Arc<Disk>) -> Self {
        Self {
            identity: Mutex::new(Identity {
                node_id,
                cluster: None,
            }),
            release,
            clock_history: Arc::default(),
            evidence: Arc::new(EvidenceFiles::new(disk)),
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        lock(&self.identity).clone()
    }

    /// Persists the cluster that the node has agreed to. Of its founders it stores only the fields that the real file
    /// has.
    pub(crate) fn keep(&self, founding: &Founding) {
        let founder = |member: &MemberRecord| MemberRecord {
            node_id: member.node_id,
            name: member.name.clone(),
            peer_address: member.peer_address.clone(),
            ..MemberRecord::default()
        };
        let members = founding.members.iter().map(founder).collect();

        lock(&self.identity).cluster = Some(Founding {
            members,
            ..founding.clone()
        });
        self.release.begin_with(founding.level);
    }

    /// Replaces the directory by an empty one, in which the next process has this node id.
    pub(crate) fn replace(&self, node_id: u64) {
        self.restore(&SavedDirectory {
            identity: Identity {
                node_id,
                cluster: None,
            },
            ..SavedDirectory::default()
        });
    }

    pub(crate) fn save(&self) -> SavedDirectory {
        let clock_history = lock(&self.clock_history).clone();
        SavedDirectory {
            identity: self.identity(),
            release: self.release.save(),
            clock_history,
        }
    }

    /// Puts a copy back. It has no alarms or checkpoints.
    pub(crate) fn restore(&self, saved: &SavedDirectory) {
        lock(&self.identity).clone_from(&saved.identity);
        self.release.restore(saved.release);
        lock(&self.clock_history).clone_from(&saved.clock_history);
        self.evidence.erase();
    }
}
