//! Calls to the owner of a task queue: the one node where the queue's tasks and pollers meet.

use std::time::Duration;

use futures_util::FutureExt;
use mainstay_api::peer::offer::What;
use mainstay_api::peer::{self, Flag, PermitUsage, call};
use mainstay_base::{Knob, features};
use mainstay_engine::Error;
use mainstay_matching::{Poller, QueueKey};
use mainstay_runtime::{Instant, Runtime, Select2, join_all, select2};

use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::peer_messages::{self, WorkerKey};
use crate::routing::leader_calls;
use crate::state::leaving_workers::PollOf;
use crate::state::matching::matched_task::MatchedTask;

pub(crate) const ASK_WITHIN: Knob<Duration> =
    Knob::near("routing queue calls: ask within", Duration::from_secs(2));
/// The completion of a workflow task waits for this answer.
const LIMIT_WITHIN: Knob<Duration> = Knob::near(
    "routing queue calls: limit within",
    Duration::from_millis(250),
);
const PAUSE: Knob<Duration> = Knob::near("routing queue calls: pause", Duration::from_millis(25));

/// A poll that its owner ends so long before its deadline was ended because the worker has gone.
pub(crate) fn is_early<R: Runtime>(deadline: R::Instant) -> bool {
    R::Instant::now() + Knob::near("routing queue calls: early", Duration::from_millis(100)).get()
        < deadline
}

/// Waits for the next task for a poll. None if the time is up, or if the worker shuts down.
pub(crate) async fn next_match<R: Runtime>(
    node: &Node<R>,
    queue: &QueueKey,
    poller: &Poller,
    worker: &PollOf<'_>,
    deadline: R::Instant,
) -> Option<MatchedTask> {
    // It would be described again.
    if worker.ends().now_or_never().is_some() {
        return None;
    }
    loop {
        let owners = node.state().dispatch.owners();
        let owner = owners.of(queue);
        let dispatch = &node.state().dispatch;
        let here = match owner == node.id() {
            true => Some(dispatch.poll_for(
                node.principal().cloned(),
                queue.clone(),
                poller.clone(),
                node.time(),
            )),
            false => dispatch.poll_locally(queue, poller, node.time()),
        };
        if let Some(mut poll) = here {
            let matched = match node
                .within(deadline, select2(poll.matched(), worker.ends()))
                .await
            {
                Some(Select2::First(matched)) => matched,
                Some(Select2::Second(())) | None => return poll.ended().await.ok().flatten(),
            };
            if let Ok(matched) = matched {
                return matched;
            }
        } else {
            let mut sent = dispatch.poll_remotely(queue, poller, node.time());
            let asked = poll_at(node, owner, owners.epoch, queue, poller, deadline);
            let moved = another_owner(node, queue, owner);
            match node
                .within(deadline, select2(select2(asked, moved), worker.ends()))
                .await?
            {
                Select2::First(Select2::First(Ok(matched))) => {
                    sent.ends_worker = matched.is_none() && is_early::<R>(deadline);
                    return matched;
                }
                Select2::First(Select2::First(Err(_))) => {
                    drop(sent);
                    R::sleep(PAUSE.get()).await;
                }
                Select2::First(Select2::Second(())) => {}
                Select2::Second(()) => return None,
            }
        }
        if node.is_stopped() || R::Instant::now() >= deadline {
            return None;
        }
    }
}

/// Returns when the queue has another owner than this one. Other changes of the members must not end a poll: its task may be on its way
/// here, and would be offered again only when it is overdue.
async fn another_owner<R: Runtime>(node: &Node<R>, queue: &QueueKey, than: u64) {
    loop {
        let owners = node.state().dispatch.owners();
        if owners.of(queue) != than {
            return;
        }
        node.state()
            .members
            .queues_assigned_after(owners.epoch)
            .await;
    }
}

async fn poll_at<R: Runtime>(
    node: &Node<R>,
    owner: u64,
    epoch: u64,
    queue: &QueueKey,
    poller: &Poller,
    deadline: R::Instant,
) -> Result<Option<MatchedTask>, Error> {
    let poll = peer::Poll {
        queue: Some(peer_messages::queue(queue)),
        identity: poller.identity.clone(),
        rate_per_second: poller.rate_per_second,
        build_id: poller.build_id.clone(),
        deployment_options: poller.deployed.as_ref().map(peer_messages::options_of),
        epoch,
    };
    let left = deadline - R::Instant::now();
    let asked = leader_calls::poll_at_node(node, owner, poll, left).await;
    let offer = asked
        .map_err(|error| Error::Unavailable(error.to_string()))?
        .result()?
        .offer;
    let Some(offer) = offer else { return Ok(None) };
    match offer.what {
        Some(What::Row(row)) => Ok(Some(MatchedTask::Row {
            group: offer.group,
            row,
        })),
        Some(What::Query(query)) => Ok(Some(MatchedTask::RemoteQuery(query))),
        Some(What::Speculative(offer)) => Ok(Some(MatchedTask::Speculative(offer))),
        _ => Ok(None),
    }
}

/// Whether a worker polls a queue, or did a moment ago.
pub(crate) async fn has_recent_poller<R: Runtime>(node: &Node<R>, queue: &QueueKey) -> bool {
    let owner = node.state().dispatch.owners().of(queue);
    if owner == node.id() {
        return node.state().dispatch.has_recent_poller(queue, node.now());
    }
    let asked = leader_calls::call_node::<_, Flag>(
        node,
        owner,
        (SHARED_NAME, Role::History),
        call::Call::HasPoller(peer_messages::queue(queue)),
        ASK_WITHIN.get(),
    )
    .await;
    asked.is_ok_and(|asked| asked.result().is_ok_and(|flag| flag.yes))
}

/// Whether a queue has a rate limit. It counts as limited if its owner does not say.
pub(crate) async fn is_rate_limited<R: Runtime>(node: &Node<R>, queue: QueueKey) -> bool {
    let (dispatch, cache) = (&node.state().dispatch, &node.state().remote_limits);
    let (is_known_here, owner) = (
        dispatch.is_rate_limited(&queue),
        dispatch.owners().of(&queue),
    );
    if is_known_here || owner == node.id() || node.level().now() < features::QUEUE_OWNER_CALLS {
        return is_known_here;
    }
    if let Some(cached) = cache.get(&queue, node.now()) {
        return cached;
    }
    let call = call::Call::IsRateLimited(peer_messages::queue(&queue));
    let asked = leader_calls::call_node::<_, Flag>(
        node,
        owner,
        (SHARED_NAME, Role::History),
        call,
        LIMIT_WITHIN.get(),
    )
    .await;
    let is_limited = !asked.is_ok_and(|asked| asked.result().is_ok_and(|flag| !flag.yes));
    cache.put(queue, is_limited);
    is_limited
}

pub(crate) async fn permit_usage<R: Runtime>(
    node: &Node<R>,
    queue: &QueueKey,
) -> Result<PermitUsage, Error> {
    let owner = node.state().dispatch.owners().of(queue);
    if owner == node.id() {
        return Ok(node.state().dispatch.permit_usage(queue));
    }
    let call = call::Call::DescribePermits(peer_messages::queue(queue));
    let asked = leader_calls::call_node(
        node,
        owner,
        (SHARED_NAME, Role::Matching),
        call,
        ASK_WITHIN.get(),
    )
    .await;
    asked
        .map_err(|error| {
            Error::Unavailable(format!(
                "the node that owns the task queue does not respond: {error}"
            ))
        })?
        .result()
}

/// Removes a worker that has shut down from a queue's description.
pub(crate) async fn forget_poller<R: Runtime>(node: &Node<R>, queue: QueueKey, identity: &str) {
    let owner = node.state().dispatch.owners().of(&queue);
    if owner == node.id() {
        node.state()
            .dispatch
            .forget_poller(&queue, identity, node.now());
    } else if node.level().now() >= features::QUEUE_OWNER_CALLS {
        let forget = peer::ForgetPoller {
            queue: Some(peer_messages::queue(&queue)),
            identity: identity.into(),
        };
        let call = call::Call::ForgetPoller(forget);
        // If the call is lost, the worker is described for five more minutes.
        let _told = leader_calls::call_node::<_, ()>(
            node,
            owner,
            (SHARED_NAME, Role::History),
            call,
            ASK_WITHIN.get(),
        )
        .await;
    }
}

/// Ends the polls of a sticky queue whose worker shuts down.
pub(crate) async fn unload<R: Runtime>(node: &Node<R>, queue: QueueKey) {
    let owner = node.state().dispatch.owners().of(&queue);
    if owner == node.id() {
        node.state().dispatch.unload(queue, node.now());
    } else {
        // If the call is lost, the queue is unloaded soon anyway, since nobody polls it.
        let _told = leader_calls::call_node::<_, ()>(
            node,
            owner,
            (SHARED_NAME, Role::History),
            call::Call::Unload(peer_messages::queue(&queue)),
            ASK_WITHIN.get(),
        )
        .await;
    }
}

const TELL_WITHIN: Knob<Duration> =
    Knob::near("routing queue calls: tell within", Duration::from_secs(2));

/// Ends all polls of a worker that shuts down, on every node.
pub(crate) async fn end_polls_of<R: Runtime>(node: &Node<R>, key: WorkerKey) {
    node.state().leaving.went(key.clone(), node.now());
    let cluster = node.state().members.now();
    let others = cluster
        .members
        .iter()
        .filter(|member| member.alive && member.node_id != node.id());
    // A node that this call does not reach answers the polls when their time is up.
    let told = others.map(|member| {
        let call = call::Call::Unload(peer_messages::queue_of_worker(&key));
        leader_calls::call_node::<_, ()>(
            node,
            member.node_id,
            (SHARED_NAME, Role::History),
            call,
            TELL_WITHIN.get(),
        )
    });
    let _told = join_all(told).await;
}
