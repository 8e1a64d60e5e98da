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
/// A verdict usually follows its discard within a round trip.
const VERDICT_AFTER: Knob<Duration> = Knob::near(
    "backup write barrier: verdict after",
    Duration::from_millis(5),
);
const VERDICT_TRIES: u32 = 5;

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
        let (group, token) = (node.group(self.group)?, self.request.token);
        if token != 0 {
            return match group.lift_barrier(token).await {
                Ok(true) => Ok(StandsStill {
                    token,
                    ..StandsStill::default()
                }),
                Ok(false) | Err(_) => {
                    sometimes!("barrier: did not hold until it was lifted");
                    Err(Error::Aborted(format!(
                        "shard {} changed its leader meanwhile",
                        self.group
                    )))
                }
            };
        }
        let mut tries = 1;
        loop {
            let WriteBarrier { token, applied } = match group
                .raise_barrier(Duration::from_millis(self.request.for_ms))
                .await
            {
                Ok(barrier) => barrier,
                Err(GroupError::NotLeader { .. }) => return Err(Error::Moved),
                Err(GroupError::Busy { .. }) => {
                    return Err(Error::Aborted("another backup is in progress".into()));
                }
                Err(error) => return Err(Error::Aborted(format!("shard {}: {error}", self.group))),
            };
            // A replay that ends between a discard and its verdict could not tell whether to apply the entry.
            let Err(error) = groups::ensure_confirmed(node, self.group, &*node.0.stores.state)
            else {
                let fence = node.shard(self.group)?.fence().map_err(unreadable)?;
                return Ok(StandsStill {
                    token,
                    applied,
                    fence: (fence.epoch != 0).then_some(fence),
                });
            };
            let _lifted = group.lift_barrier(token).await;
            if tries == VERDICT_TRIES {
                return Err(error);
            }
            tries += 1;
            R::sleep(VERDICT_AFTER.get()).await;
        }
    }
}

/// Returns when every group has a leader with a majority. Behind their barriers the others would wait for one that has none.
pub(crate) async fn await_leaders<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let asked: Vec<_> = (0..node.group_count())
        .map(|group| reads::committed_at_leader(node, group))
        .collect();
    try_join_all(asked).await.map(drop)
}

/// Barriers that are up. They are also lifted when this is dropped, or writes would wait for a backup that was given up.
pub(super) struct Barriers<R: Runtime> {
    pub(super) raised: Vec<(u32, StandsStill)>,
    /// A task for each, which lifts it when its sender is dropped.
    holders: Vec<R::JoinHandle<Result<(), Error>>>,
    keep: Vec<oneshot::Sender<()>>,
}

fn stopping<T>(_: impl Sized) -> Result<T, Error> {
    Err(Error::Unavailable("the server is shutting down".into()))
}

/// Raises the barriers of all groups. Returns those that are up, and the first error of the others.
pub(super) async fn raise<R: Runtime>(node: &Node<R>) -> (Barriers<R>, Option<Error>) {
    let spawn = |group| {
        let ((tell, told), (keep, kept)) = (oneshot::channel(), oneshot::channel());
        (
            told,
            keep,
            R::spawn_for_request(hold(node.clone(), group, tell, kept)),
        )
    };
    let (responses, keep, holders): (Vec<_>, _, _) = (0..node.group_count()).map(spawn).collect();
    let (mut raised, mut failure) = (Vec::new(), None);
    for (group, response) in (0..).zip(responses) {
        match response.await.unwrap_or_else(stopping) {
            Ok(barrier) => raised.push((group, barrier)),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    (
        Barriers {
            raised,
            holders,
            keep,
        },
        failure,
    )
}

async fn hold<R: Runtime>(
    node: Node<R>,
    group: u32,
    tell: oneshot::Sender<Result<StandsStill, Error>>,
    kept: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let call = |token, for_ms| {
        leader_calls::at_leader(
            &node,
            BarrierCall {
                group,
                request: peer::StandStill { token, for_ms },
            },
            Duration::ZERO,
        )
    };
    let raised = call(
        0,
        u64::try_from(EXPIRES_AFTER.get().as_millis()).unwrap_or_default(),
    )
    .await;
    let token = raised.as_ref().ok().map(|barrier| barrier.token);
    let _ = tell.send(raised);
    let Some(token) = token else { return Ok(()) };
    let _closed = kept.await;
    call(token, 0).await.map(drop)
}

impl<R: Runtime> Barriers<R> {
    /// Lifts all, even if some calls fail. Fails if one of them did not hold until now.
    pub(super) async fn lift(self) -> Result<Vec<(u32, StandsStill)>, Error> {
        drop(self.keep);
        let mut held = Ok(());
        for holder in self.holders {
            held = held.and(holder.await.unwrap_or_else(stopping));
        }
        held.map(|()| self.raised)
    }
}
