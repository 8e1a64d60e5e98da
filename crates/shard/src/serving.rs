//! Which slots a shard serves. It serves every slot that it is asked for, except those that a split handed off to another shard. A shard that
//! a split creates serves nothing before it has imported all rows, and never if the split is aborted.
//!
//! A command for an entity of another slot changes nothing and is answered with [`Error::Moved`]: the node that sent it asks the metadata
//! group for the right shard and tries again. Of a command about many entities, the shard carries out the part that concerns its own slots.

use bytes::Bytes;
use mainstay_api::log::{
    BeginArrival, Command, EndArrival, HoldSlots, MessageOutcomes, Reply, command::Op, reply,
};
use mainstay_api::record::{
    EntityMessage, MessageOutcome, SlotsLeft, SlotsRecord, TaskRow, TimerRow, VisibilityRecord,
};
use mainstay_base::{EntityKind, SLOT_COUNT, Slot, sometimes};
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::index::ListSpace;
use crate::overlay::Overlay;
use crate::{METADATA_GROUP, Shard, decode_or_default};

/// The slots that a shard serves.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServedSlots(pub(crate) SlotsRecord);

impl From<SlotsRecord> for ServedSlots {
    fn from(record: SlotsRecord) -> Self {
        Self(record)
    }
}

/// The slot of a list's row.
#[must_use]
pub fn slot_of_row(row: &VisibilityRecord) -> u16 {
    if ListSpace::of(row) == ListSpace::Batches {
        return Slot::of(
            &row.namespace_id,
            &EntityKind::BatchJob.entity_id(&row.workflow_id),
        )
        .get();
    }
    Slot::of(&row.namespace_id, &row.workflow_id).get()
}

/// The slot of a task's workflow.
#[must_use]
pub fn slot_of_task(row: &TaskRow) -> u16 {
    Slot::of(&row.namespace_id, &row.workflow_id).get()
}

/// The slot of a timer's entity.
#[must_use]
pub fn slot_of_timer(row: &TimerRow) -> u16 {
    Slot::of(&row.namespace_id, &row.workflow_id).get()
}

/// The slot of a message's receiver.
fn destination(message: &EntityMessage) -> u16 {
    Slot::of(&message.namespace_id, &message.workflow_id).get()
}

/// Which part of a command the shard carries out.
pub(crate) enum Admission {
    /// All that is left of the command. These are the former positions of the messages that were taken out of a delivery.
    AllExcept(Vec<usize>),
    /// Nothing, since the command's entity is in another shard.
    Nothing,
}

impl ServedSlots {
    pub(crate) fn read(overlay: &Overlay<'_>) -> Result<Self, StorageError> {
        decode(overlay.value(&overlay.keys.slots())?)
    }

    pub(crate) fn write(&self, overlay: &mut Overlay<'_>) {
        overlay.put(overlay.keys.slots(), self.0.encode_to_vec().into());
    }

    /// Whether the shard accepts commands for a slot. That the slot is routed to it is the table's business.
    #[must_use]
    pub fn serves(&self, slot: u16) -> bool {
        debug_assert!(slot < SLOT_COUNT, "a slot is a part of all hashes");
        !self.0.arriving && !self.has_left(slot)
    }

    /// Whether a split handed this slot off.
    #[must_use]
    pub fn has_left(&self, slot: u16) -> bool {
        let slot = u32::from(slot);
        self.0
            .left
            .iter()
            .any(|left| (left.from..left.to).contains(&slot))
    }

    /// Whether it accepts commands for every slot: it imports nothing, and has handed nothing off.
    #[must_use]
    pub fn serves_all(&self) -> bool {
        !self.0.arriving && self.0.left.is_empty()
    }

    /// Whether both serve the same slots. How far a split has copied or deleted rows may differ.
    #[must_use]
    pub fn serves_same_slots(&self, other: &Self) -> bool {
        self == other || (0..SLOT_COUNT).all(|slot| self.serves(slot) == other.serves(slot))
    }

    /// Whether it may have rows of slots that it does not serve.
    #[must_use]
    pub fn is_splitting(&self) -> bool {
        self.0.arriving || self.0.left.iter().any(|left| !left.dropped)
    }

    /// Whether it has handed slots off to this shard.
    #[must_use]
    pub fn has_left_to(&self, target: u32) -> bool {
        self.0.left.iter().any(|left| left.target == target)
    }

    /// Whether it has deleted the rows that it handed off to this shard.
    #[must_use]
    pub fn has_dropped(&self, target: u32) -> bool {
        self.0
            .left
            .iter()
            .any(|left| left.target == target && left.dropped)
    }

    /// Whether it has deleted any of the rows that it handed off to this shard.
    #[must_use]
    pub fn has_begun_to_drop(&self, target: u32) -> bool {
        let has_begun = |left: &SlotsLeft| left.dropped || !left.position.is_empty();
        self.0
            .left
            .iter()
            .any(|left| left.target == target && has_begun(left))
    }

    /// As the source of the split with this target: whether it has carried out its abort, and keeps the slots.
    #[must_use]
    pub fn has_undone(&self, target: u32) -> bool {
        // Splits come one after the other, so each earlier one has ended in one way or the other.
        (1..=self.0.aborted_through).contains(&target) && !self.has_left_to(target)
    }

    /// Whether it is the target of an aborted split, and so will never serve a slot.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.0.is_retired
    }

    /// Whether the import of a split is complete.
    #[must_use]
    pub fn has_arrived(&self) -> bool {
        !self.0.arriving && self.0.sequence_base != 0
    }

    /// Whether it imports rows in this session. Each attempt to copy has a session number of its own.
    #[must_use]
    pub fn takes_from(&self, session: u64) -> bool {
        self.0.arriving && self.0.session == session
    }

    /// Whether it imports rows in this session, and the last import that it has applied has this number.
    #[must_use]
    pub fn has_taken(&self, session: u64, number: u64) -> bool {
        self.takes_from(session) && self.0.number == number
    }

    /// Added to log indexes when sequences are made of them. A new shard has a new log, but its sequences must stay above the old shard's.
    #[must_use]
    pub fn sequence_base(&self) -> u64 {
        self.0.sequence_base
    }

    /// Removes from a command the parts that concern slots which this shard does not serve. Returns `Nothing` if the
    /// command is for one entity of such a slot. Otherwise returns the former positions of the messages removed from a
    /// delivery.
    pub(crate) fn admit(&self, command: &mut Command) -> Admission {
        let all = Admission::AllExcept(Vec::new());
        if self.serves_all() {
            return all;
        }

        let Command {
            namespace_id,
            workflow_id,
            op,
            ..
        } = command;
        if !workflow_id.is_empty() {
            let serves = self.serves(Slot::of(namespace_id, workflow_id).get());
            return if serves { all } else { Admission::Nothing };
        }

        match op {
            Some(Op::FireTimers(fire)) => fire.rows.retain(|row| self.serves(slot_of_timer(row))),
            Some(Op::EraseRuns(erase)) => {
                erase.executions.retain(|execution| {
                    self.serves(Slot::of(namespace_id, &execution.workflow_id).get())
                });
            }
            Some(Op::AcknowledgeMessages(acknowledged)) => {
                // A slot that does not exist has no message, so its acknowledgement may stay: the engine ignores it.
                let serves = |slot: u32| {
                    u16::try_from(slot).is_ok_and(|slot| slot >= SLOT_COUNT || self.serves(slot))
                };
                acknowledged
                    .messages
                    .retain(|message| serves(message.source_slot));
            }
            Some(Op::DeliverMessages(delivery)) => {
                let count = delivery.messages.len();
                let places = (0..).zip(&delivery.messages);
                let left_out = places
                    .filter(|(_, message)| !self.serves(destination(message)))
                    .map(|(position, _)| position);
                let left_out: Vec<usize> = left_out.collect();
                delivery
                    .messages
                    .retain(|message| self.serves(destination(message)));
                debug_assert_eq!(
                    delivery.messages.len() + left_out.len(),
                    count,
                    "a message would have no outcome"
                );
                sometimes!(
                    !left_out.is_empty(),
                    "split: message for a moved slot left out"
                );
                return Admission::AllExcept(left_out);
            }
            _ => {}
        }
        all
    }

    /// Begins an import in a new session, which takes the place of any earlier one. Returns whether anything changed.
    pub(crate) fn begin(&mut self, begin: &BeginArrival) -> bool {
        if self.has_arrived() || self.is_retired() || self.0.session == begin.session {
            return false;
        }

        sometimes!(self.0.arriving, "split: copy restarted in a new session");
        self.0 = SlotsRecord {
            arriving: true,
            session: begin.session,
            ..SlotsRecord::default()
        };
        true
    }

    /// Ends the import of the current session: the shard serves from now on. Returns whether anything changed.
    pub(crate) fn end(&mut self, end: &EndArrival) -> bool {
        if !self.takes_from(end.session) {
            return false;
        }

        self.0 = SlotsRecord {
            // It is never 0, since `has_arrived` tells by it that there was an import.
            sequence_base: end.sequence_base.max(1),
            ..SlotsRecord::default()
        };
        debug_assert!(
            self.has_arrived() && self.serves_all(),
            "a shard that has all rows serves what it is asked for"
        );
        true
    }

    /// Stops serving the slots that a split hands off. Returns whether anything changed.
    pub(crate) fn freeze(&mut self, hold: &HoldSlots) -> bool {
        // A leader that has not heard of the split's abort may still propose its freeze, and nothing would end that.
        let is_new =
            |slots: &SlotsLeft| !self.has_left_to(slots.target) && !self.has_undone(slots.target);
        let Some(slots) = hold.slots.clone().filter(is_new) else {
            return false;
        };

        debug_assert!(
            slots.from < slots.to && slots.to <= u32::from(SLOT_COUNT),
            "some slots are handed off"
        );
        debug_assert!(
            self.0
                .left
                .iter()
                .all(|left| left.to <= slots.from || slots.to <= left.from),
            "two shards would have the same slots"
        );
        self.0.left.push(slots);
        true
    }

    /// Carries out the abort of the split with this target, in its source or in the target itself. `group` is this shard's number.
    /// Returns whether anything changed.
    pub(crate) fn undo(&mut self, group: u32, target: u32) -> bool {
        if group == target {
            self.retire(target)
        } else {
            self.unfreeze(target)
        }
    }

    /// In the source: serves the slots again that it was about to hand off, and remembers the abort.
    fn unfreeze(&mut self, target: u32) -> bool {
        if target <= self.0.aborted_through || self.has_begun_to_drop(target) {
            return false;
        }

        sometimes!(self.has_left_to(target), "split: freeze ended by an abort");
        self.0.left.retain(|left| left.target != target);
        self.0.aborted_through = target;
        true
    }

    /// In the target: gives up all slots, so that its rows are dropped like those of a split's source.
    fn retire(&mut self, group: u32) -> bool {
        if group == METADATA_GROUP || self.is_retired() || self.has_arrived() {
            return false;
        }

        let all_slots = SlotsLeft {
            target: group,
            from: 0,
            to: u32::from(SLOT_COUNT),
            ..SlotsLeft::default()
        };
        self.0 = SlotsRecord {
            is_retired: true,
            left: vec![all_slots],
            ..SlotsRecord::default()
        };
        true
    }

    /// The effect that tells the leader of the slots as they are now.
    pub(crate) fn effect(&self) -> Effect {
        Effect::ServingChanged(Box::new(self.clone()))
    }
}

/// Inserts `gap` into a delivery's reply at the positions `left_out`, so that each outcome is at its message's position.
/// Other replies stay as they are.
pub(crate) fn leave_gaps(
    reply: &mut Result<Reply, Error>,
    left_out: &[usize],
    gap: &MessageOutcome,
) {
    let Ok(Reply {
        reply: Some(reply::Reply::MessageOutcomes(MessageOutcomes { outcomes })),
        ..
    }) = reply
    else {
        return;
    };

    debug_assert!(
        left_out.is_sorted(),
        "each gap moves the outcomes behind it"
    );
    for position in left_out {
        debug_assert!(
            *position <= outcomes.len(),
            "the outcomes before this one are there"
        );
        outcomes.insert((*position).min(outcomes.len()), gap.clone());
    }
}

fn decode(value: Option<Bytes>) -> Result<ServedSlots, StorageError> {
    decode_or_default("the slots of a shard", value).map(ServedSlots)
}

impl Shard {
    /// The slots that this shard serves, as its log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn serving(&self) -> Result<ServedSlots, StorageError> {
        decode(self.store().get(&self.keys().slots())?)
    }
}
