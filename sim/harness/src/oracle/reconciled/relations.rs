//! What parents, children and schedules know of each other after a reconciliation.
//!
//! Nothing waits in vain: whatever a workflow or a schedule waits for is running, or a message about it is in an
//! outbox, or the operator is told that it is gone. And no repair does harm: it neither repeats work that is known to
//! be done, nor stops a workflow that should go on.
//!
//! The evidence is the rows of all shards before and after the reconciliation. A workflow that a client tried to delete
//! may be missing, and either order of two events is accepted where the skew of clocks leaves it open.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::{
    ChildRecord, EntityMessage, RunningAction, ScheduleRecord, ScheduleStop, StartScheduled,
    entity_message::Body,
};
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::EntityKind;
use mainstay_engine::{RESETTER, last_sequence_of_entry};
use mainstay_node::SurvivingReplicas;
use mainstay_shard::{Placement, Reconciliation, RecoveredShard, Shard};

use super::workflows::{RunRows, Workflows};
use super::{Surviving, must, slots_of};

/// The first byte of the keys of outcomes and low-water marks of messages, after the number of their shard.
const OUTCOME_SPACE: u8 = 9;
const LOW_WATER_MARK_SPACE: u8 = 10;

const SECOND_NS: i64 = 1_000_000_000;
/// A recovery allows for clocks that are five minutes apart. Beyond that it must know which of two things came first,
/// and tell a deletion from a loss.
const ORDER_IS_CERTAIN_NS: i64 = 301 * SECOND_NS;

/// Reconciles the workflows of `remains`, the replicas recovered after a quorum loss, and checks the repairs that this
/// makes between parents, children and schedules. Returns the report to the operator. `deleted` names the workflows
/// that clients tried to delete, or that a retention rule may have deleted.
///
/// # Panics
/// If something would wait for ever, or a repair does harm.
pub(crate) fn reconcile_and_check(
    surviving: &Surviving,
    remains: &mut SurvivingReplicas,
    table: &Placement,
    deleted: &BTreeSet<String>,
) -> Reconciliation {
    // These share their stores with the groups, and so see the repairs.
    let shards: Vec<Shard> = (0..)
        .zip(&remains.groups)
        .map(|(group, recovered)| Shard::new(group, recovered.shard.range().0))
        .collect();
    let before = Workflows::read(shards.iter().collect(), table);
    let used_before: Vec<u64> = remains.groups.iter().map(last_used_index).collect();
    let held_before = messages_of_held_namespaces(&shards);
    let starts_before = starts_in_outboxes(&shards);

    let reported = remains.reconcile().expect("memory can be read");

    must(messages_of_held_namespaces(&shards) == held_before, || {
        format!("what a migration has not copied yet is taken for lost: {reported:?}")
    });

    let check = Check {
        surviving,
        table,
        deleted,
        before,
        after: Workflows::read(shards.iter().collect(), table),
        reported: &reported,
    };
    check.check_sequences(&used_before, &remains.groups);
    check_nothing_is_remembered(&shards, table, &used_before);
    check.check_all_relations();
    check_starts_are_named(&starts_before, &shards, &reported);
    reported
}

/// The ids of the children and actions that messages are to start, by the group, source slot and sequence of each message.
type Starts = BTreeMap<(usize, u32, u64), String>;

/// Reads the starts of all namespaces.
fn starts_in_outboxes(shards: &[Shard]) -> Starts {
    let mut starts = Starts::new();
    for (group, shard) in shards.iter().enumerate() {
        let read = shard.messages(&mut |message| {
            if is_start(&message) {
                let id = (group, message.source_slot, message.sequence);
                starts.insert(id, message.workflow_id);
            }
            true
        });
        read.expect("memory can be read");
    }
    starts
}

fn is_start(message: &EntityMessage) -> bool {
    matches!(
        message.body,
        Some(Body::StartChild(_) | Body::StartScheduled(_))
    )
}

/// Checks that the operator is told of exactly the workflows that begin again. The report has those of tenants too.
fn check_starts_are_named(before: &Starts, shards: &[Shard], reported: &Reconciliation) {
    let after = starts_in_outboxes(shards);
    let repairs = after.iter().filter(|(id, _)| !before.contains_key(*id));
    let started = BTreeSet::from_iter(repairs.map(|(_, workflow_id)| workflow_id));

    let named = BTreeSet::from_iter(&reported.started_again);
    must(started == named, || {
        format!("{started:?} begin again, and the operator is told of {named:?}")
    });
}

/// Returns the highest log index from which a shard has made sequence numbers.
fn last_used_index(recovered: &RecoveredShard) -> u64 {
    slots_of(&recovered.shard).sequence_base() + recovered.applied
}

/// Returns the messages in the outboxes of the namespaces into which a migration still copies. Nothing may run there.
fn messages_of_held_namespaces(shards: &[Shard]) -> Vec<EntityMessage> {
    let mut messages = Vec::new();
    for shard in shards {
        let mut held = Vec::new();
        let read = shard.namespaces(&mut |namespace| {
            if namespace.is_held() {
                held.push(namespace.id);
            }
            true
        });
        read.expect("memory can be read");

        let read = shard.messages(&mut |message| {
            if held.contains(&message.source_namespace_id) {
                messages.push(message);
            }
            true
        });
        read.expect("memory can be read");
    }
    messages
}

/// Checks that no shard remembers, as a receiver of messages between shards, a sequence number that the sender will use
/// next. `last_used` has the last log index from which each group has made sequence numbers.
///
/// A sender that has lost the end of its log uses those numbers again, for other messages. A receiver would take them
/// for duplicates if it still had an outcome of such a number, or a low-water mark above it.
fn check_nothing_is_remembered(shards: &[Shard], table: &Placement, last_used: &[u64]) {
    let first_free = |slot: u16| {
        (last_used[table.group_of(slot) as usize] + 1) * (last_sequence_of_entry(0) + 1)
    };

    for group in table.serving() {
        let shard = &shards[group as usize];
        let first_key = |space: u8| [&group.to_be_bytes()[..], &[space]].concat();
        let from = first_key(OUTCOME_SPACE);
        let to = first_key(LOW_WATER_MARK_SPACE + 1);

        let mut keys = Vec::new();
        let read = shard.range().0.scan(&from, &to, &mut |key, _| {
            keys.push(key[from.len()..].to_vec());
            true
        });
        read.expect("memory can be read");

        // A key has the sender's slot, and then the sequence if it is that of an outcome.
        for key in keys {
            let slot = u16::from_be_bytes([key[0], key[1]]);
            let known_below = match key[2..].try_into() {
                Ok(sequence) => u64::from_be_bytes(sequence) + 1,
                Err(_) => shard
                    .read(|rows| rows.low_water_mark(slot))
                    .expect("memory can be read"),
            };
            must(known_below <= first_free(slot), || {
                format!("shard {group} would drop the next messages of slot {slot}")
            });
        }
    }
}

/// The evidence of one reconciliation.
struct Check<'a> {
    surviving: &'a Surviving,
    table: &'a Placement,
    /// The workflows that clients tried to delete, or that a retention rule may have deleted.
    deleted: &'a BTreeSet<String>,
    before: Workflows<'a>,
    after: Workflows<'a>,
    /// What the reconciliation has told the operator.
    reported: &'a Reconciliation,
}

impl Check<'_> {
    /// The messages that the reconciliation has put into outboxes.
    fn repairs(&self) -> impl Iterator<Item = &EntityMessage> {
        let messages = self.after.messages.iter();
        messages
            .filter(|(id, _)| !self.before.messages.contains_key(id))
            .map(|(_, message)| message)
    }

    /// Checks that repairs have fresh sequence numbers, and replace no message. A receiver takes two messages with one
    /// number for the same, and would drop the second.
    fn check_sequences(&self, used_before: &[u64], groups: &[RecoveredShard]) {
        let sequences_per_entry = last_sequence_of_entry(0) + 1;

        for message in self.repairs() {
            let group = self.table.group_of(message.source_slot as u16) as usize;
            let fresh = used_before[group] + 1..=last_used_index(&groups[group]);
            must(
                fresh.contains(&(message.sequence / sequences_per_entry)),
                || format!("an entry outside of {fresh:?} may use the sequence of {message:?}"),
            );
        }
        for (id, message) in &self.before.messages {
            must(self.after.messages.get(id) == Some(message), || {
                format!("a repair has replaced {message:?}")
            });
        }
    }

    /// Checks every parent, child, schedule and repair, and then the report to the operator.
    fn check_all_relations(&self) {
        for run in self.after.runs.values() {
            for child in &run.children {
                if run.is_open() {
                    self.check_awaited_child(run, child);
                } else {
                    self.check_child_of_closed_run(run, child);
                }
            }

            let is_current = self.after.current.get(&run.workflow_id) == Some(&run.record.run_id);
            if run.record.is_child && is_current {
                self.check_orphan_mark(run);
                self.check_release(run);
            }
        }

        for schedule in &self.after.schedules {
            if schedule.close_ns == 0 {
                self.check_actions(schedule);
            }
        }

        let mut started = BTreeSet::new();
        for message in self.repairs() {
            self.check_harmless(message);

            let is_repeated = is_start(message) && !started.insert(&message.workflow_id);
            must(!is_repeated, || {
                format!("{} is started again twice", message.workflow_id)
            });
        }
        self.check_request_ids();

        for workflow_id in &self.reported.missing {
            let is_beyond_repair =
                self.deleted.contains(workflow_id) || self.is_old_action(workflow_id);
            must(is_beyond_repair, || {
                format!("{workflow_id} is reported as missing, and was never deleted")
            });
        }
    }

    /// Checks that restarted actions have distinct request ids. Two actions can have one workflow id, and with one
    /// request id as well, the second would be taken for the first.
    fn check_request_ids(&self) {
        let mut request_ids = BTreeSet::new();
        for message in self.repairs() {
            if let Some(Body::StartScheduled(start)) = &message.body {
                let request_id = start.request.as_ref().map(|request| &request.request_id);
                must(request_ids.insert(request_id), || {
                    format!("two actions begin again with the request id {request_id:?}")
                });
            }
        }
    }

    /// Whether one log had both entities. Neither can have lost what the other knows then.
    fn share_shard(&self, one_id: &str, other_id: &str) -> bool {
        self.after.group_of(one_id) == self.after.group_of(other_id)
    }

    /// Describes a parent and its child, for the message of a violation.
    fn describe(&self, parent: &RunRows, child: &ChildRecord) -> String {
        let of_parent = self.after.describe(&parent.workflow_id);
        let of_child = self.after.describe(&child.workflow_id);
        format!("{child:?}; {of_parent}; {of_child}")
    }

    /// Whether a schedule waits for this workflow, and no longer has the recent action by which it could start it
    /// again.
    fn is_old_action(&self, workflow_id: &str) -> bool {
        self.after.schedules.iter().any(|schedule| {
            let mut running = schedule.running.iter();
            let action = running.find(|action| action.workflow_id == workflow_id);

            action.is_some_and(|action| {
                self.after.chain(&action.run_id).is_empty()
                    && schedule
                        .recent
                        .iter()
                        .all(|recent| recent.number != action.number)
            })
        })
    }

    fn is_reported_missing(&self, workflow_id: &String) -> bool {
        self.reported.missing.contains(workflow_id)
    }

    /// Whether the surviving log of a workflow goes on so long after this time that it must have what happened then.
    fn has_survived_since(&self, workflow_id: &str, ns: i64) -> bool {
        let slot = self.after.slot_of(workflow_id);
        ns + ORDER_IS_CERTAIN_NS < self.surviving.complete_until_ns(slot, self.table)
    }

    /// Whether an outbox has a message that starts this run.
    fn is_started_again(&self, workflow_id: &str, run_id: &str) -> bool {
        self.after.has_message_to(workflow_id, |body| match body {
            Body::StartChild(start) => start.run_id == run_id,
            Body::StartScheduled(start) => start.run_id == run_id,
            _ => false,
        })
    }

    /// An open parent will hear of the end of each child whose start it has recorded.
    fn check_awaited_child(&self, parent: &RunRows, child: &ChildRecord) {
        if child.run_id.is_empty() {
            return;
        }

        let is_running = self
            .after
            .chain(&child.run_id)
            .iter()
            .any(|run| run.is_open());
        let is_its_end = |body: &Body| matches!(body, Body::ChildClosed(end) if end.first_run_id == child.run_id);
        let will_hear = is_running
            || self.after.has_message_from(&child.workflow_id, is_its_end)
            || self.is_started_again(&child.workflow_id, &child.run_id);

        must(
            will_hear || self.is_reported_missing(&child.workflow_id),
            || {
                format!(
                    "a parent would wait for ever: {}",
                    self.describe(parent, child)
                )
            },
        );
    }

    /// Checks a child of a closed run after the repairs. If it is to outlive the run, it must exist, be started again,
    /// or have a reason to be absent. Otherwise it must have stopped, or a message that stops it must be in an outbox.
    fn check_child_of_closed_run(&self, parent: &RunRows, child: &ChildRecord) {
        // After a reset, a later run of the parent may be responsible for the child.
        if self.is_handed_on(parent, child) {
            return;
        }
        let chain = self.chain_of(parent, child);

        if self.outlives(parent, child) {
            let is_accounted_for = !chain.is_empty()
                || self.may_never_have_begun(parent, child)
                || self.is_end_known(parent, child)
                || self.deleted.contains(&child.workflow_id)
                || self.is_started_again(&child.workflow_id, &child.run_id);
            return must(is_accounted_for, || {
                format!(
                    "{child:?} should outlive {}, and is lost",
                    parent.workflow_id
                )
            });
        }

        // As in Temporal, the end of a run does nothing to the children that it has inherited by a reset.
        let is_inherited = chain
            .iter()
            .any(|run| run.details.parent_run_id != parent.record.run_id);
        let is_close = |body: &Body| matches!(body, Body::CloseChild(_) | Body::WithdrawStart(_));
        let will_stop = is_inherited
            || has_stopped(
                &chain,
                child.policy() == Policy::RequestCancel,
                parent.open_until_ns(),
            )
            || self.after.has_message_to(&child.workflow_id, is_close);
        must(will_stop, || {
            format!(
                "a child would go on after its parent: {}",
                self.describe(parent, child)
            )
        });
    }

    /// Whether the start of a child may have been taken back by a reset, or refused for another workflow with its id.
    fn may_never_have_begun(&self, parent: &RunRows, child: &ChildRecord) -> bool {
        let is_id_taken = self.after.current.contains_key(&child.workflow_id);
        let is_taken_back = self.after.has_message_to(&child.workflow_id, |body| {
            matches!(body, Body::WithdrawStart(_))
        });
        child.run_id.is_empty() && (is_id_taken || is_taken_back || self.is_ended_by_reset(parent))
    }

    /// Whether a reset has terminated this run.
    fn is_ended_by_reset(&self, run: &RunRows) -> bool {
        let last_event = self.after.event(run, run.record.next_event_id - 1);
        matches!(
            last_event.and_then(|event| event.attributes),
            Some(Event::WorkflowExecutionTerminatedEventAttributes(end)) if end.identity == RESETTER
        )
    }

    /// Whether a child goes on although this run has closed. A reset leaves alone those whose start is recorded.
    fn outlives(&self, parent: &RunRows, child: &ChildRecord) -> bool {
        child.policy() == Policy::Abandon
            || (!child.run_id.is_empty() && self.is_ended_by_reset(parent))
    }

    /// The runs of the parent's workflow that have recorded the start of this child, each with its row of it.
    fn holders_of(&self, parent: &RunRows, child: &ChildRecord) -> Vec<(&RunRows, &ChildRecord)> {
        let runs = self.after.runs.values();
        runs.filter(|run| run.workflow_id == parent.workflow_id)
            .flat_map(|run| run.children.iter().map(move |row| (run, row)))
            .filter(|(_, row)| !row.run_id.is_empty() && row.run_id == child.run_id)
            .collect()
    }

    /// Whether resets have given the same child to a later run.
    fn is_handed_on(&self, parent: &RunRows, child: &ChildRecord) -> bool {
        let mut holders = self.holders_of(parent, child).into_iter();
        holders.any(|(run, _)| run.open_until_ns() > parent.open_until_ns())
    }

    /// Whether any run of the parent's workflow has kept the end of this child.
    fn is_end_known(&self, parent: &RunRows, child: &ChildRecord) -> bool {
        let mut holders = self.holders_of(parent, child).into_iter();
        child.closed.is_some() || holders.any(|(_, row)| row.closed.is_some())
    }

    /// Returns the row that the parent has of a child.
    fn row_in_parent(&self, child: &RunRows) -> Option<&ChildRecord> {
        let parent = self.after.runs.get(&child.details.parent_run_id)?;
        parent.children.iter().find(|row| {
            row.initiated_event_id == child.details.parent_initiated_event_id
                && row.workflow_id == child.workflow_id
        })
    }

    /// Checks that a child is marked and reported as an orphan exactly if its parent has forgotten that it asked for
    /// it. Without the mark the parent would start it a second time, or fail to. With a wrong one, an operator would
    /// end it. The mark may be missing if a client has tried to delete the parent or the child.
    fn check_orphan_mark(&self, child: &RunRows) {
        let details = &child.details;
        let asks_for_it = |parent: &RunRows| {
            let event = self.after.event(parent, details.parent_initiated_event_id);
            matches!(
                event.and_then(|event| event.attributes),
                Some(Event::StartChildWorkflowExecutionInitiatedEventAttributes(initiated))
                    if initiated.workflow_id == child.workflow_id
            )
        };
        let is_known = self.row_in_parent(child).is_some()
            || self
                .after
                .runs
                .get(&details.parent_run_id)
                .is_some_and(asks_for_it);

        // A parent cannot have lost the child if its surviving log goes on well past the child's start, or if both are
        // in one shard.
        let first_run = self.after.runs.get(&details.first_execution_run_id);
        let is_old = first_run.is_some_and(|first| {
            self.has_survived_since(&details.parent_workflow_id, first.record.start_ns)
        });
        let may_be_deleted = self.deleted.contains(&details.parent_workflow_id)
            || self.deleted.contains(&child.workflow_id);

        let is_right = if details.is_orphan {
            !is_known
                && !is_old
                && !self.share_shard(&details.parent_workflow_id, &child.workflow_id)
        } else {
            is_known || may_be_deleted
        };
        let is_reported = self.reported.orphans.contains(&child.workflow_id);
        must(is_right && is_reported == details.is_orphan, || {
            format!(
                "{} is known to its parent: {is_known}, marked as an orphan: {}, reported as one: {is_reported}",
                child.workflow_id, details.is_orphan
            )
        });
    }

    /// Checks that a child is released, which lets it have its first workflow task, once its parent has recorded the
    /// start or has closed, and not before. An orphan, which its parent has forgotten, must go on waiting.
    fn check_release(&self, child: &RunRows) {
        if child.record.awaits_parent {
            let will_be_told = self.after.has_message_to(&child.workflow_id, |body| {
                matches!(
                    body,
                    Body::StartChild(_)
                        | Body::WithdrawStart(_)
                        | Body::ReleaseChild(_)
                        | Body::CloseChild(_)
                )
            });
            return must(
                will_be_told || child.details.is_orphan || !child.is_open(),
                || format!("{} would wait for ever for its parent", child.workflow_id),
            );
        }

        let earlier = self.before.runs.get(&child.record.run_id);
        if earlier.is_some_and(|earlier| earlier.record.awaits_parent) {
            let parent = self.after.runs.get(&child.details.parent_run_id);
            let is_unrecorded = self
                .row_in_parent(child)
                .is_some_and(|row| row.run_id.is_empty());
            let is_early =
                child.details.is_orphan || (is_unrecorded && parent.is_some_and(RunRows::is_open));
            must(!is_early, || {
                format!("{} begins before its parent knows it", child.workflow_id)
            });
        }
    }

    /// The workflows that a schedule takes for running do run.
    fn check_actions(&self, schedule: &ScheduleRecord) {
        for action in &schedule.running {
            self.check_awaited_action(schedule, action);
        }

        let started = schedule.recent.iter();
        for action in started.filter(|action| action.status() == Status::Running) {
            let is_accounted_for = !self.after.chain(&action.run_id).is_empty()
                || self.deleted.contains(&action.workflow_id)
                || self.is_started_again(&action.workflow_id, &action.run_id);
            must(is_accounted_for, || {
                format!("{action:?} of {} is lost", schedule.schedule_id)
            });
        }
    }

    /// A schedule will hear of the end of a workflow that it waits for, and has stopped it if its overlap policy says
    /// so.
    fn check_awaited_action(&self, schedule: &ScheduleRecord, action: &RunningAction) {
        let workflow_id = &action.workflow_id;
        let chain = self.after.chain(&action.run_id);
        let is_running = chain.iter().any(|run| run.is_open());
        let is_restarted_and_tracked = self.after.has_message_to(workflow_id, |body| {
            matches!(body, Body::StartScheduled(start) if start.run_id == action.run_id && start.by.is_some())
        });

        let is_end = |body: &Body| matches!(body, Body::ScheduledClosed(_));
        let will_hear = is_running
            || is_restarted_and_tracked
            || self.after.has_message_from(workflow_id, is_end);
        must(will_hear || self.is_reported_missing(workflow_id), || {
            format!(
                "{} would wait for ever for {action:?}",
                schedule.schedule_id
            )
        });

        let goes_on = is_restarted_and_tracked || !has_made_way(&chain, action.stop());
        if goes_on && action.stop() != ScheduleStop::Unspecified {
            let is_stop = |body: &Body| matches!(body, Body::StopScheduled(_));
            must(self.after.has_message_to(workflow_id, is_stop), || {
                format!(
                    "{action:?} would not make way for the next action of {}",
                    schedule.schedule_id
                )
            });
        }
    }

    /// Checks that a message which the reconciliation has sent does no harm.
    fn check_harmless(&self, message: &EntityMessage) {
        let is_harmless = match &message.body {
            Some(Body::StartChild(_)) => self.may_start_child(message),
            Some(Body::CloseChild(_)) => self.may_close_child(message),
            Some(Body::StartScheduled(start)) => self.may_start_action(message, start),
            Some(Body::StopScheduled(stop)) => {
                let chain = self.after.chain(&stop.first_run_id);
                chain.is_empty() || !has_made_way(&chain, stop.stop())
            }
            Some(Body::ChildClosed(_) | Body::ScheduledClosed(_)) => self.is_from_last_run(message),
            // The others repeat what their sender's rows say, and their receiver ignores what it knows.
            _ => true,
        };
        must(is_harmless, || format!("a repair sends {message:?}"));
    }

    /// Whether a message is from the last run of its chain. Only that knows how the chain has ended: a run that a reset
    /// has terminated would report the termination instead.
    fn is_from_last_run(&self, message: &EntityMessage) -> bool {
        let sender = self.after.runs.get(&message.source_run_id);
        sender.is_some_and(|sender| {
            let chain = self.after.chain(&sender.details.first_execution_run_id);
            let mut runs = chain.iter();
            runs.all(|run| run.open_until_ns() <= sender.open_until_ns())
        })
    }

    /// The run that has sent a message to a child, and its row of that child.
    fn sender_of(&self, message: &EntityMessage) -> Option<(&RunRows, &ChildRecord)> {
        let parent = self.after.runs.get(&message.source_run_id)?;
        let mut children = parent.children.iter();
        let child =
            children.find(|child| child.initiated_event_id == message.initiated_event_id)?;
        Some((parent, child))
    }

    /// The runs of a child, also of one whose start its parent has not recorded.
    fn chain_of(&self, parent: &RunRows, child: &ChildRecord) -> Vec<&RunRows> {
        if !child.run_id.is_empty() {
            return self.after.chain(&child.run_id);
        }

        let is_its_run = |run: &&RunRows| {
            run.workflow_id == child.workflow_id
                && run.details.parent_run_id == parent.record.run_id
        };
        self.after.runs.values().filter(is_its_run).collect()
    }

    /// Whether a repair may start a child again: only if it is lost, and its work is still wanted.
    fn may_start_child(&self, message: &EntityMessage) -> bool {
        let Some((parent, child)) = self.sender_of(message) else {
            return false;
        };

        // If the child's surviving log goes on well past its start, a missing child was deleted and not lost.
        let started = self.after.event(parent, child.started_event_id);
        let was_deleted = started
            .and_then(|event| event.event_time)
            .is_some_and(|time| {
                self.has_survived_since(&child.workflow_id, (time.seconds + 1) * SECOND_NS)
            });
        let is_lost = self.chain_of(parent, child).is_empty()
            && !was_deleted
            && !self.share_shard(&parent.workflow_id, &child.workflow_id);

        // The first start of an open parent's child is still in its outbox until the answer is recorded.
        let is_wanted = if parent.is_open() {
            !child.run_id.is_empty()
        } else {
            let is_withdrawn = child.run_id.is_empty() && self.is_ended_by_reset(parent);
            self.outlives(parent, child) && !is_withdrawn && !self.is_end_known(parent, child)
        };
        is_lost && is_wanted
    }

    /// Whether a repair may stop a child: only for a closed parent whose end does that, and not once more after a
    /// client has revived the child.
    fn may_close_child(&self, message: &EntityMessage) -> bool {
        let Some((parent, child)) = self.sender_of(message) else {
            return false;
        };

        let is_revival =
            |run: &&RunRows| run.is_reset() && run.record.start_ns > parent.record.close_ns;
        let chain = self.chain_of(parent, child);
        let was_revived = chain.iter().any(is_revival)
            || chain
                .iter()
                .any(|run| is_terminated_since(run, parent.open_until_ns()));

        // A second cancel request would be a new one for the next run of a chain that has ignored the first.
        let has_got_request = child.policy() == Policy::RequestCancel
            && chain.iter().any(|run| {
                run.record.cancel_requested && run.open_until_ns() > parent.open_until_ns()
            });

        !parent.is_open()
            && !self.outlives(parent, child)
            && !self.is_handed_on(parent, child)
            && !was_revived
            && !has_got_request
    }

    /// Whether a repair may start the workflow of a schedule's action again: only if it is lost, and the schedule has
    /// not heard of its end. It must report to the schedule (`start.by`) exactly if the schedule waits for it.
    fn may_start_action(&self, message: &EntityMessage, start: &StartScheduled) -> bool {
        let mut schedules = self.after.schedules.iter();
        let schedule = schedules
            .find(|schedule| schedule.run_id == message.source_run_id && schedule.close_ns == 0);
        let Some(schedule) = schedule else {
            return false;
        };

        let action = schedule
            .recent
            .iter()
            .find(|action| action.number == start.number);
        let is_awaited = schedule
            .running
            .iter()
            .any(|action| action.number == start.number);
        let entity_id = EntityKind::Schedule.entity_id(&schedule.schedule_id);

        action.is_some_and(|action| {
            action.status() == Status::Running
                && start.by.is_some() == is_awaited
                && !self.share_shard(&entity_id, &action.workflow_id)
                && action.workflow_id == message.workflow_id
                && self.after.chain(&action.run_id).is_empty()
                && !self.has_survived_since(&action.workflow_id, action.actual_ns)
        })
    }
}

/// Whether a run was terminated after `ns`. A chain that goes on after such a run was revived, even if the run that the
/// reset has made is deleted.
fn is_terminated_since(run: &RunRows, ns: i64) -> bool {
    run.record.status() == Status::Terminated && run.open_until_ns() > ns
}

/// Whether a schedule's order to make way has nothing left to do in a chain. A schedule does not record when it gave
/// it.
fn has_made_way(chain: &[&RunRows], order: ScheduleStop) -> bool {
    has_stopped(chain, order == ScheduleStop::Cancel, i64::MIN)
}

/// Whether an order to stop that was given at `sent_ns` has nothing left to do in a chain. A workflow may ignore a
/// cancel request, and a later reset may revive one that has stopped.
fn has_stopped(chain: &[&RunRows], is_cancel_request: bool, sent_ns: i64) -> bool {
    let may_be_revival =
        |run: &RunRows| run.is_reset() && run.record.start_ns + ORDER_IS_CERTAIN_NS > sent_ns;
    let may_have_got_it = |run: &&RunRows| {
        may_be_revival(run)
            || is_terminated_since(run, sent_ns)
            || (is_cancel_request && run.record.cancel_requested)
    };
    chain.iter().all(|run| !run.is_open()) || chain.iter().any(may_have_got_it)
}
