//! Write barrier: the leader briefly proposes nothing, and everything that it proposed before is applied.
//!
//! While all groups of a cluster are behind a barrier, their states are consistent: nothing in one of them follows from
//! what another lacks. To take a restore point, the caller raises a barrier in every group, reads the states, and then
//! has each leader confirm that its barrier held. A leader confirms only if a majority still follows it, since
//! otherwise another leader may have proposed something meanwhile.
//!
//! A barrier that is never lifted expires.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use openraft::RaftMetrics;
use tokio::sync::Notify;

use crate::wire::types::Types;
use crate::{Error, Group, Leadership, Machine};

/// A raised write barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteBarrier {
    /// Identifies the barrier when the caller confirms that it held.
    pub token: u64,
    /// The last index that the leader has applied.
    pub applied: u64,
}

/// The leader's record of a raised barrier.
struct BarrierLease<R: Runtime> {
    token: u64,
    /// The term in which this node raised it.
    term: u64,
    until: R::Instant,
}

/// The leader's barrier state.
pub(crate) struct BarrierState<R: Runtime> {
    /// Proposals in flight.
    in_flight: AtomicUsize,
    /// Whether `hold` is set. Proposals read only this, so they take no lock.
    is_raised: AtomicBool,
    hold: Mutex<Option<BarrierLease<R>>>,
    /// Notified when the barrier is lifted, and when the last proposal in flight ends under a barrier.
    changed: Notify,
}

/// Counts a proposal as in flight until it is dropped.
pub(crate) struct ProposalGuard<'a, R: Runtime>(&'a BarrierState<R>);

impl<R: Runtime> Drop for ProposalGuard<'_, R> {
    fn drop(&mut self) {
        let before = self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
        debug_assert!(before > 0, "a proposal ended that never began");

        // Only a barrier waits for the last proposal to end.
        if before == 1 && self.0.is_raised.load(Ordering::SeqCst) {
            self.0.changed.notify_waiters();
        }
    }
}

impl<R: Runtime> BarrierState<R> {
    pub fn new() -> Self {
        Self {
            in_flight: AtomicUsize::new(0),
            is_raised: AtomicBool::new(false),
            hold: Mutex::new(None),
            changed: Notify::new(),
        }
    }

    /// Locks the record of the barrier. It stays there after its expiry, until the barrier is ended or replaced.
    fn lease(&self) -> MutexGuard<'_, Option<BarrierLease<R>>> {
        let hold = lock(&self.hold);
        debug_assert_eq!(
            hold.is_some(),
            self.is_raised.load(Ordering::SeqCst),
            "proposers read only the flag"
        );
        hold
    }

    /// Must be called before anything is proposed. It waits while a barrier is raised; keep the guard until the proposal is in Raft's hands.
    pub async fn begin_proposal(&self) -> ProposalGuard<'_, R> {
        loop {
            // Count first, then read the flag: raising a barrier sets the flag first, then reads the count.
            self.in_flight.fetch_add(1, Ordering::SeqCst);
            let guard = ProposalGuard(self);
            if !self.is_raised.load(Ordering::SeqCst) {
                return guard;
            }

            drop(guard);
            sometimes!("barrier: proposal waits");
            // In a box, or this rare wait would enlarge the future of every proposal.
            Box::pin(self.lifted()).await;
        }
    }

    /// Returns when no barrier is raised any more.
    async fn lifted(&self) {
        loop {
            let changed = self.changed.notified();
            let Some((token, until)) = self.lease().as_ref().map(|hold| (hold.token, hold.until))
            else {
                return;
            };

            // A barrier has no timer of its own. A proposal that waits for it ends it at its expiry.
            if R::Instant::now() >= until {
                sometimes!("barrier: expired before it was lifted");
                self.end(token);
                return;
            }

            let _either = select2(changed, R::sleep_until(until)).await;
        }
    }

    /// Raises a barrier. Returns false if another one is raised and has not expired.
    fn begin(&self, token: u64, term: u64, until: R::Instant) -> bool {
        let mut hold = self.lease();
        let is_taken = hold
            .as_ref()
            .is_some_and(|hold| R::Instant::now() < hold.until);
        if is_taken {
            return false;
        }

        *hold = Some(BarrierLease { token, term, until });
        self.is_raised.store(true, Ordering::SeqCst);
        true
    }

    /// Ends the barrier with this token. A later one stays.
    fn end(&self, token: u64) {
        let mut hold = self.lease();
        if hold.as_ref().is_some_and(|hold| hold.token == token) {
            *hold = None;
            self.is_raised.store(false, Ordering::SeqCst);
            self.changed.notify_waiters();
        }
    }

    /// The term in which the barrier with this token was raised, if it has held until now.
    fn raised_since(&self, token: u64) -> Option<u64> {
        let hold = self.lease();
        hold.as_ref()
            .filter(|hold| hold.token == token && R::Instant::now() < hold.until)
            .map(|hold| hold.term)
    }

    /// Returns when no proposal is in flight that a caller waits for.
    async fn drained(&self) {
        loop {
            let changed = self.changed.notified();
            if self.in_flight.load(Ordering::SeqCst) == 0 {
                return;
            }
            changed.await;
        }
    }
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// As the leader: raises a write barrier for this long, or until [`Group::lift_barrier`]. Returns when all that was
    /// proposed before is applied here. Callers of [`Group::propose`] wait meanwhile.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Busy`] if another barrier is raised; [`Error::NoQuorum`] if the proposals in
    /// flight do not complete in time.
    pub async fn raise_barrier(&self, timeout: Duration) -> Result<WriteBarrier, Error> {
        // A quiesced group, which is idle and sends no heartbeats, must first confirm its leader.
        self.wake().await?;
        let Leadership { term, leading } = self.leadership();
        if !leading {
            return Err(Error::NotLeader {
                leader: self.leader(),
            });
        }

        let token = (R::random() as u64).max(1);
        let until = R::Instant::now() + timeout;
        let barrier = &self.0.barrier;
        if !barrier.begin(token, term, until) {
            return Err(Error::Busy {
                pending: 1,
                limit: 1,
            });
        }

        // New proposals wait from here on. Those that are in flight must be applied before the barrier expires.
        let drained = match select2(self.all_applied(), R::sleep_until(until)).await {
            Select2::First(applied) => applied,
            Select2::Second(()) => Err(Error::NoQuorum),
        };
        if drained.is_err() {
            barrier.end(token);
        }

        sometimes!(drained.is_ok(), "barrier: writes are held");
        Ok(WriteBarrier {
            token,
            applied: drained?,
        })
    }

    /// The last index of the log, with every entry that was handed to Raft before this call. [`Group::metrics`] may lag.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn last_index(&self) -> Result<u64, Error> {
        // openraft handles requests in order.
        let last = self
            .0
            .raft
            .with_raft_state(|state| state.log_ids.last().map_or(0, |last| last.index));
        last.await.map_err(|_| Error::Stopped)
    }

    /// Waits until everything that was proposed is applied here, and returns the last index of the log.
    async fn all_applied(&self) -> Result<u64, Error> {
        self.0.barrier.drained().await;

        // The entry of a cancelled caller no longer counts as in flight, so the end of the log decides.
        let last = self.last_index().await?;

        let raft = &self.0.raft;
        let applied = |metrics: &RaftMetrics<Types<R, M::Reply>>| {
            metrics.running_state.is_err()
                || metrics
                    .last_applied
                    .is_some_and(|applied| applied.index >= last)
        };
        raft.wait(None)
            .metrics(applied, "for a write barrier")
            .await
            .map_err(|_| Error::Stopped)?;
        Ok(last)
    }

    /// Lifts the barrier. Returns whether it held: nothing was proposed in the group from the return of
    /// [`Group::raise_barrier`] until this call.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::NoQuorum`]: that is not known.
    pub async fn lift_barrier(&self, token: u64) -> Result<bool, Error> {
        let confirmed = self.read_index().await;
        let raised_since = self.0.barrier.raised_since(token);
        self.0.barrier.end(token);
        confirmed?;

        // If another node led in between, this one leads in another term than then.
        let now = self.leadership();
        Ok(now.leading && raised_since == Some(now.term))
    }
}
