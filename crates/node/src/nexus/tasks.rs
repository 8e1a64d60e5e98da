//! Nexus tasks: a request waits at its caller's node while it is offered in a task queue, as a query does. The poller that is matched fetches it
//! from there, and the worker's reply goes there.

use std::time::Duration;

use mainstay_api::log::{TaskToken, task_token};
use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::peer::{
    AnswerNexusTask, HandlerReply, MaybeNexusRequest, QueryOffer, TakeNexusTask, call::Call,
};
use mainstay_api::record::MemberRecord;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_api::temporal::nexus::v1::{Request, request::Variant};
use mainstay_base::{Knob, RunId, features, sometimes};
use mainstay_engine::Error;
use mainstay_matching::{QueueKey, QueueKind};
use mainstay_nexus::header;
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use prost::Message;

use crate::metrics::{HandlerCall, Role, SHARED_NAME, span};
use crate::node::Node;
use crate::routing::queue_calls::OWNER_CALL_TIMEOUT;
use crate::routing::{command_gate, leader_calls};
use crate::service::Namespace;
use crate::state::matching::queries::OfferedQuery;
use crate::state::nexus::pending_tasks::PendingRequest;

/// How much of the caller's timeout is kept back for the response's way to it.
const RESPONSE_TIME: Knob<Duration> =
    Knob::near("nexus tasks: response time", Duration::from_secs(1));
/// The Java SDK reads the timeout under this name.
const OLDER_REQUEST_TIMEOUT: &str = "Request-Timeout";

pub(super) fn queue(namespace_id: &str, name: &str) -> QueueKey {
    QueueKey {
        namespace_id: namespace_id.into(),
        name: name.into(),
        kind: QueueKind::Nexus,
    }
}

/// Takes a task out of its queue when its caller stops waiting.
struct OfferGuard<'a, R: Runtime> {
    node: &'a Node<R>,
    id: &'a str,
    offered: OfferedQuery,
}

impl<R: Runtime> Drop for OfferGuard<'_, R> {
    fn drop(&mut self) {
        if self.node.state().nexus.tasks.is_waiting(self.id) {
            self.node
                .state()
                .dispatch
                .retract_query(&self.offered, self.id, self.node.now());
        }
    }
}

/// Has a worker handle a request of another server. None if no worker replies in time.
pub(crate) async fn dispatch_inbound<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    task_queue: &str,
    request: Request,
    timeout: Duration,
) -> Result<Option<Reply>, Error> {
    // The request is refused while the cluster or the namespace is held, as after a restore or during a migration.
    command_gate::admit_call(node, namespace)?;
    if node.level().now() < features::NEXUS {
        return Err(Error::Unavailable(
            "Nexus is available once all nodes of the cluster are upgraded".into(),
        ));
    }

    let tenant = format!("{}/{task_queue}", namespace.id);
    let bytes = request.encoded_len() + super::CALL_OVERHEAD_BYTES;
    let quota = &node.config().resources.nexus_requests;
    let Some(_reservation) = quota.try_reserve(&tenant, bytes) else {
        let message = format!(
            "too many Nexus requests wait for workers, in task queue {task_queue:?} or in others"
        );
        return Err(Error::ResourceExhausted {
            cause: ResourceExhaustedCause::ConcurrentLimit,
            message,
        });
    };

    let queue = queue(&namespace.id, task_queue);
    Ok(dispatch(node, queue, request, timeout).await)
}

/// Has a worker handle a request. None if no worker replies in time.
pub(super) async fn dispatch<R: Runtime>(
    node: &Node<R>,
    queue: QueueKey,
    request: Request,
    timeout: Duration,
) -> Option<Reply> {
    let call = HandlerCall::of(&queue.namespace_id, &request);
    let begun = R::Instant::now();
    let reply = offer_and_wait(node, queue, request, timeout).await;

    let took = R::Instant::now() - begun;
    let handlers = &node.state().meter.nexus_handlers;
    handlers.ended(&node.state().registry, call, reply.as_ref(), took);
    reply
}

/// Offers a request in its task queue, and waits for the reply of a worker.
async fn offer_and_wait<R: Runtime>(
    node: &Node<R>,
    queue: QueueKey,
    mut request: Request,
    timeout: Duration,
) -> Option<Reply> {
    for pattern in &node.config().nexus.settings.get().hidden_headers {
        request
            .header
            .retain(|name, _| !mainstay_base::wildcard::matches(pattern, name));
    }

    // A part of the timeout is kept for the way of the response to the caller.
    let wait = timeout - RESPONSE_TIME.get().min(timeout / 2);
    let since = node.now();
    let until = R::Instant::now() + wait;
    let (seconds, nanos) = since.to_parts();
    request.scheduled_time = Some(prost_types::Timestamp { seconds, nanos });

    let id = RunId::from_random(R::random()).to_string();
    // A Nexus task is offered in the same form as a query, which also waits in memory at its caller's node. While a
    // version is ramping, `workflow_id` decides which version gets the task.
    let offer = QueryOffer {
        node: node.id(),
        id: id.clone(),
        namespace_id: queue.namespace_id.clone(),
        // So all attempts at an operation use the same id, and go to the same version.
        workflow_id: match &request.variant {
            Some(Variant::StartOperation(start)) if !start.request_id.is_empty() => {
                start.request_id.clone()
            }
            _ => id.clone(),
        },
        normal_queue: queue.name.clone(),
        nexus: true,
        ..QueryOffer::default()
    };
    let deadline = since
        + mainstay_base::Duration::from_nanos(i64::try_from(wait.as_nanos()).unwrap_or_default());
    let tasks = &node.state().nexus.tasks;
    let mut task = tasks.register(
        &id,
        &queue.namespace_id,
        PendingRequest {
            request,
            since,
            deadline,
        },
    );

    // Until a poller takes the task, it is offered again whenever its queue may have a new owner.
    while tasks.is_waiting(&id) {
        let dispatch = &node.state().dispatch;
        let reassigned = node
            .state()
            .members
            .queues_assigned_after(dispatch.owners().epoch);
        let _offered = OfferGuard {
            node,
            id: &id,
            offered: dispatch.offer_nexus_task(offer.clone(), node.now()),
        };
        if let Select2::First(reply) = node
            .within(until, select2(&mut task.reply, reassigned))
            .await?
        {
            return reply.ok();
        }
        sometimes!("nexus: task outlived the assignment of its queue");
    }

    node.within(until, &mut task.reply).await?.ok()
}

/// The request of a task that a poller here was matched with, and its token. None if its caller is gone, or another poller has it.
pub(crate) async fn take<R: Runtime>(
    node: &Node<R>,
    offer: &QueryOffer,
) -> Option<(TaskToken, Request)> {
    let taken = if offer.node == node.id() {
        take_here(node, &offer.id)
    } else {
        let call = Call::TakeNexusTask(TakeNexusTask {
            id: offer.id.clone(),
        });
        leader_calls::call_node(
            node,
            offer.node,
            (SHARED_NAME, Role::Matching),
            call,
            OWNER_CALL_TIMEOUT.get(),
        )
        .await
        .ok()?
        .result()
        .ok()?
    };

    // The token names the caller's node, since the worker may send its reply to any node.
    let token = TaskToken {
        kind: task_token::Kind::NexusTask as i32,
        namespace_id: offer.namespace_id.clone(),
        query_id: format!("{}/{}", offer.node, offer.id),
        ..TaskToken::default()
    };
    Some((token, taken.request?))
}

/// The request of a caller that waits here, with the time that is left of its timeouts.
pub(crate) fn take_here<R: Runtime>(node: &Node<R>, id: &str) -> MaybeNexusRequest {
    let Some(pending) = node.state().nexus.tasks.take(id) else {
        return MaybeNexusRequest { request: None };
    };
    let mut request = pending.request;
    let waited = span((node.now() - pending.since).as_nanos()).unwrap_or_default();
    let left = span((pending.deadline - node.now()).as_nanos()).unwrap_or_default();

    for name in [header::REQUEST_TIMEOUT, OLDER_REQUEST_TIMEOUT] {
        request
            .header
            .insert(name.into(), header::write_timeout(left));
    }
    if let Some(text) = request.header.get_mut(header::OPERATION_TIMEOUT)
        && let Some(timeout) = header::read_timeout(text)
    {
        *text = header::write_timeout(timeout.saturating_sub(waited));
    }

    MaybeNexusRequest {
        request: Some(request),
    }
}

fn expired() -> Error {
    Error::not_found("Nexus task not found or already expired")
}

/// Brings a worker's reply to the caller.
pub(crate) async fn answer<R: Runtime>(
    node: &Node<R>,
    token: TaskToken,
    reply: Reply,
) -> Result<(), Error> {
    let (caller, id) = token.query_id.split_once('/').ok_or_else(expired)?;
    let caller: u64 = caller.parse().map_err(|_| expired())?;
    let answer = AnswerNexusTask {
        id: id.into(),
        namespace_id: token.namespace_id,
        reply: Some(HandlerReply { reply: Some(reply) }),
    };
    if caller == node.id() {
        return answer_here(node, answer);
    }

    let is_live_caller = |member: &MemberRecord| member.node_id == caller && member.alive;
    let is_caller_alive = node
        .state()
        .members
        .now()
        .members
        .iter()
        .any(is_live_caller);
    if !is_caller_alive {
        return Err(expired());
    }

    let operation = ("RespondNexusTaskCompleted", Role::Matching);
    let answered = leader_calls::call_node(
        node,
        caller,
        operation,
        Call::AnswerNexusTask(answer),
        OWNER_CALL_TIMEOUT.get(),
    )
    .await;
    answered
        .map_err(|error| {
            Error::Unavailable(format!(
                "the node of the task's caller does not respond: {error}"
            ))
        })?
        .result()
}

/// Gives a worker's reply to a caller that waits at this node.
pub(crate) fn answer_here<R: Runtime>(
    node: &Node<R>,
    answer: AnswerNexusTask,
) -> Result<(), Error> {
    let reply = answer
        .reply
        .and_then(|reply| reply.reply)
        .ok_or_else(|| Error::invalid("the reply is empty"))?;
    let tasks = &node.state().nexus.tasks;
    if tasks.answer(&answer.id, &answer.namespace_id, reply) {
        Ok(())
    } else {
        Err(expired())
    }
}
