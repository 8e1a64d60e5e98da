//! Messages of one shard that other shards have not acknowledged yet, by destination.
//!
//! The shard's rows are the truth. Memory holds only the ids, which applying entries reports.
//!
//! A destination remembers which messages it executed, so that it executes none twice. The *low-water mark* of a source
//! slot tells it what it may forget: every message below the mark is acknowledged. The destination does not execute
//! messages below the mark, so a mark must never pass a message that still waits here. Three rules see to that:
//!
//! - All messages are filed by one table of slots, which the outbox keeps. [`Outbox::refile`] changes the table and moves
//!   the messages in one step, so no destination's mark is computed from a part of its messages.
//! - Nothing is delivered before all rows are loaded.
//! - Only an applied entry removes a message. A row that cannot be found proves nothing: the replica may be being replaced.
//!
//! A message whose sender or receiver is suspended (`mainstay_shard::SuspendedEntities`) is *parked*, so that it holds up no
//! others. Parked messages are tried again with backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log::MessageFloor;
use mainstay_base::{Backoff, Knob, sometimes};
use mainstay_engine::{EntityKey, MessageId};
use mainstay_shard::Placement;

/// The most messages in one batch.
const BATCH_MESSAGES: Knob<usize> = Knob::new("outbox: messages of a batch", 256, &[1, 3]);
/// The most low-water marks in one batch.
const BATCH_LOW_WATER_MARKS: Knob<usize> =
    Knob::new("outbox: low-water marks of a batch", 1_024, &[1, 3]);
/// The first pause before parked messages are retried.
const PARKED_FIRST: Knob<Duration> =
    Knob::near("state outbox: parked first", Duration::from_millis(20));
/// The longest pause before parked messages are retried.
const PARKED_MAX: Knob<Duration> = Knob::near("state outbox: parked max", Duration::from_secs(5));

/// A message's sequence, then its source slot. Messages are delivered in this order.
type DeliveryOrder = (u64, u16);

fn delivery_order(id: MessageId) -> DeliveryOrder {
    (id.sequence, id.source_slot)
}

fn id_at(&(sequence, source_slot): &DeliveryOrder) -> MessageId {
    MessageId {
        source_slot,
        sequence,
    }
}

/// The outbox of one shard, as far as delivery needs it.
pub(crate) struct Outbox {
    /// One channel for each destination group.
    channels: BTreeMap<u32, Channel>,
    /// The table by which the messages are filed. The node may know a newer one.
    placement: Arc<Placement>,
    /// Whether all messages in the shard's rows are here. Nothing is delivered before: a newer message could be acknowledged
    /// first, and the low-water mark would pass the older ones.
    is_loaded: bool,
}

/// Messages to one group.
#[derive(Default)]
struct Channel {
    /// The messages that the next batches take.
    pending: BTreeSet<DeliveryOrder>,
    parked: ParkedMessages,
    /// The pending and the parked messages once more, by source slot.
    slots: BTreeMap<u16, SourceSlot>,
    /// Low-water marks that the destination does not know yet.
    low_water_marks: BTreeMap<u16, u64>,
    /// Whether a task delivers to this group.
    is_busy: bool,
}

/// The messages of a channel that wait for a suspended sender or receiver.
#[derive(Default)]
struct ParkedMessages {
    /// They stay in `Channel::slots`, and hold the low-water marks back.
    messages: BTreeSet<DeliveryOrder>,
    /// Receivers with a parked message that they have not executed. Their later messages are parked behind it.
    receivers: BTreeSet<EntityKey>,
    /// The pauses between retries. `None` until a message is parked.
    backoff: Option<Backoff>,
    /// Whether the pause is over, so that the messages join the next batch.
    is_over: bool,
}

impl ParkedMessages {
    fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.receivers.is_empty()
    }
}

/// The unacknowledged messages from one source slot to one destination.
#[derive(Default)]
struct SourceSlot {
    /// The slot of each message's receiver, by the message's sequence.
    receiver_slots: BTreeMap<u64, u16>,
    /// The highest acknowledged sequence.
    settled: u64,
}

impl SourceSlot {
    fn lowest_sequence(&self) -> Option<u64> {
        self.receiver_slots.keys().next().copied()
    }
}

impl Channel {
    /// Whether there is something to deliver.
    fn has_work(&self, tell_low_water_marks: bool) -> bool {
        let has_marks_to_tell = tell_low_water_marks && !self.low_water_marks.is_empty();
        !self.pending.is_empty() || self.parked.is_over || has_marks_to_tell
    }

    /// Whether a message is pending or parked.
    fn contains(&self, id: MessageId) -> bool {
        let order = delivery_order(id);
        self.pending.contains(&order) || self.parked.messages.contains(&order)
    }

    /// Adds a message as pending, unless it is parked, and holds its low-water mark back.
    fn add(&mut self, id: MessageId, receiver_slot: u16) {
        if !self.parked.messages.contains(&delivery_order(id)) {
            self.pending.insert(delivery_order(id));
        }
        let slot = self.slots.entry(id.source_slot).or_default();
        slot.receiver_slots.insert(id.sequence, receiver_slot);

        // Entries are applied while a leader loads its outbox, so an acknowledgement may have set a mark beyond this message.
        if let Some(mark) = self.low_water_marks.get_mut(&id.source_slot) {
            *mark = id.sequence.min(*mark);
        }
    }

    /// Removes a message that will never be sent again, and raises the low-water mark of its source slot as far as the
    /// remaining messages allow. The mark tells the destination that every lower sequence is acknowledged.
    fn settle(&mut self, id: MessageId) {
        let order = delivery_order(id);
        if !self.pending.remove(&order) && !self.parked.messages.remove(&order) {
            return;
        }
        debug_assert!(
            !self.contains(id),
            "a message is pending or parked, not both"
        );

        let Some(slot) = self.slots.get_mut(&id.source_slot) else {
            return;
        };
        let was_counted = slot.receiver_slots.remove(&id.sequence).is_some();
        debug_assert!(
            was_counted,
            "a message holds back its low-water mark until it is removed"
        );
        slot.settled = slot.settled.max(id.sequence);

        // The mark is the lowest sequence that still waits. If none does, it lies behind all acknowledged ones.
        let mark = slot.lowest_sequence().unwrap_or(slot.settled + 1);
        self.low_water_marks.insert(id.source_slot, mark);
        if slot.receiver_slots.is_empty() {
            self.slots.remove(&id.source_slot);
        }
    }

    /// Takes out the messages whose receivers' hash slots have moved to another shard, and returns each with that slot.
    /// They are not acknowledged, so the low-water marks, below which all messages are acknowledged, stay as they are.
    fn take_moved(&mut self, has_moved: impl Fn(u16) -> bool) -> Vec<(MessageId, u16)> {
        let mut moved = Vec::new();
        for (&source_slot, slot) in &mut self.slots {
            let taken = slot
                .receiver_slots
                .extract_if(.., |_, receiver_slot| has_moved(*receiver_slot));
            moved.extend(taken.map(|(sequence, receiver_slot)| {
                (
                    MessageId {
                        source_slot,
                        sequence,
                    },
                    receiver_slot,
                )
            }));
        }
        self.slots.retain(|_, slot| !slot.receiver_slots.is_empty());

        for (id, _) in &moved {
            self.pending.remove(&delivery_order(*id));
            self.parked.messages.remove(&delivery_order(*id));
        }
        moved
    }

    /// Checks the invariant of the low-water marks, in debug builds.
    fn assert_marks_pass_no_message(&self) {
        debug_assert_eq!(
            self.pending.len() + self.parked.messages.len(),
            self.slots
                .values()
                .map(|slot| slot.receiver_slots.len())
                .sum::<usize>(),
            "exactly the pending and the parked messages hold back low-water marks"
        );
        debug_assert!(
            self.slots
                .iter()
                .all(|(number, slot)| self.low_water_marks.get(number).copied()
                    <= slot.lowest_sequence()),
            "the destination would not execute a message below its low-water mark"
        );
    }
}

/// The messages and low-water marks of one proposal. Its marks stay right whatever happens to the outbox afterwards, since
/// new messages get higher sequences.
pub(crate) struct Batch {
    pub(crate) ids: Vec<MessageId>,
    pub(crate) low_water_marks: Vec<MessageFloor>,
}

impl Outbox {
    pub(super) fn new(placement: Arc<Placement>) -> Self {
        Self {
            channels: BTreeMap::new(),
            placement,
            is_loaded: false,
        }
    }

    /// Forgets all messages and marks. Deliveries that are under way end at their next batch.
    pub(super) fn clear(&mut self) {
        self.is_loaded = false;
        for channel in self.channels.values_mut() {
            *channel = Channel {
                is_busy: channel.is_busy,
                ..Channel::default()
            };
        }
    }

    /// Records that all messages in the shard's rows were added, so that deliveries may begin.
    pub(super) fn set_loaded(&mut self) {
        self.is_loaded = true;
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Files a message for an entity in this slot. Does nothing if it is here already.
    pub(super) fn add(&mut self, id: MessageId, receiver_slot: u16) {
        let destination = self.placement.group_of(receiver_slot);
        self.channels
            .entry(destination)
            .or_default()
            .add(id, receiver_slot);
    }

    /// Removes a message whose row an applied entry has deleted.
    pub(super) fn remove(&mut self, id: MessageId) {
        for channel in self.channels.values_mut() {
            channel.settle(id);
        }
    }

    /// Files all messages by another table of slots.
    pub(crate) fn refile(&mut self, placement: Arc<Placement>) {
        if Arc::ptr_eq(&self.placement, &placement) {
            return;
        }

        let mut moved = Vec::new();
        for (destination, channel) in &mut self.channels {
            moved.extend(channel.take_moved(|slot| placement.group_of(slot) != *destination));
        }
        sometimes!(!moved.is_empty(), "split: messages refiled for a new shard");

        self.placement = placement;
        for (id, receiver_slot) in moved {
            self.add(id, receiver_slot);
        }
    }

    /// The groups to which a delivery must start. They count as busy from now on.
    pub(crate) fn begin_deliveries(&mut self, tell_low_water_marks: bool) -> Vec<u32> {
        let mut destinations = Vec::new();
        if !self.is_loaded {
            return destinations;
        }

        for (destination, channel) in &mut self.channels {
            if channel.has_work(tell_low_water_marks) && !channel.is_busy {
                channel.is_busy = true;
                destinations.push(*destination);
            }
        }
        destinations
    }

    /// The next batch of messages for a group. `None` ends the delivery, and the group no longer counts as busy.
    ///
    /// A low-water mark tells the destination that all earlier messages of a source slot are acknowledged. With
    /// `tell_low_water_marks`, marks that it does not know yet are worth a batch even without messages. The messages
    /// stay pending until they are acknowledged.
    pub(crate) fn next_batch(
        &mut self,
        destination: u32,
        tell_low_water_marks: bool,
    ) -> Option<Batch> {
        let channel = self.channels.get_mut(&destination)?;
        channel.assert_marks_pass_no_message();

        // Messages that were parked for a suspended sender or receiver come back when their pause is over. That happens
        // only between two batches, when no later message is under way that could overtake them.
        if std::mem::take(&mut channel.parked.is_over) {
            channel.pending.append(&mut channel.parked.messages);
            channel.parked.receivers.clear();
        }

        // Nothing is sent until all messages are loaded from the shard's rows, or a mark could pass an older message.
        if !self.is_loaded || !channel.has_work(tell_low_water_marks) {
            if channel.parked.is_empty() {
                channel.parked.backoff = None;
            }
            channel.is_busy = false;
            return None;
        }

        sometimes!(
            channel.pending.len() > BATCH_MESSAGES.get(),
            "outbox: batch cut at its message limit"
        );
        let ids = channel.pending.iter().take(BATCH_MESSAGES.get());
        let marks = channel
            .low_water_marks
            .iter()
            .take(BATCH_LOW_WATER_MARKS.get());
        Some(Batch {
            ids: ids.map(id_at).collect(),
            low_water_marks: marks
                .map(|(&slot, &sequence)| MessageFloor {
                    source_slot: u32::from(slot),
                    sequence,
                })
                .collect(),
        })
    }

    /// Parks a message, and with a `receiver` all later ones for it. If it is the first, returns after how long to call
    /// [`Outbox::unpark`].
    pub(crate) fn park(
        &mut self,
        destination: u32,
        id: MessageId,
        receiver: Option<EntityKey>,
    ) -> Option<Duration> {
        let Channel {
            pending, parked, ..
        } = self.channels.get_mut(&destination)?;
        let is_first = parked.is_empty();
        parked.messages.insert(pending.take(&delivery_order(id))?);
        parked.receivers.extend(receiver);

        is_first.then(|| {
            parked
                .backoff
                .get_or_insert(Backoff::new(PARKED_FIRST.get(), PARKED_MAX.get()))
                .advance()
        })
    }

    /// Lets the parked messages join the next batch.
    pub(crate) fn unpark(&mut self, destination: u32) {
        if let Some(channel) = self.channels.get_mut(&destination) {
            channel.parked.is_over = true;
        }
    }

    /// The receivers whose messages must be parked instead of sent.
    pub(crate) fn blocked_receivers(&self, destination: u32) -> BTreeSet<EntityKey> {
        let channel = self.channels.get(&destination);
        channel
            .map(|channel| channel.parked.receivers.clone())
            .unwrap_or_default()
    }

    /// Records that the destination has taken these low-water marks, so that they are not sent again. A mark that has
    /// changed since it was sent stays.
    pub(crate) fn marks_told(&mut self, destination: u32, low_water_marks: &[MessageFloor]) {
        let Some(channel) = self.channels.get_mut(&destination) else {
            return;
        };
        for mark in low_water_marks {
            if let Ok(slot) = u16::try_from(mark.source_slot)
                && channel.low_water_marks.get(&slot) == Some(&mark.sequence)
            {
                channel.low_water_marks.remove(&slot);
            }
        }
    }

    /// Whether a message is pending or parked.
    pub(crate) fn contains(&self, id: MessageId) -> bool {
        self.channels.values().any(|channel| channel.contains(id))
    }

    /// All messages that are pending or parked.
    pub(crate) fn ids(&self) -> BTreeSet<MessageId> {
        let channels = self.channels.values();
        channels
            .flat_map(|channel| channel.pending.iter().chain(&channel.parked.messages))
            .map(id_at)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::split_record::Phase;
    use mainstay_api::record::{SplitRecord, SplitsRecord};

    use super::*;

    const IN_SHARD_1: u16 = 0;
    const IN_SHARD_2: u16 = 10_000;
    /// A slot of shard 1 that [`after_split`] gives to shard 3.
    const MOVING: u16 = 5_000;

    fn outbox() -> Outbox {
        Outbox::new(Arc::new(Placement::of(2, &SplitsRecord::default())))
    }

    fn after_split() -> Arc<Placement> {
        let split = SplitRecord {
            source: 1,
            target: 3,
            from: 4_096,
            to: 8_192,
            phase: Phase::Served as i32,
            ..SplitRecord::default()
        };
        Arc::new(Placement::of(
            2,
            &SplitsRecord {
                shards: 2,
                splits: vec![split],
            },
        ))
    }

    fn id(source_slot: u16, sequence: u64) -> MessageId {
        MessageId {
            source_slot,
            sequence,
        }
    }

    fn low_water_marks(batch: &Batch) -> Vec<(u32, u64)> {
        batch
            .low_water_marks
            .iter()
            .map(|mark| (mark.source_slot, mark.sequence))
            .collect()
    }

    #[test]
    fn nothing_is_delivered_before_the_older_messages_are_loaded() {
        let mut outbox = outbox();
        outbox.set_loaded();
        outbox.clear();
        outbox.add(id(7, 100), IN_SHARD_1);
        assert_eq!(
            outbox.begin_deliveries(true),
            [0; 0],
            "the shard may have older messages"
        );
        outbox.add(id(7, 5), IN_SHARD_1);
        outbox.set_loaded();
        assert_eq!(outbox.begin_deliveries(false), [1]);
        let batch = outbox.next_batch(1, false).expect("two are pending");
        assert_eq!(batch.ids, [id(7, 5), id(7, 100)]);
    }

    #[test]
    fn low_water_mark_passes_no_message_that_is_loaded_after_an_acknowledgement() {
        let mut outbox = outbox();
        [100, 5]
            .into_iter()
            .for_each(|sequence| outbox.add(id(7, sequence), IN_SHARD_1));
        outbox.remove(id(7, 5));
        outbox.add(id(7, 6), IN_SHARD_1);
        outbox.set_loaded();
        assert_eq!(
            low_water_marks(&outbox.next_batch(1, false).expect("two are pending")),
            [(7, 6)]
        );
    }

    #[test]
    fn a_delivery_that_was_under_way_ends_when_the_outbox_is_cleared() {
        let mut outbox = outbox();
        outbox.set_loaded();
        outbox.add(id(7, 1), IN_SHARD_1);
        assert_eq!(outbox.begin_deliveries(false), [1]);
        outbox.clear();
        outbox.add(id(7, 2), IN_SHARD_1);
        assert!(outbox.next_batch(1, false).is_none());
        outbox.set_loaded();
        assert_eq!(
            outbox.begin_deliveries(false),
            [1],
            "another delivery begins"
        );
    }

    #[test]
    fn a_low_water_mark_never_passes_a_message_that_is_pending() {
        let mut outbox = outbox();
        outbox.set_loaded();
        for sequence in [10, 20, 30] {
            outbox.add(id(7, sequence), IN_SHARD_1);
        }
        assert_eq!(outbox.begin_deliveries(false), [1]);
        assert_eq!(
            outbox.begin_deliveries(false),
            [0; 0],
            "one delivery at a time"
        );
        let batch = outbox.next_batch(1, false).expect("three are pending");
        assert_eq!((batch.ids.len(), low_water_marks(&batch)), (3, vec![]));
        outbox.remove(id(7, 20));
        outbox.remove(id(7, 30));
        assert_eq!(
            low_water_marks(&outbox.next_batch(1, false).expect("one is pending")),
            [(7, 10)]
        );
        outbox.remove(id(7, 10));
        assert!(outbox.next_batch(1, false).is_none(), "the delivery ends");
        assert_eq!(
            outbox.begin_deliveries(true),
            [1],
            "what is settled is told in the end"
        );
        let last = outbox
            .next_batch(1, true)
            .expect("low-water marks are left");
        assert_eq!(low_water_marks(&last), [(7, 31)]);
        outbox.marks_told(1, &last.low_water_marks);
        assert!(outbox.next_batch(1, true).is_none());
    }

    #[test]
    fn a_parked_message_holds_back_its_low_water_mark_and_no_other_message() {
        let mut outbox = outbox();
        outbox.set_loaded();
        outbox.add(id(7, 10), IN_SHARD_1);
        outbox.add(id(7, 20), IN_SHARD_1);
        let receiver = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        assert_eq!(
            outbox.park(1, id(7, 10), Some(receiver.clone())),
            Some(PARKED_FIRST.get())
        );
        assert_eq!(outbox.blocked_receivers(1), [receiver].into());
        assert_eq!(
            outbox
                .next_batch(1, false)
                .expect("the other is pending")
                .ids,
            [id(7, 20)]
        );
        outbox.remove(id(7, 20));
        assert_eq!(
            low_water_marks(&outbox.next_batch(1, true).expect("has a mark")),
            [(7, 10)]
        );
        assert!(outbox.next_batch(1, false).is_none());
        outbox.unpark(1);
        assert_eq!(outbox.begin_deliveries(false), [1]);
        assert_eq!(
            outbox.next_batch(1, false).expect("it is tried again").ids,
            [id(7, 10)]
        );
        assert_eq!(
            (
                outbox.blocked_receivers(1).len(),
                outbox.park(1, id(7, 10), None)
            ),
            (0, Some(PARKED_FIRST.get() * 2))
        );
    }

    #[test]
    fn a_batch_is_bounded_and_in_order() {
        let mut outbox = outbox();
        outbox.set_loaded();
        for sequence in (0..1_000).rev() {
            outbox.add(id((sequence % 3) as u16, sequence), IN_SHARD_2);
        }
        let batch = outbox.next_batch(2, false).expect("many are pending");
        let sequences: Vec<u64> = batch.ids.iter().map(|id| id.sequence).collect();
        assert_eq!(
            sequences,
            (0..BATCH_MESSAGES.get() as u64).collect::<Vec<_>>()
        );
    }

    #[test]
    fn refile_moves_older_messages_before_the_new_shard_is_told_a_mark() {
        let mut outbox = outbox();
        outbox.set_loaded();
        outbox.add(id(7, 10), MOVING);
        outbox.add(id(7, 15), IN_SHARD_1);

        outbox.refile(after_split());
        outbox.add(id(7, 20), MOVING);
        outbox.remove(id(7, 20));

        let to_new_shard = outbox.next_batch(3, false).expect("one is pending");
        assert_eq!(
            (low_water_marks(&to_new_shard), to_new_shard.ids),
            (vec![(7, 10)], vec![id(7, 10)])
        );
        let to_old_shard = outbox.next_batch(1, false).expect("one is pending");
        assert_eq!(
            (low_water_marks(&to_old_shard), to_old_shard.ids),
            (vec![], vec![id(7, 15)])
        );
    }

    #[test]
    fn refile_moves_parked_messages_too() {
        let mut outbox = outbox();
        outbox.set_loaded();
        outbox.add(id(7, 10), MOVING);
        outbox.park(1, id(7, 10), None);

        outbox.refile(after_split());
        outbox.unpark(1);

        assert!(outbox.next_batch(1, false).is_none());
        assert_eq!(
            outbox.next_batch(3, false).expect("one is pending").ids,
            [id(7, 10)]
        );
    }
}
