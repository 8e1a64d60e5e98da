//! Whether a replica is in quarantine: its state may be wrong, so it applies nothing and serves nothing until it has
//! the state of another replica.
//!
//! A replica is put there when its rows are damaged, or differ from those of most replicas. One whose node is no member
//! of the group any more is in quarantine, too, without a state: it is *dormant*. How a replica gets a new state is
//! written in `group/rebuild.rs`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use tokio::sync::Notify;

use crate::state::machine::Machine;

/// The quarantine reason of a dormant replica.
const NO_MEMBER: &str = "this node is no member of the group";
/// The quarantine reason of a replica that was dormant and is needed again.
const ROWS_DELETED: &str = "its rows were deleted, and it waits for those of the leader";

/// How many requests for a state are remembered. A request is retried twice a second, under a new id, while the leader
/// still serves an earlier one.
const REQUESTS_KEPT: usize = 2_048;

/// The quarantine of one replica.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    /// Whether `state` has a reason. It is a copy that can be read without the lock.
    active: AtomicBool,
    state: Mutex<State>,
    /// Notified when the replica is to be rebuilt.
    begun: Notify,
    /// How many rebuild tasks have started. Only the last one goes on.
    pub rebuilds: AtomicU64,
    /// How often the replica has got a sound state, see [`Self::sound_period`].
    recoveries: AtomicU64,
    /// The ids of the transfers that this replica has requested, newest first, also in earlier quarantines.
    requested: Mutex<VecDeque<u64>>,
}

#[derive(Debug, Default)]
struct State {
    /// Why the replica is in quarantine. None if it is not.
    reason: Option<String>,
    dormant: bool,
    /// A node whose replica is known to be right where this one is wrong.
    sound_node: Option<u64>,
}

impl Quarantine {
    /// Locks the state. `active` changes only under this lock, so a quarantine that begins as another one ends is not lost.
    fn lock(&self) -> MutexGuard<'_, State> {
        let state = lock(&self.state);
        debug_assert_eq!(
            self.is_active(),
            state.reason.is_some(),
            "a replica is in quarantine for a reason"
        );
        state
    }

    /// Puts the replica in quarantine. If it is there already, the first reason stays.
    pub fn begin(&self, reason: &str) {
        self.begin_with(reason, None);
    }

    /// Like [`Self::begin`], and remembers a node that is known to have a sound replica.
    pub fn begin_with(&self, reason: &str, sound_node: Option<u64>) {
        let mut state = self.lock();
        state.sound_node = sound_node.or(state.sound_node);
        if state.reason.is_none() {
            state.reason = Some(reason.to_owned());
            self.active.store(true, Ordering::Release);
            self.begun.notify_one();
        }
    }

    /// The node that is known to have a sound replica, if this one has diverged.
    pub fn sound_node(&self) -> Option<u64> {
        self.lock().sound_node
    }

    /// Lifts the quarantine, since the replica has a sound state again.
    pub fn end(&self) {
        let mut state = self.lock();
        *state = State::default();
        self.recoveries.fetch_add(1, Ordering::AcqRel);
        self.active.store(false, Ordering::Release);
    }

    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Acquire)
    }

    /// A number that stays the same for as long as the replica has not been in quarantine. None while it is.
    pub fn sound_period(&self) -> Option<u64> {
        let state = self.lock();
        let recoveries = self.recoveries.load(Ordering::Acquire);

        state.reason.is_none().then_some(recoveries)
    }

    pub fn reason(&self) -> Option<String> {
        self.lock().reason.clone()
    }

    /// Why the replica is in quarantine, unless it only is dormant, or was so and waits for its state.
    pub fn fault(&self) -> Option<String> {
        self.reason()
            .filter(|reason| reason != NO_MEMBER && reason != ROWS_DELETED)
    }

    /// Lets the machine save its rows as evidence, if they are in doubt. Call this before replacing or deleting them.
    pub async fn keep_evidence<R: Runtime, M: Machine>(&self, machine: &Arc<M>) {
        if let Some(reason) = self.fault() {
            let machine = Arc::clone(machine);
            R::disk(move || machine.keep_evidence(&reason)).await;
        }
    }

    /// Resolves when there is something to rebuild that was not reported by an earlier call.
    pub async fn begun(&self) {
        self.begun.notified().await;
    }

    /// Marks the replica dormant, since its node is no member any more. It stays in quarantine, and is not rebuilt.
    pub fn make_dormant(&self) {
        let mut state = self.lock();
        *state = State {
            reason: Some(NO_MEMBER.to_owned()),
            dormant: true,
            sound_node: None,
        };
        self.active.store(true, Ordering::Release);
    }

    /// Has a dormant replica rebuilt, since its node is to be a member again. Does nothing to any other replica.
    pub fn end_dormancy(&self) {
        let mut state = self.lock();
        if state.dormant {
            *state = State {
                reason: Some(ROWS_DELETED.to_owned()),
                dormant: false,
                sound_node: None,
            };
            self.begun.notify_one();
        }
    }

    pub fn is_dormant(&self) -> bool {
        self.is_active() && self.lock().dormant
    }

    /// Records the id of a transfer that the replica is about to request from the leader.
    pub fn expect(&self, transfer: u64) {
        debug_assert!(
            self.is_active(),
            "only a replica in quarantine asks for a state"
        );

        let mut requested = lock(&self.requested);
        requested.truncate(REQUESTS_KEPT - 1);
        requested.push_front(transfer);
    }

    /// Whether the replica has asked for this state. It may have asked for another one since, or need none any more.
    pub fn has_requested(&self, transfer: u64) -> bool {
        lock(&self.requested).contains(&transfer)
    }
}
