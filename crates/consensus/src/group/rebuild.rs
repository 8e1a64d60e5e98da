//! A replica in quarantine gets a new state from the leader.
//!
//! Only the replica's state is in doubt; its log and its votes are sound. So it stays a voter and goes on to
//! acknowledge entries. It does not apply them, but they stay in its log, which is purged only up to what the state has
//! durably. When the rows of another replica have arrived whole, they replace the replica's own, and the later entries
//! are applied from the log. Until then openraft's count of applied entries is ahead of the state, so every reader
//! must also check whether the replica is in quarantine.
//!
//! A leader in quarantine hands over first. A replica in quarantine stands for election only after all others had their
//! chance: if its log is the only one that has everything, it must lead until another one has caught up. If the group
//! has no other member, the node stops and says why.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::Runtime;

use crate::group::Inner;
use crate::peer::RAFT_SERVICE;
use crate::state::install;
use crate::state::snapshot::INSTALL_TIMEOUT;
use crate::wire::rpc::{self, Method};
use crate::{Group, Machine};

/// The pause between two attempts to rebuild.
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "consensus group rebuild: retry after",
    Duration::from_millis(500),
);
/// The timeout of a request for the leader's state. The leader answers only when the state is installed here.
const REBUILD_TIMEOUT: Knob<Duration> = Knob::new(
    "consensus group rebuild: rebuild within",
    Duration::from_secs(600),
    &[Duration::from_secs(660)],
);

const _: () = assert!(
    REBUILD_TIMEOUT.production().as_secs() >= INSTALL_TIMEOUT.production().as_secs(),
    "a state would be asked for while one comes"
);

/// Encodes the request that the leader send its state. `transfer` is the id by which this replica will recognise it.
fn request(group: u32, transfer: u64) -> Bytes {
    let mut out = rpc::head(group, Method::SendState, 8);
    out.put_u64(transfer);
    out.freeze()
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Puts the replica here in quarantine: it serves nothing until it is rebuilt from the leader's. If it leads, it
    /// hands over first. Returns false, and does nothing, if the group has no other member to rebuild it from.
    pub fn quarantine(&self, reason: &str) -> bool {
        self.begin_quarantine(reason, None)
    }

    /// Like [`Self::quarantine`], for a replica that differs from that of `sound_node`. If it leads, it hands over to that
    /// node.
    pub fn quarantine_as_diverged(&self, reason: &str, sound_node: u64) -> bool {
        self.begin_quarantine(reason, Some(sound_node))
    }

    fn begin_quarantine(&self, reason: &str, sound_node: Option<u64>) -> bool {
        if self.0.peers.is_none() || self.is_single_node() {
            return false;
        }

        self.0.quarantine.begin_with(reason, sound_node);
        self.0.changes.notify();
        true
    }

    /// Why the replica here is in quarantine, if it is.
    #[must_use]
    pub fn quarantined(&self) -> Option<String> {
        if self.0.quarantine.is_active() {
            self.0.quarantine.reason()
        } else {
            None
        }
    }

    /// Hands leadership to the first voter that takes it.
    async fn hand_over(&self) {
        // Replicas are rebuilt from the leader. If most of them have the same mistake, they could otherwise hand the group
        // around and copy that mistake from each other for ever.
        let sound_node = self.0.quarantine.sound_node();
        let mut voters: Vec<u64> = self.members().voters.into_iter().collect();
        voters.sort_by_key(|voter| Some(*voter) != sound_node);

        for voter in voters {
            if voter != self.0.node && self.transfer_leader(voter).await.is_ok() {
                return;
            }
        }
    }
}

/// Rebuilds a replica whose rows are in quarantine, by asking the leader for its state. A quarantined leader first
/// hands its leadership over. Ends when the replica is sound again, dormant or gone, or the task of a later quarantine
/// takes over.
pub(crate) async fn run<R: Runtime, M: Machine>(group: Weak<Inner<R, M>>) {
    let mut is_persisted = false;
    let mut generation = None;

    loop {
        let Some(group) = group.upgrade().map(Group) else {
            return;
        };

        // Every quarantine spawns this task, which takes the next generation in its first pass. Only the latest task may go
        // on, or two would ask the leader for its state at once.
        let rebuilds = &group.0.quarantine.rebuilds;
        if *generation.get_or_insert_with(|| rebuilds.fetch_add(1, Ordering::AcqRel) + 1)
            != rebuilds.load(Ordering::Acquire)
        {
            return;
        }

        // A dormant replica is no member, and needs no state.
        let Some(reason) = group.quarantined().filter(|_| !group.is_dormant()) else {
            return;
        };
        sometimes!("quarantine: rebuild attempted");

        // There is no other replica to copy from.
        if group.is_single_node() {
            group.0.log.health().fatal(&reason);
        }

        // Persist the quarantine first: after a restart the doubtful rows must not be served.
        if !is_persisted {
            is_persisted = persist_quarantine(&group, &reason).await;
            if group.quarantined().is_none() {
                // A snapshot was installed meanwhile.
                return;
            }
        }

        let leader = group.leader().filter(|leader| *leader != group.0.node);
        if group.is_leader() {
            sometimes!("quarantine: leader hands over its group");
            group.hand_over().await;
        } else if let (Some(leader), Some(peers)) = (leader, group.0.peers.clone()) {
            let transfer = R::random() as u64;
            group.0.quarantine.expect(transfer);
            let message = request(group.0.log.id(), transfer);

            // The call may take minutes, and must not keep a stopped group alive. If it fails, the next pass retries.
            drop(group);
            let _rebuilt = peers
                .call(leader, RAFT_SERVICE, message, REBUILD_TIMEOUT.get())
                .await;
        }

        R::sleep(RETRY_AFTER.get()).await;
    }
}

/// Persists the quarantine, so that it is still in force after a restart. Returns false if the write failed.
async fn persist_quarantine<R: Runtime, M: Machine>(group: &Group<R, M>, reason: &str) -> bool {
    let id = group.0.log.id();
    let range = group.0.machine.range();
    let reason = reason.to_owned();
    let quarantine = group.0.quarantine.clone();
    let stored = R::disk(move || install::store_quarantine(id, &range, &reason)).await;

    if !quarantine.is_active() {
        // The replica was rebuilt meanwhile, so the write may have come after the install deleted the stored quarantine.
        let id = group.0.log.id();
        let range = group.0.machine.range();
        return R::disk(move || install::delete_quarantine(id, &range))
            .await
            .is_ok();
    }

    stored.is_ok()
}
