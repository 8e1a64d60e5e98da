//! Write barrier across all groups: while it holds, no leader proposes anything, and all earlier proposals are applied.
//!
//! Each leader raises the barrier of its own group. It confirms afterwards that the barrier held, which also lifts it.

use std::time::Duration;

use mainstay_api::peer::{self, StandsStill, call};
use mainstay_base::sometimes;
use mainstay_consensus::{Error as GroupError, WriteBarrier};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::state::slots::Place;

/// A barrier expires after this time, even if the node that asked for it has died.
const EXPIRES_AFTER: Duration = Duration::from_secs(3);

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
                Ok(true) => Ok(StandsStill { token, applied: 0 }),
                Ok(false) | Err(_) => {
                    sometimes!("barrier: did not hold until it was lifted");
                    Err(Error::Aborted(format!("shard {} changed its leader meanwhile", self.group)))
                }
            };
        }
        match group.raise_barrier(Duration::from_millis(self.request.for_ms)).await {
            Ok(WriteBarrier { token, applied }) => Ok(StandsStill { token, applied }),
            Err(GroupError::NotLeader { .. }) => Err(Error::Moved),
            Err(GroupError::Busy { .. }) => Err(Error::Aborted("another backup is in progress".into())),
            Err(error) => Err(Error::Aborted(format!("shard {}: {error}", self.group))),
        }
    }
}

/// Raises the barriers of all groups. Returns those that are up, and the first error of the others.
pub(super) async fn raise<R: Runtime>(node: &Node<R>) -> (Vec<(u32, StandsStill)>, Option<Error>) {
    let for_ms = u64::try_from(EXPIRES_AFTER.as_millis()).unwrap_or_default();
    let first = |group| (group, peer::StandStill { token: 0, for_ms });
    let responses = call_leaders(node, (0..node.group_count()).map(first).collect()).await;
    let barriers = responses.iter().filter_map(|(group, response)| Some((*group, *response.as_ref().ok()?))).collect();
    (barriers, responses.into_iter().find_map(|(_, response)| response.err()))
}

/// Lifts all these barriers, even if some calls fail. Fails if one of them did not hold until now.
pub(super) async fn lift<R: Runtime>(node: &Node<R>, barriers: &[(u32, StandsStill)]) -> Result<(), Error> {
    let confirm =
        |(group, barrier): &(u32, StandsStill)| (*group, peer::StandStill { token: barrier.token, for_ms: 0 });
    let confirmations = call_leaders(node, barriers.iter().map(confirm).collect()).await;
    confirmations.into_iter().try_for_each(|(_, response)| response.map(drop))
}

/// Calls the leaders of groups concurrently.
async fn call_leaders<R: Runtime>(
    node: &Node<R>,
    calls: Vec<(u32, peer::StandStill)>,
) -> Vec<(u32, Result<StandsStill, Error>)> {
    let spawn_call = |(group, request): (u32, peer::StandStill)| {
        let node = node.clone();
        (
            group,
            R::spawn_for_request(async move {
                leader_calls::at_leader(&node, BarrierCall { group, request }, Duration::ZERO).await
            }),
        )
    };
    let tasks: Vec<_> = calls.into_iter().map(spawn_call).collect();
    let mut responses = Vec::with_capacity(tasks.len());
    for (group, response) in tasks {
        let stopping = |_| Err(Error::Unavailable("the server is shutting down".into()));
        responses.push((group, response.await.unwrap_or_else(stopping)));
    }
    responses
}
