//! Calls to this node itself: as the owner of a task queue, for something in its memory, or for its status.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::admin::NodeStatus;
use mainstay_api::peer::offer::What;
use mainstay_api::peer::{self, ChangeLevel, Flag, Given, Offers, Queue};
use mainstay_api::temporal::workflowservice::v1::DescribeTaskQueueResponse;
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_matching::Poller;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::cluster::{status, upgrade};
use crate::metadata::deployments;
use crate::node::Node;
use crate::peer_messages::{self, Maybe};
use crate::queues::{task_queues, workflow_task};
use crate::routing::reads;
use crate::service::WorkflowTask;

/// Serves a worker's poll that another node has forwarded, and waits up to `timeout` for a task. The result has no
/// offer if none came. Fails with [`Error::Moved`] if this node does not own the queue, or no longer does.
pub(super) async fn poll<R: Runtime>(
    node: &Node<R>,
    poll: peer::Poll,
    timeout: Duration,
) -> Result<Given, Error> {
    let queue = peer_messages::own_queue(poll.queue.unwrap_or_default());
    let owners = node.state().dispatch.owners();

    // The epoch is that of the record of members, from which the owners of queues follow. A caller that knows a later
    // one is believed: this node is about to learn that it owns the queue.
    let caller_knows_more = poll.epoch > owners.epoch;
    if !caller_knows_more && !owners.is_mine(&queue) {
        return Err(Error::Moved);
    }

    // Until the cluster's feature level has versioned workflows, every worker counts as unversioned.
    let deployed = peer_messages::deployed(node.level().now(), poll.deployment_options.as_ref());
    let peer::Poll {
        identity,
        rate_per_second,
        build_id,
        ..
    } = poll;
    // Matching assigns the id when the poll is registered.
    let poller = Poller {
        id: 0,
        identity,
        rate_per_second,
        build_id,
        deployed,
        worker: None,
    };

    let mut waiting = node
        .state()
        .dispatch
        .poll(queue.clone(), poller, node.time());
    match node
        .within(R::Instant::now() + timeout, waiting.matched())
        .await
    {
        // `false` marks a query as not sticky. The caller knows which kind of queue it polls.
        Some(Ok(Some(matched))) => Ok(Given {
            offer: Some(matched.offer(&queue, false, node.id())),
        }),
        Some(Err(moved)) => Err(moved),
        // The poll goes on at the next owner.
        None if node.is_stopped() => Err(Error::Moved),
        // The queue has ended the poll without a task, or the time is up.
        Some(Ok(None)) | None => Ok(Given { offer: None }),
    }
}

/// Returns when this node has applied the metadata group's log up to the requested index. It fails if that takes longer than `timeout`.
pub(super) async fn await_metadata<R: Runtime>(
    node: &Node<R>,
    request: &peer::ReadIndex,
    timeout: Duration,
) -> Result<(), Error> {
    let applied = node
        .within(
            R::Instant::now() + timeout,
            reads::await_applied(node, METADATA_GROUP, request.index),
        )
        .await;
    let is_known = applied.transpose()?.unwrap_or_default();
    if is_known {
        Ok(())
    } else {
        Err(Error::Unavailable("this node is behind".into()))
    }
}

/// The builds of a deployment whose workers wait for tasks at this node or have polled it lately.
pub(super) fn polled_builds<R: Runtime>(node: &Node<R>, request: &peer::Named) -> peer::Names {
    peer::Names {
        names: deployments::polled_builds_here(node, &request.namespace_id, &request.id),
    }
}

pub(super) async fn describe_queue<R: Runtime>(
    node: &Node<R>,
    request: peer::DescribeQueue,
) -> Result<DescribeTaskQueueResponse, Error> {
    let namespace = reads::named_namespace(node, &request.namespace_id).await?;
    Ok(task_queues::describe_here(node, &namespace, &request))
}

/// Ends the polls of a worker that shuts down. The queue is its sticky queue, or stands for the worker itself.
pub(super) fn unload<R: Runtime>(node: &Node<R>, queue: Queue) {
    match peer_messages::worker_of_queue(&queue) {
        Some(worker) => node.state().leaving.went(worker, node.now()),
        None => node
            .state()
            .dispatch
            .unload(peer_messages::own_queue(queue), node.now()),
    }
}

pub(super) fn note_full_disk<R: Runtime>(node: &Node<R>, full_node: u64) {
    node.0.full_disks.heard(full_node, R::Instant::now());
}

pub(super) fn has_poller<R: Runtime>(node: &Node<R>, queue: Queue) -> Flag {
    let yes = node
        .state()
        .dispatch
        .has_recent_poller(&peer_messages::own_queue(queue), node.now());
    Flag { yes }
}

pub(super) fn is_rate_limited<R: Runtime>(node: &Node<R>, queue: Queue) -> Flag {
    Flag {
        yes: node
            .state()
            .dispatch
            .is_rate_limited(&peer_messages::own_queue(queue)),
    }
}

/// How long ago this node has had a worker's last heartbeat. The answer is empty if it knows none.
pub(super) fn worker_silence<R: Runtime>(
    node: &Node<R>,
    worker: &peer::Named,
) -> peer::WorkerSilence {
    let last = node
        .state()
        .workers
        .last_heartbeat(&worker.namespace_id, &worker.id);
    peer::WorkerSilence {
        nanos: last.map(|last| (node.now() - last.at).as_nanos()),
    }
}

pub(super) fn forget_poller<R: Runtime>(node: &Node<R>, forget: peer::ForgetPoller) {
    let queue = peer_messages::own_queue(forget.queue.unwrap_or_default());
    node.state()
        .dispatch
        .forget_poller(&queue, &forget.identity, node.now());
}

/// Handles a batch from another node: queues its tasks in the queues that this node owns, and tells the queries that
/// wait here if their sticky worker is unavailable. Returns the queues for which the sender gets a lease for local
/// matching, which lets it give its tasks to its own polls without passing the owner.
pub(super) fn receive_offers<R: Runtime>(node: &Node<R>, offers: Offers) -> peer::Leases {
    // Only the queues for which the sender has normal tasks can get a lease.
    let mut queues = BTreeSet::new();
    for offer in &offers.offers {
        match &offer.what {
            Some(What::StickyUnavailable(id)) => {
                if let Some(pending) = node.state().queries.find(id) {
                    pending.sticky_unavailable();
                }
            }
            Some(What::Row(row)) if !row.sticky => {
                queues.extend(offer.queue.clone().map(peer_messages::own_queue));
            }
            _ => {}
        }
    }

    let dispatch = &node.state().dispatch;
    let now = node.now();
    dispatch.receive(offers, now);

    queues.retain(|queue| {
        node.level().now() >= features::LOCAL_MATCHING && dispatch.grants_lease(queue, now)
    });
    peer::Leases {
        queues: queues.iter().map(peer_messages::queue).collect(),
    }
}

/// Makes a task of a query whose caller waits here, for a poller at another node. The answer is empty if the query is gone.
pub(super) fn take_query<R: Runtime>(
    node: &Node<R>,
    take: &peer::TakeQuery,
) -> Result<Maybe<WorkflowTask>, Error> {
    let Some(pending) = node.state().queries.find(&take.id) else {
        return Ok(Maybe(None));
    };
    workflow_task::query_task(node, &pending, take.sticky).map(Maybe)
}

pub(super) async fn take_speculative<R: Runtime>(
    node: &Node<R>,
    take: &peer::TakeSpeculative,
) -> Result<Maybe<WorkflowTask>, Error> {
    workflow_task::give_speculative(node, take).await.map(Maybe)
}

/// Locks out older releases, or holds the feature level back.
pub(super) async fn change_level<R: Runtime>(
    node: &Node<R>,
    request: ChangeLevel,
) -> Result<(), Error> {
    match request.change {
        Some(change) => upgrade::obey(node, change).await,
        None => Err(Error::Unimplemented("a call of a newer version".into())),
    }
}

pub(super) fn status<R: Runtime>(node: &Node<R>) -> NodeStatus {
    status::own_status(node)
}
