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

/// The timeout of a call that another node answers from its memory.
pub(crate) const OWNER_CALL_TIMEOUT: Knob<Duration> =
    Knob::near("routing queue calls: ask within", Duration::from_secs(2));
/// The timeout for asking whether a queue has a rate limit. It is short, because the completion of a workflow task waits for the answer.
const RATE_LIMIT_CALL_TIMEOUT: Knob<Duration> = Knob::near(
    "routing queue calls: limit within",
    Duration::from_millis(250),
);
const RETRY_PAUSE: Knob<Duration> =
    Knob::near("routing queue calls: pause", Duration::from_millis(25));

/// Whether a poll's deadline is still far enough away that an empty answer from the owner means that the worker has gone.
pub(crate) fn is_early<R: Runtime>(deadline: R::Instant) -> bool {
    R::Instant::now() + Knob::near("routing queue calls: early", Duration::from_millis(100)).get()
        < deadline
}

/// Waits for the next task for a poll, wherever its queue is, and follows the queue to a new owner. None if the time is up, or if the
/// worker shuts down.
pub(crate) async fn next_match<R: Runtime>(
    node: &Node<R>,
    queue: &QueueKey,
    poller: &Poller,
    worker: &PollOf<'_>,
    deadline: R::Instant,
) -> Option<MatchedTask> {
    // A worker that has shut down must not enter the queue, whose description would list it again.
    if worker.ends().now_or_never().is_some() {
        return None;
    }

    let dispatch = &node.state().dispatch;
    loop {
        let owners = dispatch.owners();
        let owner = owners.of(queue);
        let local_poll = if owner == node.id() {
            let principal = node.principal().cloned();
            Some(dispatch.poll_for(principal, queue.clone(), poller.clone(), node.time()))
        } else {
            // With a lease from the owner, the poll may wait here for this node's own tasks. Otherwise this is `None`.
            dispatch.poll_locally(queue, poller, node.time())
        };

        if let Some(mut poll) = local_poll {
            let matched = match node
                .within(deadline, select2(poll.matched(), worker.ends()))
                .await
            {
                Some(Select2::First(matched)) => matched,
                // A task may be being started for the poll. So the poll is ended and awaited, not just dropped.
                Some(Select2::Second(())) | None => return poll.ended().await.ok().flatten(),
            };
            // An error means that the poll must wait elsewhere now.
            if let Ok(matched) = matched {
                return matched;
            }
        } else {
            // This guard notes that a poll of the worker is at the owner. Meanwhile its other polls may wait here.
            let mut remote_poll = dispatch.poll_remotely(queue, poller, node.time());
            let reply = poll_at(node, owner, owners.epoch, queue, poller, deadline);
            let moved = another_owner(node, queue, owner);
            match node
                .within(deadline, select2(select2(reply, moved), worker.ends()))
                .await?
            {
                Select2::First(Select2::First(Ok(matched))) => {
                    // An empty answer long before the deadline means that the owner knows of the worker's shutdown.
                    remote_poll.ends_worker = matched.is_none() && is_early::<R>(deadline);
                    return matched;
                }
                // The call has failed.
                Select2::First(Select2::First(Err(_))) => {
                    drop(remote_poll);
                    R::sleep(RETRY_PAUSE.get()).await;
                }
                // The queue has another owner.
                Select2::First(Select2::Second(())) => {}
                // The worker shuts down.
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

/// Lets a poll wait at the queue's owner. `None` if the poll ends without a task. `epoch` is that of the record of
/// members by which this node has chosen `owner`.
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
    let reply = leader_calls::poll_at_node(node, owner, poll, left).await;
    let offer = reply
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

/// Whether a worker polls a queue, or did a moment ago. False if the owner does not answer.
pub(crate) async fn has_recent_poller<R: Runtime>(node: &Node<R>, queue: &QueueKey) -> bool {
    let owner = node.state().dispatch.owners().of(queue);
    if owner == node.id() {
        return node.state().dispatch.has_recent_poller(queue, node.now());
    }

    let reply = leader_calls::call_node::<_, Flag>(
        node,
        owner,
        (SHARED_NAME, Role::History),
        call::Call::HasPoller(peer_messages::queue(queue)),
        OWNER_CALL_TIMEOUT.get(),
    )
    .await;
    reply.is_ok_and(|reply| reply.result().is_ok_and(|flag| flag.yes))
}

/// Whether a queue has a rate limit. It counts as limited if its owner does not say.
pub(crate) async fn is_rate_limited<R: Runtime>(node: &Node<R>, queue: QueueKey) -> bool {
    let dispatch = &node.state().dispatch;
    let cache = &node.state().remote_limits;

    // Every node knows an operator's limit. Only for one that workers have set must the owner be asked.
    let is_known_here = dispatch.is_rate_limited(&queue);
    let owner = dispatch.owners().of(&queue);
    if is_known_here || owner == node.id() || node.level().now() < features::QUEUE_OWNER_CALLS {
        return is_known_here;
    }
    if let Some(cached) = cache.get(&queue, node.now()) {
        return cached;
    }

    let call = call::Call::IsRateLimited(peer_messages::queue(&queue));
    let reply = leader_calls::call_node::<_, Flag>(
        node,
        owner,
        (SHARED_NAME, Role::History),
        call,
        RATE_LIMIT_CALL_TIMEOUT.get(),
    )
    .await;
    let is_unlimited = reply.is_ok_and(|reply| reply.result().is_ok_and(|flag| !flag.yes));
    let is_limited = !is_unlimited;
    cache.put(queue, is_limited);
    is_limited
}

/// How many permits of a queue are in use, as its owner counts them.
pub(crate) async fn permit_usage<R: Runtime>(
    node: &Node<R>,
    queue: &QueueKey,
) -> Result<PermitUsage, Error> {
    let owner = node.state().dispatch.owners().of(queue);
    if owner == node.id() {
        return Ok(node.state().dispatch.permit_usage(queue));
    }

    let call = call::Call::DescribePermits(peer_messages::queue(queue));
    let reply = leader_calls::call_node(
        node,
        owner,
        (SHARED_NAME, Role::Matching),
        call,
        OWNER_CALL_TIMEOUT.get(),
    )
    .await;
    reply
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
        let _ignored = leader_calls::call_node::<_, ()>(
            node,
            owner,
            (SHARED_NAME, Role::History),
            call,
            OWNER_CALL_TIMEOUT.get(),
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
        // If the call is lost, the queue is unloaded soon anyway, since it has no pollers.
        let _ignored = leader_calls::call_node::<_, ()>(
            node,
            owner,
            (SHARED_NAME, Role::History),
            call::Call::Unload(peer_messages::queue(&queue)),
            OWNER_CALL_TIMEOUT.get(),
        )
        .await;
    }
}

const SHUTDOWN_NOTICE_TIMEOUT: Knob<Duration> =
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
    let calls = others.map(|member| {
        let call = call::Call::Unload(peer_messages::queue_of_worker(&key));
        leader_calls::call_node::<_, ()>(
            node,
            member.node_id,
            (SHARED_NAME, Role::History),
            call,
            SHUTDOWN_NOTICE_TIMEOUT.get(),
        )
    });
    let _ignored = join_all(calls).await;
}
