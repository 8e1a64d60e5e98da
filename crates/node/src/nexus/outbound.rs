//! Makes the calls that task rows ask for, and proposes their results.
//!
//! A row exists only after its entry is committed, and until the result of its attempt is. So a call may be made again after a failover, with
//! the same request id; only the first result counts.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{Command, EndNexusAttempt, NexusResult};
use mainstay_base::{Backoff, Knob, sometimes};
use mainstay_engine::Error;
use mainstay_engine::outbound::{self, Call};
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::failure::final_call_error;
use mainstay_nexus::redact;
use mainstay_runtime::{Instant, Reservation, Runtime, Select2, select2};
use prost::Message;

use crate::nexus::operations::AttemptResult;
use crate::nexus::{CallOwner, callbacks, handler_callbacks, notices, operations};
use crate::node::Node;
use crate::resources::Resources;
use crate::routing::propose::{self, Proposal};
use crate::routing::{full_disks, leader_calls, reads};
use crate::state::nexus::call_queues::QueuedCall;
use crate::unreadable;

/// The first pause before a result is proposed again.
const PROPOSE_AGAIN_FIRST: Knob<Duration> = Knob::near(
    "nexus outbound: propose again first",
    Duration::from_millis(50),
);
/// The longest such pause. It is also how long a call pauses that could not be made.
const PROPOSE_AGAIN_MAX: Knob<Duration> =
    Knob::near("nexus outbound: propose again max", Duration::from_secs(3));

/// Spawns a task for each queued call that may start, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    // What a restored cluster would send may have been sent, or be wrong by now.
    while node.until_released().await {
        let queues = &node.state().nexus.calls;
        let (calls, wait) = queues.take(node.now());
        for call in calls {
            R::spawn_supervised("nexus call", carry_out(node.clone(), call));
        }
        node.sleep_or_wake(wait, queues.changed.notified()).await;
    }
}

/// Makes one queued call while this node leads its shard, and queues it again after a pause if it has ended without a result.
async fn carry_out<R: Runtime>(node: Node<R>, call: QueuedCall) {
    let attempted = leader_calls::led(&node, call.group, Box::pin(attempt(&node, &call)));
    let Select2::First(attempted) = select2(attempted, node.stopping()).await else {
        return;
    };

    let queues = &node.state().nexus.calls;
    let is_still_wanted = queues.ended(&call);
    if is_still_wanted && attempted.is_err() && withhold_if_set_aside(&node, &call).is_none() {
        sometimes!("nexus: call put off without a result");
        node.sleep(PROPOSE_AGAIN_MAX.get()).await;
        queues.retry(call);
    }
}

/// Takes the call of an entity that is set aside out of the cache, so that it does not block its window until an operator
/// acts. The load that follows the resumption brings it back. `None` if the call stays.
fn withhold_if_set_aside<R: Runtime>(node: &Node<R>, call: &QueuedCall) -> Option<()> {
    // A resumption ends the generation. So if that lasts beyond the reads, the load is still to come.
    let generation = node.state().lock_group(call.group)?.generation();

    let shard = node.shard(call.group).ok()?;
    let row = shard.task(&call.row).ok()??;
    let _mark = shard
        .find_set_aside(&row.namespace_id, &row.workflow_id)
        .ok()??;

    let mut locked = node.state().lock_generation(call.group, generation)?;
    locked.remove_call(&row);
    Some(())
}

/// Reads a call's row, makes the call, and proposes its result. It returns an error if the row is to be looked at again, and succeeds
/// without a call if the row, its entity or its namespace is gone.
async fn attempt<R: Runtime>(node: &Node<R>, call: &QueuedCall) -> Result<(), Error> {
    let Some(row) = node
        .shard(call.group)?
        .task(&call.row)
        .map_err(unreadable)?
    else {
        return Ok(());
    };
    let call = &call.with_row(row);
    let Some((due, _reservations)) = read_in_turn(node, call).await? else {
        return Ok(());
    };
    let namespace = match reads::named_namespace(node, &call.row.namespace_id).await {
        Err(Error::NamespaceNotFound(_)) => return Ok(()),
        namespace => namespace?,
    };
    // A held node must have no effect on the outside world, since a standby cluster may have taken over.
    if node.is_held() {
        return Err(Error::Unavailable(
            "the cluster was fenced, or lost its lease, while the call waited".into(),
        ));
    }

    let begun = R::Instant::now();
    let owner = CallOwner {
        namespace: &namespace,
        row: &call.row,
    };
    let ended = match due {
        Call::Start(record, link) => operations::start(node, owner, record, link).await?,
        Call::Cancel(record) => operations::cancel(node, owner, record).await?.into(),
        Call::Callback(target, completion, close_ns) => {
            let outcome = callbacks::deliver(node, owner, target, completion, close_ns).await;
            mainstay_nexus::result(outcome).into()
        }
        Call::Handler(handler, completion, request_id) => {
            let delivery = handler_callbacks::deliver(node, owner, handler, completion, request_id);
            mainstay_nexus::result(delivery.await).into()
        }
        Call::Notice(notice, in_shard) => {
            let outcome = notices::deliver(node, owner, *notice, &in_shard.data).await;
            mainstay_nexus::result(outcome).into()
        }
    };

    node.state().meter.nexus.called(
        &namespace.name,
        &call.row,
        ended.result.result.as_ref(),
        begun.elapsed(),
    );
    note_response(node, call, &namespace.name, &ended.result);
    sometimes!("nexus: call made but its result not yet proposed");
    propose_result(node, call, ended).await
}

/// Reads a call once the node has memory and a connection for it, and room on the disk for its result. Returns it with
/// both reservations, or `None` if it is no longer due. The call is not held in memory while it waits.
async fn read_in_turn<R: Runtime>(
    node: &Node<R>,
    call: &QueuedCall,
) -> Result<Option<(Call, [Reservation; 2])>, Error> {
    // Callbacks are made on a full disk too, since deletions wait for them.
    while !call.is_callback() && !full_disks::has_room(node, || call.group) {
        R::sleep(full_disks::RETRY_AFTER.get()).await;
    }

    let read = || {
        // This fails while the call's entity is suspended, since it could not store the result.
        ensure_served(node, call)?;
        node.shard(call.group)?
            .read(|store| outbound::read(store, &call.row))
            .map_err(unreadable)
    };
    let Some(due) = read()? else { return Ok(None) };

    let (message_bytes, is_external) = match &due {
        Call::Start(record, _) | Call::Cancel(record) => {
            (record.encoded_len(), operations::is_external(node, record))
        }
        Call::Callback(target, completion, _) => {
            (completion.encoded_len(), target.url != SYSTEM_CALLBACK)
        }
        Call::Handler(handler, completion, _) => {
            (handler.encoded_len() + completion.encoded_len(), false)
        }
        Call::Notice(notice, in_shard) => (
            notices::message_bytes(notice),
            notices::is_external(&in_shard.data),
        ),
    };
    let bytes = message_bytes + super::CALL_OVERHEAD_BYTES;
    let connections = usize::from(is_external);

    let Resources {
        outbound_calls: memory,
        outbound_connections: connection_quota,
        ..
    } = &node.config().resources;
    // The quotas are shared out by namespace and destination, which the row has in place of a task queue.
    let tenant = format!("{}/{}", call.row.namespace_id, call.row.task_queue);
    if let Some(both) = connection_quota
        .try_reserve(&tenant, connections)
        .zip(memory.try_reserve(&tenant, bytes))
    {
        return Ok(Some((due, both.into())));
    }

    drop(due);
    sometimes!("nexus: call waits for memory or a connection");
    let reservations = [
        connection_quota.reserve(&tenant, connections).await,
        memory.reserve(&tenant, bytes).await,
    ];

    let queues = &node.state().nexus.calls;
    if queues.is_blocked(&call.destination(), node.now()) {
        return Err(Error::Unavailable(
            "the circuit breaker has opened meanwhile".into(),
        ));
    }
    Ok(read()?.map(|due| (due, reservations)))
}

/// Fails if the call's entity is suspended, since its result could not be stored.
fn ensure_served<R: Runtime>(node: &Node<R>, call: &QueuedCall) -> Result<(), Error> {
    let shard = node.shard(call.group)?;
    let suspended = shard.suspended_entities().map_err(unreadable)?;
    let is_suspended = suspended
        .has(&call.row.namespace_id, &call.row.workflow_id)
        .map_err(unreadable)?;

    if is_suspended {
        return Err(Error::Unavailable("the workflow is on hold".into()));
    }
    Ok(())
}

/// Tells the destination's circuit breaker how a call went, and logs a warning if that opens it.
fn note_response<R: Runtime>(
    node: &Node<R>,
    call: &QueuedCall,
    namespace: &str,
    result: &NexusResult,
) {
    let failure = match &result.result {
        // No call was made.
        Some(Outcome::TimedOut(_)) => return,
        Some(Outcome::Retryable(failure)) => Some(failure),
        _ => None,
    };

    let queues = &node.state().nexus.calls;
    let has_breaker_opened = queues.responded(&call.destination(), failure.is_none(), node.now());
    if has_breaker_opened {
        let message = failure.map_or("", |failure| {
            &failure.message[..failure.message.floor_char_boundary(200)]
        });
        tracing::warn!(
            component = "nexus",
            "wf-namespace" = namespace,
            destination = redact::destination(&call.row.task_queue),
            error = message,
            "{} keeps failing, so calls to it pause (the circuit breaker is open)",
            if call.is_callback() {
                "a callback's server"
            } else {
                "a Nexus endpoint"
            },
        );
    }
}

/// Proposes the result of a call until it is stored or no longer wanted. Only the proposal is retried and not the call, whose handler
/// may not be idempotent.
async fn propose_result<R: Runtime>(
    node: &Node<R>,
    call: &QueuedCall,
    mut ended: AttemptResult,
) -> Result<(), Error> {
    let row = &call.row;
    let mut backoff = Backoff::new(PROPOSE_AGAIN_FIRST.get(), PROPOSE_AGAIN_MAX.get());

    while node.state().nexus.calls.is_wanted(call) {
        let command = Command {
            namespace_id: row.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
            op: Some(Op::EndNexusAttempt(EndNexusAttempt {
                kind: row.kind,
                run_id: row.run_id.clone(),
                id: row.scheduled_event_id,
                attempt: row.attempt,
                result: Some(ended.result.clone()),
                token_source: ended.token_source.clone(),
            })),
            ..Command::default()
        };
        match propose::propose_here(node, call.group, command, Proposal::default()).await {
            Ok(_) | Err(Error::NamespaceNotFound(_)) => break,
            // Usually the row is gone. It stays if its entity was set aside during the call.
            Err(error @ Error::NotFound(_)) => return Err(error),
            // The result itself is refused, so a failure is proposed in its place.
            Err(Error::InvalidArgument(why)) => {
                let failure = final_call_error(format!("the response cannot be stored: {why}"));
                ended = mainstay_nexus::result(failure).into();
            }
            // Any other error is retried, unless the entity is suspended, and so could not store the result.
            Err(_) => ensure_served(node, call)?,
        }

        sometimes!("nexus: result proposed again");
        R::sleep(backoff.advance()).await;
    }
    Ok(())
}
