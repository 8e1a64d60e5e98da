//! Delivers messages between shards: proposes a shard's messages at their destination, and the outcomes back at the
//! source.
//!
//! All messages from one shard to another travel in order, in batches, one batch at a time. They are sent again until
//! they are acknowledged. The engine's `messages` module explains why none is executed twice. Low-water marks travel
//! with the next batch, or by themselves after a pause.
//!
//! This module does not know what the messages mean.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{
    AcknowledgeMessages, AcknowledgedMessage, Command, DeliverMessages, reply,
};
use mainstay_api::record::entity_message::Body;
use mainstay_api::record::{EntityMessage, MessageOutcome};
use mainstay_base::{Backoff, Knob, features, sometimes};
use mainstay_engine::{EntityKey, Error, MessageId};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::is_deferred;
use prost::Message;

use crate::metrics::message_operation;
use crate::node::Node;
use crate::routing::{full_disks, propose};
use crate::state::outbox::Batch;

const BATCH_BYTES: Knob<usize> = Knob::new("outbox: bytes of a batch", 1 << 20, &[64, 1_024]);

/// If there are no messages, low-water marks are sent after this pause.
const LOW_WATER_MARKS_AFTER: Knob<Duration> = Knob::near(
    "leader outbox: low water marks after",
    Duration::from_secs(10),
);
const BACKOFF: Knob<Backoff> = Knob::new(
    "leader outbox: backoff",
    Backoff::new(Duration::from_millis(20), Duration::from_secs(5)),
    &[Backoff::new(
        Duration::from_millis(5),
        Duration::from_millis(100),
    )],
);

/// What delivery needs to know of a message after it was sent.
struct Envelope {
    id: MessageId,
    sender: EntityKey,
    receiver: EntityKey,
}

impl Envelope {
    fn of(id: MessageId, message: &EntityMessage) -> Self {
        let key = |namespace_id: &str, workflow_id: &str| EntityKey {
            namespace_id: namespace_id.to_owned(),
            workflow_id: workflow_id.to_owned(),
        };
        let sender = key(&message.source_namespace_id, &message.source_workflow_id);
        Self {
            id,
            sender,
            receiver: key(&message.namespace_id, &message.workflow_id),
        }
    }
}

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>, source: u32) {
    let mut tell_low_water_marks = false;
    while node.until_released().await {
        let Some(state) = node.state().group(source) else {
            return;
        };
        let added = state.outbox.added.notified();
        for destination in state.outbox.begin(tell_low_water_marks) {
            R::spawn_supervised(
                "outbox delivery",
                drain(node.clone(), source, destination, tell_low_water_marks),
            );
        }
        tell_low_water_marks = node
            .within(R::Instant::now() + LOW_WATER_MARKS_AFTER.get(), added)
            .await
            .is_none();
    }
}

/// Delivers to one group until nothing is left.
async fn drain<R: Runtime>(
    node: Node<R>,
    source: u32,
    destination: u32,
    tell_low_water_marks: bool,
) {
    let mut backoff = BACKOFF.get();
    while node.until_released().await {
        let Some(state) = node.state().group(source) else {
            return;
        };
        let Some(batch) = state.outbox.next(destination, tell_low_water_marks) else {
            return;
        };
        match exchange(&node, source, destination, batch).await {
            Ok(()) => {
                backoff = BACKOFF.get();
                continue;
            }
            Err(error) => tracing::warn!(
                component = "outbox",
                "shard-id" = source,
                destination,
                %error,
                "messages were not delivered, and will be tried again"
            ),
        }
        sometimes!("outbox: delivery retried");
        // Whatever the error was, the message must arrive. So the delivery tries again.
        node.sleep(backoff.advance()).await;
    }
}

/// Proposes one batch at the destination, and its outcomes at the source.
async fn exchange<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    batch: Batch,
) -> Result<(), Error> {
    let (envelopes, messages) = read(node, source, destination, &batch.ids)?;
    if envelopes.is_empty() && batch.floors.is_empty() {
        return Ok(());
    }
    let starts_run = |message: &EntityMessage| {
        matches!(
            message.body,
            Some(Body::StartScheduled(_) | Body::StartChild(_))
        )
    };
    // The source needs room too, since a schedule sends its next start when one is answered.
    if messages.iter().any(starts_run)
        && ![source, destination]
            .iter()
            .all(|group| full_disks::has_room(node, || *group))
    {
        sometimes!("outbox: start waits for room on the disk");
        drop(messages);
        node.sleep(full_disks::RETRY_AFTER.get()).await;
        return Ok(());
    }
    let operations: Vec<_> = messages
        .iter()
        .map(|message| message_operation(message.body.as_ref()))
        .collect();
    let (begun, tasks) = (R::Instant::now(), &node.state().meter.tasks);
    sometimes!(!messages.is_empty(), "outbox: about to deliver");
    let floors = batch.floors.clone();
    let deliver = Op::DeliverMessages(DeliverMessages { floors, messages });
    let reply = propose::propose(
        node,
        destination,
        Command {
            op: Some(deliver),
            ..Command::default()
        },
    )
    .await;
    if reply.is_err() {
        operations
            .iter()
            .for_each(|operation| tasks.failed(operation));
    }
    let reply = reply?;
    if let Some(state) = node.state().group(source) {
        state.outbox.told(destination, &batch.floors);
    }
    let Some(reply::Reply::MessageOutcomes(answered)) = reply.reply else {
        return Err(Error::Internal("unexpected response to a delivery".into()));
    };
    debug_assert_eq!(
        answered.outcomes.len(),
        envelopes.len(),
        "an outcome is found by the place of its message"
    );
    // A message without an outcome did not fit into the entry, which the first one always does. Or it belongs to another shard now, or
    // soon. The table of slots tells where to send it next.
    let moved = answered
        .outcomes
        .first()
        .is_some_and(|outcome| outcome.outcome.is_none());
    let mut executed = Vec::new();
    for (envelope, outcome) in envelopes.into_iter().zip(answered.outcomes) {
        if is_deferred(&outcome) {
            sometimes!("outbox: message parked for a receiver on hold");
            park(
                node,
                source,
                destination,
                envelope.id,
                Some(envelope.receiver),
            );
        } else if outcome.outcome.is_some() {
            executed.push((envelope, outcome));
        }
    }
    if !executed.is_empty() {
        sometimes!("outbox: delivered but not yet acknowledged");
        acknowledge(node, source, destination, executed).await?;
        let took = R::Instant::now() - begun;
        operations
            .iter()
            .for_each(|operation| tasks.done(operation, took, None));
    }
    sometimes!(moved, "outbox: receiver moved to another shard");
    if moved { Err(Error::Moved) } else { Ok(()) }
}

/// Proposes the outcomes of messages at their source.
async fn acknowledge<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    executed: Vec<(Envelope, MessageOutcome)>,
) -> Result<(), Error> {
    let acknowledged = |(envelope, outcome): (Envelope, MessageOutcome)| {
        let (source_slot, sequence) = (u32::from(envelope.id.source_slot), envelope.id.sequence);
        (
            envelope,
            AcknowledgedMessage {
                source_slot,
                sequence,
                outcome: Some(outcome),
            },
        )
    };
    let (envelopes, messages): (Vec<_>, Vec<_>) = executed.into_iter().map(acknowledged).unzip();
    let senders: BTreeSet<EntityKey> = envelopes
        .iter()
        .map(|envelope| envelope.sender.clone())
        .collect();
    let acknowledge = Op::AcknowledgeMessages(AcknowledgeMessages { messages });
    let mut command = Command {
        op: Some(acknowledge),
        ..Command::default()
    };
    node.state().updates.attach_of(&mut command, &senders);
    propose::propose(node, source, command).await?;
    // An isolated sender has not taken its outcomes, so its messages are still in the outbox.
    let isolated = node
        .shard(source)?
        .isolated_entities()
        .map_err(crate::unreadable)?;
    for Envelope { id, sender, .. } in envelopes {
        if isolated
            .has(&sender.namespace_id, &sender.workflow_id)
            .map_err(crate::unreadable)?
        {
            park(node, source, destination, id, None);
        }
    }
    Ok(())
}

/// Parks a message, and sees to it that it is tried again.
fn park<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    id: MessageId,
    receiver: Option<EntityKey>,
) {
    let Some(backoff) = node
        .state()
        .group(source)
        .and_then(|state| state.outbox.park(destination, id, receiver))
    else {
        return;
    };
    let node = node.clone();
    R::spawn_supervised("outbox retry", async move {
        node.sleep(backoff).await;
        if let Some(state) = node.state().group(source) {
            state.outbox.unpark(destination);
        }
    });
}

/// The messages of a batch, as far as they fit, still exist, and are not behind a parked one.
fn read<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    ids: &[MessageId],
) -> Result<(Vec<Envelope>, Vec<EntityMessage>), Error> {
    let (shard, Some(state)) = (node.shard(source)?, node.state().group(source)) else {
        return Err(Error::Moved);
    };
    let blocked = state.outbox.blocked(destination);
    let (mut envelopes, mut messages, mut bytes) = (Vec::new(), Vec::with_capacity(ids.len()), 0);
    for id in ids {
        let Some(message) = shard.message(*id).map_err(crate::unreadable)? else {
            // The message was acknowledged while the outbox was loaded.
            state.outbox.removed(*id);
            continue;
        };
        let envelope = Envelope::of(*id, &message);
        if blocked.contains(&envelope.receiver) {
            park(node, source, destination, *id, None);
            continue;
        }
        bytes += message.encoded_len();
        if bytes > BATCH_BYTES.get() && !messages.is_empty() {
            sometimes!("outbox: batch cut at its byte limit");
            break;
        }
        // At earlier levels each answer to a backfill's start makes up to 500 more, so an entry must have only one.
        let is_last = matches!(&message.body, Some(Body::StartScheduled(start)) if start.by.is_none())
            && node.level().now() < features::PACED_WORK;
        envelopes.push(envelope);
        messages.push(message);
        if is_last {
            break;
        }
    }
    Ok((envelopes, messages))
}
