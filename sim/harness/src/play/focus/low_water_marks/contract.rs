//! The contract between the outboxes of all shards and what their destinations remember. No node sees both sides.
//!
//! Whenever a batch of entries is applied for the first time anywhere, the rows of that replica are the committed state of
//! its shard. So a wrong mark is found when it is stored, whether or not a message is ever lost by it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::{MessageOutcome, SplitsRecord};
use mainstay_base::Slot;
use mainstay_base::mark::Fact;
use mainstay_consensus::applied_index;
use mainstay_engine::{Fault, MessageId};
use mainstay_shard::{About, METADATA_GROUP, Placement, ServedSlots, Shard, message_id};
use mainstay_sim_runtime::{Disk, marks, trace};
use mainstay_storage::StorageError;

use crate::engine_panic;
use crate::fault::outbox_mistakes;
use crate::oracle::contracts;
use crate::play::focus::driving::reporter;
use crate::violation::Invariant;
use crate::world::World;

/// Messages, each with the slot of its receiver.
pub(super) type Messages = BTreeMap<MessageId, u16>;

/// Watches a cluster until the end of the run.
#[derive(Clone)]
pub(super) struct Contract(Rc<RefCell<Committed>>);

/// What the simulator knows to be committed.
struct Committed {
    disks: Vec<Arc<Disk>>,
    placement: Placement,
    shards: BTreeMap<u32, CommittedShard>,
    /// Every message that was ever in an outbox.
    sent: Messages,
    /// The first outcome of each message that was executed.
    outcomes: BTreeMap<MessageId, MessageOutcome>,
    /// The messages that each node has executed in its current batch, and the instant of that batch.
    executions: BTreeMap<usize, (Duration, BTreeSet<MessageId>)>,
}

#[derive(Default)]
struct CommittedShard {
    /// The last entry that was applied anywhere.
    index: u64,
    /// The node that applied it first.
    node: usize,
    /// The rows of its outbox. Empty while they are not known.
    outbox: Messages,
    /// Its low-water marks, by source slot.
    marks: BTreeMap<u16, u64>,
}

/// Why a look at a replica has ended early.
enum Finding {
    Breach(String),
    /// A fault has damaged its rows. The next look makes up for this one.
    Unreadable,
}

impl From<StorageError> for Finding {
    fn from(_: StorageError) -> Self {
        Self::Unreadable
    }
}

impl From<Fault> for Finding {
    fn from(_: Fault) -> Self {
        Self::Unreadable
    }
}

fn require(holds: bool, breach: impl FnOnce() -> String) -> Result<(), Finding> {
    if holds {
        Ok(())
    } else {
        Err(Finding::Breach(breach()))
    }
}

impl Contract {
    /// Begins to watch. The first breach ends the run.
    pub(super) fn watch(world: &World) -> Self {
        let committed = Rc::new(RefCell::new(Committed {
            disks: world.disks(),
            placement: Placement::of(world.shards, &SplitsRecord::default()),
            shards: BTreeMap::new(),
            sent: Messages::new(),
            outcomes: BTreeMap::new(),
            executions: BTreeMap::new(),
        }));

        let report = reporter(world, Invariant::LowWaterMarksAreExact);
        let watched = Rc::clone(&committed);
        contracts::listen(move |node, fact| {
            if let Err(Finding::Breach(breach)) = watched.borrow_mut().learn(node, fact) {
                report(breach);
            }
        });
        Self(committed)
    }

    /// All messages that were committed to an outbox so far.
    pub(super) fn sent(&self) -> Messages {
        self.0.borrow().sent.clone()
    }

    /// Describes a message that still waits in an outbox, if there is one.
    pub(super) fn waiting_message(&self) -> Option<String> {
        let committed = self.0.borrow();
        committed.shards.keys().find_map(|group| {
            let mut waiting = None;
            let read = committed.rows_of(*group)?.messages(&mut |message| {
                waiting = Some(format!("shard {group} has not delivered {message:?}"));
                false
            });
            read.ok().and(waiting)
        })
    }

    /// Describes what a destination should have forgotten by now, given that these messages were the last of their senders.
    pub(super) fn needless_outcome(&self, last_messages: &Messages) -> Option<String> {
        let committed = self.0.borrow();
        last_messages.iter().find_map(|(last, receiver_slot)| {
            let group = committed.placement.group_of(*receiver_slot);
            let shard = committed.rows_of(group)?;
            let mark = shard.read(|rows| rows.low_water_mark(last.source_slot));
            if mark.as_ref().is_ok_and(|mark| *mark <= last.sequence) {
                return Some(format!(
                    "the mark {mark:?} of shard {group} has not passed {last:?}"
                ));
            }

            let sent = committed.sent.keys();
            let mut earlier = sent.filter(|id| id.source_slot == last.source_slot && *id <= last);
            let kept =
                earlier.find(|id| matches!(shard.read(|rows| rows.outcome(**id)), Ok(Some(_))))?;
            Some(format!(
                "shard {group} keeps the outcome of {kept:?} below its mark"
            ))
        })
    }
}

impl Committed {
    fn rows_of(&self, group: u32) -> Option<Shard> {
        let node = self.shards.get(&group)?.node;
        Some(Shard::new(group, self.disks[node].state()))
    }

    fn learn(&mut self, node: usize, fact: Fact<'_>) -> Result<(), Finding> {
        match fact {
            Fact::Delivered { slot, sequence } => {
                let (instant, executed) = self.executions.entry(node).or_default();
                // What is left of an earlier instant belongs to a batch that was never written.
                if *instant != trace::now() {
                    *instant = trace::now();
                    executed.clear();
                }
                executed.insert(MessageId {
                    source_slot: slot,
                    sequence,
                });
                Ok(())
            }
            Fact::Applied { group, index } => {
                marks::unobserved(|| self.applied(node, group, index))
            }
            _ => Ok(()),
        }
    }

    fn applied(&mut self, node: usize, group: u32, index: u64) -> Result<(), Finding> {
        let executed = match self.executions.remove(&node) {
            Some((instant, executed)) if instant == trace::now() => executed,
            _ => BTreeSet::new(),
        };
        let known = self.shards.entry(group).or_default();
        if index <= known.index {
            return Ok(());
        }
        known.index = index;
        known.node = node;
        let earlier_outbox = std::mem::take(&mut known.outbox);

        // The newest rows of a node that is starting cannot be seen. Rows with a discard may not be what the log leads to.
        let shard = Shard::new(group, self.disks[node].state());
        let visible = shard.applied()?.map(applied_index).transpose()?.flatten();
        if visible < Some(index) || !shard.discards()?.unconfirmed.is_empty() {
            return Ok(());
        }

        if group == METADATA_GROUP {
            self.placement = Placement::of(self.placement.first_shards(), &shard.splits()?);
            return Ok(());
        }

        let serving = shard.serving()?;
        let outbox = read_outbox(&shard, &serving)?;
        let has_renumbered = earlier_outbox
            .keys()
            .any(|id| outbox_mistakes::has_hit(*id) && !outbox.contains_key(id));
        self.sent.extend(&outbox);
        self.shards.entry(group).or_default().outbox = outbox;

        if has_renumbered && !outbox_mistakes::loses_messages() {
            check_senders_know_messages(&shard)?;
        }
        check_no_late_execution(group, &shard, &executed)?;
        self.check_waiting_messages(group, &shard, &serving, &executed)?;
        self.check_marks_rise(group, &shard)
    }

    /// A destination must be able to answer each message that its sender may still send: by executing it, or as it did before.
    fn check_waiting_messages(
        &mut self,
        group: u32,
        shard: &Shard,
        serving: &ServedSlots,
        executed: &BTreeSet<MessageId>,
    ) -> Result<(), Finding> {
        let waiting = self.shards.values().flat_map(|source| &source.outbox);
        for (id, receiver_slot) in waiting {
            let is_destination =
                self.placement.group_of(*receiver_slot) == group && serving.serves(*receiver_slot);
            if !is_destination || outbox_mistakes::has_hit(*id) {
                continue;
            }

            let mark = shard.read(|rows| rows.low_water_mark(id.source_slot))?;
            require(mark <= id.sequence, || {
                format!(
                    "the mark {mark} of shard {group} has passed {id:?}, which is still in its outbox"
                )
            })?;

            // An execution is undone if its entry is discarded.
            if engine_panic::was_injected() {
                continue;
            }
            let outcome = shard.read(|rows| rows.outcome(*id))?;
            require(outcome.is_some() || !executed.contains(id), || {
                format!("shard {group} has executed {id:?}, and would execute it again")
            })?;

            let first = self.outcomes.get(id);
            require(first.is_none() || first == outcome.as_ref(), || {
                format!("{id:?} had the outcome {first:?}, and shard {group} now has {outcome:?}")
            })?;
            self.outcomes.extend(outcome.map(|outcome| (*id, outcome)));
        }
        Ok(())
    }

    /// A mark that fell would let a late copy of a message be executed, whose outcome is forgotten.
    fn check_marks_rise(&mut self, group: u32, shard: &Shard) -> Result<(), Finding> {
        // The copy of a split may begin again, and a replica that has applied a discarded entry is ahead of the others.
        if !self.placement.serving().contains(&group) || engine_panic::was_injected() {
            return Ok(());
        }

        let source_slots = BTreeSet::from_iter(self.sent.keys().map(|id| id.source_slot));
        let known_marks = &mut self.shards.entry(group).or_default().marks;
        for slot in source_slots {
            let mark = shard.read(|rows| rows.low_water_mark(slot))?;
            let earlier = known_marks.insert(slot, mark).unwrap_or(0);
            require(earlier <= mark, || {
                format!(
                    "the mark of shard {group} for slot {slot} has fallen from {earlier} to {mark}"
                )
            })?;
        }
        Ok(())
    }
}

/// The messages that a shard is responsible for. It still has rows of the slots that a split has taken from it.
fn read_outbox(shard: &Shard, serving: &ServedSlots) -> Result<Messages, StorageError> {
    let mut outbox = Messages::new();
    shard.messages(&mut |message| {
        if let Some(id) = message_id(&message).filter(|id| serving.serves(id.source_slot)) {
            let receiver_slot = Slot::of(&message.namespace_id, &message.workflow_id);
            outbox.insert(id, receiver_slot.get());
        }
        true
    })?;
    Ok(outbox)
}

/// A mark deletes the outcomes below it. So a new outcome there comes from a late copy that was executed.
fn check_no_late_execution(
    group: u32,
    shard: &Shard,
    executed: &BTreeSet<MessageId>,
) -> Result<(), Finding> {
    for id in executed {
        let mark = shard.read(|rows| rows.low_water_mark(id.source_slot))?;
        let outcome = shard.read(|rows| rows.outcome(*id))?;
        require(mark <= id.sequence || outcome.is_none(), || {
            format!("shard {group} has executed {id:?} below its mark {mark}")
        })?;
    }
    Ok(())
}

/// A run must know the new id of a message that is sent again, or it could not take that message back.
fn check_senders_know_messages(shard: &Shard) -> Result<(), Finding> {
    let problems = shard.audit(&mut |_| ()).problems;
    let unknown = problems.iter().find(|(about, _)| *about == About::Work);
    require(unknown.is_none(), || {
        format!("after a message was sent again: {unknown:?}")
    })
}
