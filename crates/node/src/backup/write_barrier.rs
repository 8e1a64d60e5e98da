//! Write barrier across all groups: while it holds, no leader proposes anything, and all earlier proposals are applied.
//!
//! Each leader raises the barrier of its own group. It confirms afterwards that the barrier held, which also lifts it.

use std::time::Duration;

use mainstay_api::peer::{self, StandsStill, call};
use mainstay_base::{Knob, sometimes};
use mainstay_consensus::{Error as GroupError, WriteBarrier};
use mainstay_engine::Error;
use mainstay_runtime::{Runtime, try_join_all};
use tokio::sync::oneshot;

use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;
use crate::{groups, unreadable};

/// A barrier expires after this time, even if the node that asked for it has died.
const EXPIRES_AFTER: Knob<Duration> = Knob::near(
    "backup write barrier: expires after",
    Duration::from_secs(3),
);
/// How long to wait before a barrier is raised again, if a discard lacked its verdict. A verdict usually follows its
/// discard within a round trip.
const VERDICT_RETRY_AFTER: Knob<Duration> = Knob::near(
    "backup write barrier: verdict after",
    Duration::from_millis(5),
);
/// How often a barrier is raised at most while a discard lacks its verdict.
const VERDICT_ATTEMPTS_MAX: u32 = 5;

/// Raises the write barrier of a group or, with a token, confirms that it held and lifts it.
#[derive(Clone)]
pub(crate) struct BarrierCall {
    pub(crate) group: u32,
    pub(crate) request: peer::StandStill,
}

impl LeaderCall for BarrierCall {
    const NAME: &'static str = "StandStill";
    const READS: bool = false;
    type Response = StandsStill;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::StandStill(self.request)
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<StandsStill, Error> {
        match self.request.token {
            0 => self.raise_here(node).await,
            token => self.lift_here(node, token).await,
        }
    }
}

impl BarrierCall {
    /// Raises the write barrier of a group that this node leads, so that it proposes nothing more.
    ///
    /// An entry that fails in apply is discarded, and a later entry, the verdict, confirms that for all replicas. While
    /// a discard lacks its verdict, the barrier is lifted again and retried.
    async fn raise_here<R: Runtime>(&self, node: &Node<R>) -> Result<StandsStill, Error> {
        let group = node.group(self.group)?;
        let expires_after = Duration::from_millis(self.request.for_ms);
        let mut attempts = 1;

        loop {
            let WriteBarrier { token, applied } = match group.raise_barrier(expires_after).await {
                Ok(barrier) => barrier,
                Err(GroupError::NotLeader { .. }) => return Err(Error::Moved),
                Err(GroupError::Busy { .. }) => {
                    return Err(Error::Aborted("another backup is in progress".into()));
                }
                Err(error) => return Err(Error::Aborted(format!("shard {}: {error}", self.group))),
            };

            // A replay that ends between a discard and its verdict could not tell whether to apply the entry.
            if let Err(error) = groups::ensure_confirmed(node, self.group, &*node.0.stores.state) {
                // The verdict is an entry too, so it cannot be proposed behind the barrier.
                let _lifted = group.lift_barrier(token).await;
                if attempts == VERDICT_ATTEMPTS_MAX {
                    return Err(error);
                }
                attempts += 1;
                R::sleep(VERDICT_RETRY_AFTER.get()).await;
                continue;
            }

            // The fence, which stops the cluster for a standby, is returned if the group has ever had one.
            let fence = node.shard(self.group)?.fence().map_err(unreadable)?;
            let is_fenced = fence.epoch != 0;
            return Ok(StandsStill {
                token,
                applied,
                fence: is_fenced.then_some(fence),
            });
        }
    }

    /// Lifts the barrier with this token. Fails if it has not held until now.
    async fn lift_here<R: Runtime>(
        &self,
        node: &Node<R>,
        token: u64,
    ) -> Result<StandsStill, Error> {
        let group = node.group(self.group)?;
        let has_held = matches!(group.lift_barrier(token).await, Ok(true));
        if !has_held {
            sometimes!("barrier: did not hold until it was lifted");
            return Err(Error::Aborted(format!(
                "shard {} changed its leader meanwhile",
                self.group
            )));
        }

        Ok(StandsStill {
            token,
            ..StandsStill::default()
        })
    }
}

/// Returns when every group has a leader with a majority. Call it before [`raise`]: behind their barriers, the other
/// groups would wait for one that has none.
pub(crate) async fn await_leaders<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let calls: Vec<_> = (0..node.group_count())
        .map(|group| reads::committed_at_leader(node, group))
        .collect();
    try_join_all(calls).await.map(drop)
}

/// Barriers that are up. They are also lifted when this is dropped, or writes would wait for a backup that was given up.
pub(super) struct Barriers<R: Runtime> {
    /// Each barrier with the number of its group, in the order of the groups.
    pub(super) raised: Vec<(u32, StandsStill)>,
    /// A task for each group, which runs [`hold`].
    holders: Vec<R::JoinHandle<Result<(), Error>>>,
    /// Nothing is ever sent on these. Dropping one makes its holder lift the barrier.
    guards: Vec<oneshot::Sender<()>>,
}

/// The result of a holder that has ended without one, which happens when the runtime stops.
fn shutting_down<T>(_: impl Sized) -> Result<T, Error> {
    Err(Error::Unavailable("the server is shutting down".into()))
}

/// Raises the write barriers of all groups concurrently, so that their leaders propose nothing. Returns those that are
/// up, and the first error of the others.
pub(super) async fn raise<R: Runtime>(node: &Node<R>) -> (Barriers<R>, Option<Error>) {
    // Each barrier has a task, its holder, which raises it, reports the outcome, and lifts it when its guard is
    // dropped.
    let mut outcomes = Vec::new();
    let mut guards = Vec::new();
    let mut holders = Vec::new();
    for group in 0..node.group_count() {
        let (outcome_sender, outcome) = oneshot::channel();
        let (guard, guard_dropped) = oneshot::channel();
        let holder = R::spawn_for_request(hold(node.clone(), group, outcome_sender, guard_dropped));
        outcomes.push(outcome);
        guards.push(guard);
        holders.push(holder);
    }

    let mut raised = Vec::new();
    let mut first_error = None;
    for (group, outcome) in (0..).zip(outcomes) {
        match outcome.await.unwrap_or_else(shutting_down) {
            Ok(barrier) => raised.push((group, barrier)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    let barriers = Barriers {
        raised,
        holders,
        guards,
    };
    (barriers, first_error)
}

/// Raises the barrier of one group, sends the outcome, and lifts the barrier once its guard is dropped. The result says
/// whether the barrier held until then; it is `Ok` for one that was never raised.
///
/// This runs as a task of its own, so that the barrier is lifted even if the caller is cancelled.
async fn hold<R: Runtime>(
    node: Node<R>,
    group: u32,
    outcome: oneshot::Sender<Result<StandsStill, Error>>,
    guard_dropped: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let call =
        |request| leader_calls::at_leader(&node, BarrierCall { group, request }, Duration::ZERO);

    let for_ms = u64::try_from(EXPIRES_AFTER.get().as_millis()).unwrap_or_default();
    let raised = call(peer::StandStill { token: 0, for_ms }).await;
    let token = raised.as_ref().ok().map(|barrier| barrier.token);
    let _ = outcome.send(raised);
    let Some(token) = token else { return Ok(()) };

    let _closed = guard_dropped.await;
    call(peer::StandStill { token, for_ms: 0 }).await.map(drop)
}

impl<R: Runtime> Barriers<R> {
    /// Lifts all barriers, even if some calls fail, and returns them. Fails if one of them did not hold until now.
    pub(super) async fn lift(self) -> Result<Vec<(u32, StandsStill)>, Error> {
        drop(self.guards);

        let mut all_held = Ok(());
        for holder in self.holders {
            let held = holder.await.unwrap_or_else(shutting_down);
            all_held = all_held.and(held);
        }
        all_held.map(|()| self.raised)
    }
}
