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
use mainstay_runtime::{Instant, Runtime, select2};
use mainstay_shard::is_deferred;
use prost::Message;

use crate::leader::cache_check;
use crate::metrics::message_operation;
use crate::node::Node;
use crate::routing::{full_disks, propose};
use crate::state::group::outbox::{Batch, Outbox};
use crate::state::unapplied::ids_of;

/// The most bytes of messages in one batch. A larger message travels by itself.
const BATCH_BYTES: Knob<usize> = Knob::new("outbox: bytes of a batch", 1 << 20, &[64, 1_024]);

/// If there are no messages, low-water marks are sent after this pause.
const LOW_WATER_MARKS_AFTER: Knob<Duration> = Knob::near(
    "leader outbox: low water marks after",
    Duration::from_secs(10),
);
/// The pauses between the attempts of a delivery that fails.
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

/// The messages of a batch, as they are sent.
#[derive(Default)]
struct Delivery {
    envelopes: Vec<Envelope>,
    messages: Vec<EntityMessage>,
    /// The message at which reading has stopped because it has no row.
    missing: Option<MessageId>,
}

/// Runs `action` on the outbox of a shard under the group's lock, once its messages are filed by the newest table of slots.
fn with_outbox<R: Runtime, T: Default>(
    node: &Node<R>,
    source: u32,
    action: impl FnOnce(&mut Outbox) -> T,
) -> T {
    let Some(mut locked) = node.state().lock_group(source) else {
        return T::default();
    };
    let outbox = locked.outbox_mut();
    outbox.refile(node.state().slots.placement());
    action(outbox)
}

/// Starts a delivery for each destination that has something to get, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>, source: u32) {
    let Some(state) = node.state().group(source) else {
        return;
    };
    // Low-water marks tell a destination which messages are acknowledged for good. They travel with the next batch,
    // or by themselves after a pause without changes, which sets this flag.
    let mut tell_low_water_marks = false;

    // The loop pauses while the cluster is held, as after a restore.
    while node.until_released().await {
        // A split gives some messages another destination.
        let changed = select2(
            state.outbox_changed.notified(),
            node.state().slots.changed.notified(),
        );

        for destination in with_outbox(&node, source, |outbox| {
            outbox.begin_deliveries(tell_low_water_marks)
        }) {
            R::spawn_supervised(
                "outbox delivery",
                drain(node.clone(), source, destination, tell_low_water_marks),
            );
        }

        let pause_ends = R::Instant::now() + LOW_WATER_MARKS_AFTER.get();
        tell_low_water_marks = node.within(pause_ends, changed).await.is_none();
    }
}

/// Delivers the messages of `source` to one group until nothing is left. With `tell_low_water_marks`, the marks are
/// sent even without a message. Delivery pauses while the cluster is held, as after a restore.
async fn drain<R: Runtime>(
    node: Node<R>,
    source: u32,
    destination: u32,
    tell_low_water_marks: bool,
) {
    let mut backoff = BACKOFF.get();
    while node.until_released().await {
        let batch = with_outbox(&node, source, |outbox| {
            outbox.next_batch(destination, tell_low_water_marks)
        });
        let Some(batch) = batch else { return };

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

/// Proposes one batch at the destination, and its outcomes at the source. After an error the caller backs off; after
/// a success it takes the next batch, which has the messages again that were not acknowledged.
///
/// The batch also carries *low-water marks*, which tell the destination which messages are acknowledged for good.
async fn exchange<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    batch: Batch,
) -> Result<(), Error> {
    let Delivery {
        envelopes,
        messages,
        missing,
    } = read(node, source, destination, &batch.ids)?;

    // `missing` is the id of a message whose row was not found. If that is the first one, nothing is sent, since no
    // later message may overtake it. Usually the entry that deleted the row is just being applied, which settles it.
    if let Some(id) = missing.filter(|_| messages.is_empty()) {
        let is_settled = Box::pin(cache_check::check_missing_message(node, source, id)).await;

        // Otherwise the replica is being replaced or the cache reloaded. The error makes the delivery back off.
        return if is_settled {
            Ok(())
        } else {
            Err(Error::Moved)
        };
    }
    if envelopes.is_empty() && batch.low_water_marks.is_empty() {
        return Ok(());
    }

    let starts_run = |message: &EntityMessage| {
        matches!(
            message.body,
            Some(Body::StartScheduled(_) | Body::StartChild(_))
        )
    };
    // New runs wait while a disk is full. The source needs room too, since a schedule sends its next start when one
    // is answered.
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

    // Propose the messages at the destination.
    let meter = &node.state().meter.tasks;
    let tasks: Vec<_> = messages
        .iter()
        .map(|message| {
            let operation = message_operation(message.body.as_ref());
            meter.of(
                &node.state().registry,
                &message.source_namespace_id,
                operation,
            )
        })
        .collect();
    let begun = R::Instant::now();
    sometimes!(!messages.is_empty(), "outbox: about to deliver");
    let floors = batch.low_water_marks.clone();
    let deliver = Op::DeliverMessages(DeliverMessages {
        floors,
        messages,
        ..DeliverMessages::default()
    });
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
        for task in &tasks {
            task.failed();
        }
    }
    let reply = reply?;

    // The destination has taken the marks, so they are not sent again.
    with_outbox(node, source, |outbox| {
        outbox.marks_told(destination, &batch.low_water_marks)
    });

    let Some(reply::Reply::MessageOutcomes(delivered)) = reply.reply else {
        return Err(Error::Internal("unexpected response to a delivery".into()));
    };
    debug_assert_eq!(
        delivered.outcomes.len(),
        envelopes.len(),
        "an outcome is found by the place of its message"
    );

    // A message has no outcome if it did not fit into the entry, or if its receiver's slot has moved or is moving. The
    // first message always fits, so for it only a move remains. The table of slots tells where to send it next.
    let moved = delivered
        .outcomes
        .first()
        .is_some_and(|outcome| outcome.outcome.is_none());

    // A message is deferred if its receiver is suspended, as after a failure in apply or in a held namespace. It is
    // then parked, that is held back and sent again after a pause. One that has no outcome stays pending.
    let mut executed = Vec::new();
    for (envelope, outcome) in envelopes.into_iter().zip(delivered.outcomes) {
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

    // Propose the outcomes at the source, which deletes the messages.
    if !executed.is_empty() {
        sometimes!("outbox: delivered but not yet acknowledged");
        acknowledge(node, source, destination, executed).await?;
        let took = R::Instant::now() - begun;
        for task in &tasks {
            task.done(took, None);
        }
    }

    sometimes!(moved, "outbox: receiver moved to another shard");
    if moved { Err(Error::Moved) } else { Ok(()) }
}

/// Proposes the outcomes of messages at their source shard, which hands them to the senders and deletes the messages.
async fn acknowledge<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    executed: Vec<(Envelope, MessageOutcome)>,
) -> Result<(), Error> {
    let acknowledged = |(envelope, outcome): (Envelope, MessageOutcome)| {
        let source_slot = u32::from(envelope.id.source_slot);
        let sequence = envelope.id.sequence;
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
    // An outcome may change its sender's run, so apply must know of the speculative tasks in the leader's memory.
    // One that starts later waits until the outcomes are applied.
    let unapplied = node.state().unapplied.list(senders.iter().map(ids_of));
    node.state().updates.attach_of(&mut command, &senders);
    propose::propose(node, source, command).await?;
    drop(unapplied);

    // A sender that is suspended, as after a failure in apply, has not taken its outcomes, so its messages are still in
    // the outbox. They are parked, that is held back for a pause, or they would be delivered again at once. `None`
    // parks only that message, and not the later ones for its receiver.
    let suspended = node
        .shard(source)?
        .suspended_entities()
        .map_err(crate::unreadable)?;
    for Envelope { id, sender, .. } in envelopes {
        if suspended
            .has(&sender.namespace_id, &sender.workflow_id)
            .map_err(crate::unreadable)?
        {
            park(node, source, destination, id, None);
        }
    }
    Ok(())
}

/// Parks a message: deliveries pass over it until it is retried. With a `receiver`, all later messages for that entity
/// are parked too, which keeps their order. The first parked message of a destination starts a task that has them all
/// retried after a pause.
fn park<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    id: MessageId,
    receiver: Option<EntityKey>,
) {
    let Some(backoff) = with_outbox(node, source, |outbox| {
        outbox.park(destination, id, receiver)
    }) else {
        return;
    };

    let node = node.clone();
    R::spawn_supervised("outbox retry", async move {
        node.sleep(backoff).await;
        with_outbox(&node, source, |outbox| outbox.unpark(destination));
        if let Some(state) = node.state().group(source) {
            state.outbox_changed.notify_one();
        }
    });
}

/// Reads the messages of a batch, up to its byte limit or the first one whose row is missing. A message is parked
/// (held back for a retry) instead if an earlier one for its receiver is.
fn read<R: Runtime>(
    node: &Node<R>,
    source: u32,
    destination: u32,
    ids: &[MessageId],
) -> Result<Delivery, Error> {
    let shard = node.shard(source)?;
    let blocked = with_outbox(node, source, |outbox| outbox.blocked_receivers(destination));
    let mut delivery = Delivery::default();
    let mut bytes = 0;

    for id in ids {
        // It is not passed over: if the replica is being replaced it still exists, and later messages must not overtake it.
        let Some(message) = shard.message(*id).map_err(crate::unreadable)? else {
            delivery.missing = Some(*id);
            break;
        };

        let envelope = Envelope::of(*id, &message);
        if blocked.contains(&envelope.receiver) {
            park(node, source, destination, *id, None);
            continue;
        }

        bytes += message.encoded_len();
        if bytes > BATCH_BYTES.get() && !delivery.messages.is_empty() {
            sometimes!("outbox: batch cut at its byte limit");
            break;
        }

        // Below this feature level, the answer to a start of a schedule's backfill makes up to 500 more starts. So such
        // a start ends the batch.
        let is_last = matches!(&message.body, Some(Body::StartScheduled(start)) if start.by.is_none())
            && node.level().now() < features::PACED_WORK;
        delivery.envelopes.push(envelope);
        delivery.messages.push(message);
        if is_last {
            break;
        }
    }
    Ok(delivery)
}
