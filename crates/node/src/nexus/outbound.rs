//! Makes the calls that task rows ask for, and proposes their results.
//!
//! A row exists only after its entry is committed, and until the result of its attempt is. So a call may be made again after a failover, with
//! the same request id; only the first result counts.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{Command, EndNexusAttempt, NexusResult};
use mainstay_base::{Backoff, sometimes};
use mainstay_engine::Error;
use mainstay_engine::outbound::{self, Call};
use mainstay_nexus::failure::final_call_error;
use mainstay_runtime::{Instant, Runtime, Select2, select2};

use crate::nexus::{callbacks, operations};
use crate::node::Node;
use crate::routing::propose::{self, Proposal};
use crate::routing::{leader_calls, reads};
use crate::state::nexus::call_queues::QueuedCall;
use crate::unreadable;

const PROPOSE_AGAIN_FIRST: Duration = Duration::from_millis(50);
/// Also how long a call pauses that could not be made.
const PROPOSE_AGAIN_MAX: Duration = Duration::from_secs(3);

/// Runs until the node stops.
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

async fn carry_out<R: Runtime>(node: Node<R>, call: QueuedCall) {
    let attempted = leader_calls::led(&node, call.group, Box::pin(attempt(&node, &call)));
    let Select2::First(attempted) = select2(attempted, node.stopping()).await else { return };
    let queues = &node.state().nexus.calls;
    if queues.ended(&call) && attempted.is_err() {
        sometimes!("nexus: call put off without a result");
        node.sleep(PROPOSE_AGAIN_MAX).await;
        if node.state().leads(call.group) {
            queues.add(call.group, call.row);
        }
    }
}

/// An error if the row is to be looked at again.
async fn attempt<R: Runtime>(node: &Node<R>, call: &QueuedCall) -> Result<(), Error> {
    ensure_served(node, call)?;
    let read = node.shard(call.group)?.read(|store| outbound::read(store, &call.row));
    let Some(due) = read.map_err(unreadable)? else { return Ok(()) };
    let namespace = match reads::named_namespace(node, &call.row.namespace_id).await {
        Err(Error::NamespaceNotFound(_)) => return Ok(()),
        found => found?,
    };
    let begun = R::Instant::now();
    let result = match due {
        Call::Start(record, link) => operations::start(node, &namespace, &call.row, record, link).await?,
        Call::Cancel(record) => operations::cancel(node, &namespace, record).await?,
        Call::Callback(target, completion, close_ns) => {
            mainstay_nexus::result(callbacks::deliver(node, target, completion, close_ns).await)
        }
    };
    node.state().meter.nexus.called(&namespace.name, &call.row, result.result.as_ref(), begun.elapsed());
    note_response(node, call, &namespace.name, &result);
    sometimes!("nexus: call made but its result not yet proposed");
    propose_result(node, call, result).await
}

/// Nobody is called for an entity whose result could not be stored.
fn ensure_served<R: Runtime>(node: &Node<R>, QueuedCall { group, row, .. }: &QueuedCall) -> Result<(), Error> {
    let holds = node.shard(*group)?.isolated_entities().map_err(unreadable)?;
    if holds.has(&row.namespace_id, &row.workflow_id).map_err(unreadable)? {
        return Err(Error::Unavailable("the workflow is on hold".into()));
    }
    Ok(())
}

fn note_response<R: Runtime>(node: &Node<R>, call: &QueuedCall, namespace: &str, result: &NexusResult) {
    let failure = match &result.result {
        // Nobody was called.
        Some(Outcome::TimedOut(_)) => return,
        Some(Outcome::Retryable(failure)) => Some(failure),
        _ => None,
    };
    if node.state().nexus.calls.responded(&call.destination(), failure.is_none(), node.now()) {
        let message = failure.map_or("", |failure| &failure.message[..failure.message.floor_char_boundary(200)]);
        tracing::warn!(
            component = "nexus",
            "wf-namespace" = namespace,
            destination = call.row.task_queue,
            error = message,
            "{} keeps failing, so calls to it pause (the circuit breaker is open)",
            if call.is_callback() { "a callback's server" } else { "a Nexus endpoint" },
        );
    }
}

/// Retries the proposal and not the call, whose handler may not be idempotent.
async fn propose_result<R: Runtime>(node: &Node<R>, call: &QueuedCall, mut result: NexusResult) -> Result<(), Error> {
    let (row, mut backoff) = (&call.row, Backoff::new(PROPOSE_AGAIN_FIRST, PROPOSE_AGAIN_MAX));
    while node.state().nexus.calls.is_wanted(call) {
        let (kind, run_id, id, attempt) = (row.kind, row.run_id.clone(), row.scheduled_event_id, row.attempt);
        let command = Command {
            namespace_id: row.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
            op: Some(Op::EndNexusAttempt(EndNexusAttempt { kind, run_id, id, attempt, result: Some(result.clone()) })),
            ..Command::default()
        };
        match propose::propose_here(node, call.group, command, Proposal::default()).await {
            Ok(_) | Err(Error::NotFound(_) | Error::NamespaceNotFound(_)) => break,
            Err(Error::InvalidArgument(why)) => {
                result = mainstay_nexus::result(final_call_error(format!("the response cannot be stored: {why}")));
            }
            Err(_) => ensure_served(node, call)?,
        }
        sometimes!("nexus: result proposed again");
        R::sleep(backoff.advance()).await;
    }
    Ok(())
}
