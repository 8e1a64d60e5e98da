//! Messages of one shard that other shards have not acknowledged yet, by destination.
//!
//! The shard's rows are the truth. Memory holds only the ids, which applying entries reports.
//!
//! A destination remembers which messages it executed, so that it executes none twice. The *low-water mark* of a source
//! slot tells it what it may forget: every message below the mark is acknowledged. The destination ignores messages
//! below the mark, so a mark must never pass a message that still waits here.
//!
//! A message whose sender or receiver is isolated (`mainstay_shard::IsolatedEntities`) is *parked*, so that it holds up no others. Parked messages are
//! tried again with backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use mainstay_api::log::MessageFloor;
use mainstay_base::{Backoff, Knob, sometimes};
use mainstay_engine::{EntityKey, MessageId};
use tokio::sync::Notify;

use crate::lock;

/// What one batch holds at most. A message that is too large for a batch travels by itself.
const BATCH_MESSAGES: Knob<usize> = Knob::new("outbox: messages of a batch", 256, &[1, 3]);
const BATCH_LOW_WATER_MARKS: Knob<usize> =
    Knob::new("outbox: low-water marks of a batch", 1_024, &[1, 3]);
const PARKED_FIRST: Knob<Duration> =
    Knob::near("state outbox: parked first", Duration::from_millis(20));
const PARKED_MAX: Knob<Duration> = Knob::near("state outbox: parked max", Duration::from_secs(5));

/// The outbox of one shard, as far as delivery needs it.
#[derive(Default)]
pub(crate) struct Outbox {
    channels: Mutex<Channels>,
    pub(crate) added: Notify,
}

#[derive(Default)]
struct Channels {
    by_group: BTreeMap<u32, Channel>,
    /// Whether all messages in the shard's rows are here. Nothing is delivered before: a newer message could be acknowledged first, and
    /// the low-water mark would pass the older ones, which the destination would then ignore.
    is_loaded: bool,
}

/// Messages to one group.
#[derive(Default)]
struct Channel {
    /// By sequence, then source slot. Messages are delivered in this order.
    pending: BTreeSet<(u64, u16)>,
    slots: BTreeMap<u16, SourceSlot>,
    /// Low-water marks that the destination does not know yet.
    low_water_marks: BTreeMap<u16, u64>,
    /// Whether a task delivers to this group.
    busy: bool,
    parked: ParkedMessages,
}

#[derive(Default)]
struct ParkedMessages {
    /// As `Channel::pending`. They stay in `Channel::slots`, and hold the low-water marks back.
    messages: BTreeSet<(u64, u16)>,
    /// Receivers with a parked message that they have not executed. Their later messages are parked behind it.
    receivers: BTreeSet<EntityKey>,
    /// None until a message is parked.
    backoff: Option<Backoff>,
    /// Whether they join the next batch.
    is_over: bool,
}

#[derive(Default)]
struct SourceSlot {
    pending: BTreeSet<u64>,
    /// The highest acknowledged sequence.
    settled: u64,
}

impl Channel {
    /// Whether there is something to deliver.
    fn wants(&self, tell_low_water_marks: bool) -> bool {
        !self.pending.is_empty()
            || self.parked.is_over
            || (tell_low_water_marks && !self.low_water_marks.is_empty())
    }

    fn add(&mut self, id: MessageId) {
        if !self
            .parked
            .messages
            .contains(&(id.sequence, id.source_slot))
        {
            self.pending.insert((id.sequence, id.source_slot));
        }
        self.slots
            .entry(id.source_slot)
            .or_default()
            .pending
            .insert(id.sequence);
        // Entries are applied while a leader loads its outbox, so an acknowledgement may have set a mark beyond this message.
        self.low_water_marks
            .entry(id.source_slot)
            .and_modify(|mark| *mark = id.sequence.min(*mark));
    }

    fn remove(&mut self, id: MessageId) {
        let key = (id.sequence, id.source_slot);
        if !self.pending.remove(&key) && !self.parked.messages.remove(&key) {
            return;
        }
        debug_assert!(
            !self.parked.messages.contains(&key),
            "a message is pending or parked, not both"
        );
        let Some(slot) = self.slots.get_mut(&id.source_slot) else {
            return;
        };
        let was_counted = slot.pending.remove(&id.sequence);
        debug_assert!(
            was_counted,
            "a message holds back its low-water mark until it is removed"
        );
        slot.settled = slot.settled.max(id.sequence);
        let floor = slot.pending.first().copied().unwrap_or(slot.settled + 1);
        self.low_water_marks.insert(id.source_slot, floor);
        if slot.pending.is_empty() {
            self.slots.remove(&id.source_slot);
        }
    }
}

/// The messages and low-water marks of one proposal.
pub(crate) struct Batch {
    pub(crate) ids: Vec<MessageId>,
    pub(crate) floors: Vec<MessageFloor>,
}

impl Outbox {
    /// Forgets everything, because this node gained or lost the leadership of the shard.
    pub(crate) fn clear(&self) {
        let mut channels = lock(&self.channels);
        channels.is_loaded = false;
        for channel in channels.by_group.values_mut() {
            *channel = Channel {
                busy: channel.busy,
                ..Channel::default()
            };
        }
    }

    /// All messages in the shard's rows were added, so deliveries may begin.
    pub(crate) fn loaded(&self) {
        let mut channels = lock(&self.channels);
        channels.is_loaded = true;
        if channels
            .by_group
            .values()
            .any(|channel| channel.wants(false))
        {
            self.added.notify_one();
        }
    }

    /// The shard has a message for this group.
    pub(crate) fn added(&self, id: MessageId, group: u32) {
        lock(&self.channels)
            .by_group
            .entry(group)
            .or_default()
            .add(id);
        self.added.notify_one();
    }

    /// A message was acknowledged, or replaced.
    pub(crate) fn removed(&self, id: MessageId) {
        lock(&self.channels)
            .by_group
            .values_mut()
            .for_each(|channel| channel.remove(id));
    }

    /// The groups to which a delivery must start. They count as busy from now on.
    pub(crate) fn begin(&self, tell_low_water_marks: bool) -> Vec<u32> {
        let mut begun = Vec::new();
        let mut channels = lock(&self.channels);
        if !channels.is_loaded {
            return begun;
        }
        for (group, channel) in &mut channels.by_group {
            if channel.wants(tell_low_water_marks) && !channel.busy {
                channel.busy = true;
                begun.push(*group);
            }
        }
        begun
    }

    /// The next batch for a group. None ends the delivery.
    pub(crate) fn next(&self, group: u32, tell_low_water_marks: bool) -> Option<Batch> {
        let mut channels = lock(&self.channels);
        let is_loaded = channels.is_loaded;
        let channel = channels.by_group.get_mut(&group)?;
        debug_assert_eq!(
            channel.pending.len() + channel.parked.messages.len(),
            channel
                .slots
                .values()
                .map(|slot| slot.pending.len())
                .sum::<usize>(),
            "exactly the pending and the parked messages hold back low-water marks"
        );
        debug_assert!(
            channel
                .slots
                .iter()
                .all(|(number, slot)| channel.low_water_marks.get(number) <= slot.pending.first()),
            "the destination would ignore a message below its low-water mark"
        );
        // Only here, between two batches: no later message is under way that could overtake them.
        if std::mem::take(&mut channel.parked.is_over) {
            channel.pending.append(&mut channel.parked.messages);
            channel.parked.receivers.clear();
        }
        if !is_loaded || !channel.wants(tell_low_water_marks) {
            if channel.parked.messages.is_empty() && channel.parked.receivers.is_empty() {
                channel.parked.backoff = None;
            }
            channel.busy = false;
            return None;
        }
        let id = |(sequence, source_slot): &(u64, u16)| MessageId {
            source_slot: *source_slot,
            sequence: *sequence,
        };
        let floor = |(slot, sequence): (&u16, &u64)| MessageFloor {
            source_slot: u32::from(*slot),
            sequence: *sequence,
        };
        sometimes!(
            channel.pending.len() > BATCH_MESSAGES.get(),
            "outbox: batch cut at its message limit"
        );
        Some(Batch {
            ids: channel
                .pending
                .iter()
                .take(BATCH_MESSAGES.get())
                .map(id)
                .collect(),
            floors: channel
                .low_water_marks
                .iter()
                .take(BATCH_LOW_WATER_MARKS.get())
                .map(floor)
                .collect(),
        })
    }

    /// Parks a message, and with a `receiver` all later ones for it. If it is the first, returns after how long to call [`Outbox::unpark`].
    pub(crate) fn park(
        &self,
        group: u32,
        id: MessageId,
        receiver: Option<EntityKey>,
    ) -> Option<Duration> {
        let mut channels = lock(&self.channels);
        let Channel {
            pending, parked, ..
        } = channels.by_group.get_mut(&group)?;
        let is_first = parked.messages.is_empty() && parked.receivers.is_empty();
        parked
            .messages
            .insert(pending.take(&(id.sequence, id.source_slot))?);
        parked.receivers.extend(receiver);
        is_first.then(|| {
            parked
                .backoff
                .get_or_insert(Backoff::new(PARKED_FIRST.get(), PARKED_MAX.get()))
                .advance()
        })
    }

    /// The receivers whose messages must be parked instead of sent.
    pub(crate) fn blocked(&self, group: u32) -> BTreeSet<EntityKey> {
        let channels = lock(&self.channels);
        channels
            .by_group
            .get(&group)
            .map(|channel| channel.parked.receivers.clone())
            .unwrap_or_default()
    }

    /// All messages that are pending or parked.
    pub(super) fn ids(&self) -> BTreeSet<MessageId> {
        let channels = lock(&self.channels);
        let keys = channels
            .by_group
            .values()
            .flat_map(|it| it.pending.iter().chain(&it.parked.messages));
        keys.map(|(sequence, source_slot)| MessageId {
            source_slot: *source_slot,
            sequence: *sequence,
        })
        .collect()
    }

    /// Has the parked messages tried again.
    pub(crate) fn unpark(&self, group: u32) {
        if let Some(channel) = lock(&self.channels).by_group.get_mut(&group) {
            channel.parked.is_over = true;
        }
        self.added.notify_one();
    }

    /// The destination has taken these low-water marks.
    pub(crate) fn told(&self, group: u32, floors: &[MessageFloor]) {
        let mut channels = lock(&self.channels);
        let Some(channel) = channels.by_group.get_mut(&group) else {
            return;
        };
        let is = |floor: &MessageFloor, slot: &u16, sequence: &u64| {
            floor.source_slot == u32::from(*slot) && floor.sequence == *sequence
        };
        channel
            .low_water_marks
            .retain(|slot, sequence| !floors.iter().any(|floor| is(floor, slot, sequence)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(source_slot: u16, sequence: u64) -> MessageId {
        MessageId {
            source_slot,
            sequence,
        }
    }

    fn floors(batch: &Batch) -> Vec<(u32, u64)> {
        batch
            .floors
            .iter()
            .map(|floor| (floor.source_slot, floor.sequence))
            .collect()
    }

    #[test]
    fn nothing_is_delivered_before_the_older_messages_are_loaded() {
        let outbox = Outbox::default();
        outbox.loaded();
        outbox.clear();
        outbox.added(id(7, 100), 1);
        assert_eq!(
            outbox.begin(true),
            [0; 0],
            "the shard may have older messages"
        );
        outbox.added(id(7, 5), 1);
        outbox.loaded();
        assert_eq!(outbox.begin(false), [1]);
        let batch = outbox.next(1, false).expect("two are pending");
        assert_eq!(batch.ids, [id(7, 5), id(7, 100)]);
    }

    #[test]
    fn low_water_mark_passes_no_message_that_is_loaded_after_an_acknowledgement() {
        let outbox = Outbox::default();
        [100, 5]
            .into_iter()
            .for_each(|sequence| outbox.added(id(7, sequence), 1));
        outbox.removed(id(7, 5));
        outbox.added(id(7, 6), 1);
        outbox.loaded();
        assert_eq!(
            floors(&outbox.next(1, false).expect("two are pending")),
            [(7, 6)]
        );
    }

    #[test]
    fn a_delivery_that_was_under_way_ends_when_the_outbox_is_cleared() {
        let outbox = Outbox::default();
        outbox.loaded();
        outbox.added(id(7, 1), 1);
        assert_eq!(outbox.begin(false), [1]);
        outbox.clear();
        outbox.added(id(7, 2), 1);
        assert!(outbox.next(1, false).is_none());
        outbox.loaded();
        assert_eq!(outbox.begin(false), [1], "another delivery begins");
    }

    #[test]
    fn a_low_water_mark_never_passes_a_message_that_is_pending() {
        let outbox = Outbox::default();
        outbox.loaded();
        for sequence in [10, 20, 30] {
            outbox.added(id(7, sequence), 1);
        }
        assert_eq!(outbox.begin(false), [1]);
        assert_eq!(outbox.begin(false), [0; 0], "one delivery at a time");
        let batch = outbox.next(1, false).expect("three are pending");
        assert_eq!((batch.ids.len(), floors(&batch)), (3, vec![]));
        outbox.removed(id(7, 20));
        outbox.removed(id(7, 30));
        assert_eq!(
            floors(&outbox.next(1, false).expect("one is pending")),
            [(7, 10)]
        );
        outbox.removed(id(7, 10));
        assert!(outbox.next(1, false).is_none(), "the delivery ends");
        assert_eq!(
            outbox.begin(true),
            [1],
            "what is settled is told in the end"
        );
        let last = outbox.next(1, true).expect("low-water marks are left");
        assert_eq!(floors(&last), [(7, 31)]);
        outbox.told(1, &last.floors);
        assert!(outbox.next(1, true).is_none());
    }

    #[test]
    fn a_parked_message_holds_back_its_low_water_mark_and_no_other_message() {
        let outbox = Outbox::default();
        outbox.loaded();
        outbox.added(id(7, 10), 1);
        outbox.added(id(7, 20), 1);
        let receiver = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        assert_eq!(
            outbox.park(1, id(7, 10), Some(receiver.clone())),
            Some(PARKED_FIRST.get())
        );
        assert_eq!(outbox.blocked(1), [receiver].into());
        assert_eq!(
            outbox.next(1, false).expect("the other is pending").ids,
            [id(7, 20)]
        );
        outbox.removed(id(7, 20));
        assert_eq!(
            floors(&outbox.next(1, true).expect("has a mark")),
            [(7, 10)]
        );
        assert!(outbox.next(1, false).is_none());
        outbox.unpark(1);
        assert_eq!(outbox.begin(false), [1]);
        assert_eq!(
            outbox.next(1, false).expect("it is tried again").ids,
            [id(7, 10)]
        );
        assert_eq!(
            (outbox.blocked(1).len(), outbox.park(1, id(7, 10), None)),
            (0, Some(PARKED_FIRST.get() * 2))
        );
    }

    #[test]
    fn a_batch_is_bounded_and_in_order() {
        let outbox = Outbox::default();
        outbox.loaded();
        for sequence in (0..1_000).rev() {
            outbox.added(id((sequence % 3) as u16, sequence), 2);
        }
        let batch = outbox.next(2, false).expect("many are pending");
        let sequences: Vec<u64> = batch.ids.iter().map(|id| id.sequence).collect();
        assert_eq!(
            sequences,
            (0..BATCH_MESSAGES.get() as u64).collect::<Vec<_>>()
        );
    }
}
