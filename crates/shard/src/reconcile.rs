//! Reconciliation after quorum loss. The surviving logs of the shards end at different times: what one shard has sent
//! to another may be missing there, or be all that is left of it.
//!
//! All shards are compared offline. Three steps make them consistent again:
//! 1. The outcomes and low-water marks of messages are deleted everywhere. A message that is still in an outbox is executed
//!    again, and recognised by its request id if it was executed before. A sequence that is used a second time is answered
//!    with nothing.
//! 2. What no outbox has any more is put there again, as [`mainstay_engine::Repair`] says.
//! 3. Children that their parents have forgotten are marked, so that they are found when the parents ask for them
//!    again.
//!
//! Time tells a deleted workflow from a lost one: only a workflow that began after the end of its shard's surviving log
//! counts as lost. `docs/internals/mechanisms/reconcile.md` has the invariant and its limits.

mod heirs;

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::record::{
    ChildRecord, ExecutionRecord, RecentAction, RunDetails, RunRecord, RunningAction,
    ScheduleRecord, ScheduleStop,
};
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_base::{RunId, Slot, Timestamp, sometimes};
use mainstay_engine::schedule::request_id_of_action;
use mainstay_engine::{
    self as engine, Context, EntityKey, Repair, Row, Table, child_row, details_row,
    request_id_of_child, shard_ns,
};
use mainstay_storage::{StateBatch, StateStore, StorageError};

use crate::overlay::Overlay;
use crate::relatives::{
    CLOCKS_DIFFER_NS, Home, StopOrder, event, has_missed_stop, is_in_outbox, is_superseded,
    last_of_chain, start_of_expired, time_of,
};
use crate::serving::ServedSlots;
use crate::{Placement, Shard, corrupt, decode, index};
use heirs::Heirs;

/// A shard to which its whole surviving log has been applied.
pub struct RecoveredShard {
    /// Its rows.
    pub shard: Shard,
    /// The last index of its log. Repairs take the next ones.
    pub applied: u64,
    /// The time up to which it has what happened in its slots, in nanoseconds. What began later may have been lost.
    pub end_ns: i64,
}

impl RecoveredShard {
    /// Makes a shard without rows. It deletes whatever the store has under this number.
    ///
    /// # Errors
    /// If the store fails.
    pub fn empty(group: u32, store: Arc<dyn StateStore>) -> Result<Self, StorageError> {
        let shard = Shard::new(group, store);
        let (from, to) = shard.keys().whole();

        let mut batch = StateBatch::new();
        batch.delete_range(from, to);
        shard.store().write(batch)?;

        Ok(Self {
            shard,
            applied: 0,
            end_ns: 0,
        })
    }
}

/// The inconsistencies that were found. The lists hold workflow ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciliation {
    /// Lost workflows that a parent or a schedule had started, and that begin again.
    pub started_again: Vec<String>,
    /// Children whose parents have forgotten starting them. A parent gets its child back if it asks for it again.
    pub orphans: Vec<String>,
    /// Workflows that a parent or a schedule waits for, and whose outcome is unknown.
    pub missing: Vec<String>,
    /// How many other messages are sent again.
    pub messages: usize,
    /// The findings of [`crate::reconcile_nexus`], which is a step of its own.
    pub operations: Vec<crate::NexusFinding>,
}

/// Makes the shards consistent with each other after a quorum loss, which has cut their logs at different times.
/// Returns what the operator is to be told. `shards` is indexed by group number, so the metadata group is first.
/// `placement` comes from [`crate::reconcile_splits`], which must run before.
///
/// # Errors
/// If a store fails or holds bytes that do not decode. Then the rows are of no use.
pub fn reconcile(
    shards: &mut [RecoveredShard],
    placement: &Placement,
) -> Result<Reconciliation, StorageError> {
    let mut comparison = Comparison {
        shards,
        placement,
        findings: Reconciliation::default(),
        repairs: Vec::new(),
        heirs: None,
    };
    for group in 1..comparison.shards.len() {
        comparison.compare_shard(group)?;
    }

    // Repairs are made only after all comparisons, so that each of those sees the rows as they have survived.
    let Comparison {
        findings, repairs, ..
    } = comparison;
    for (group, entity, repair) in repairs {
        let Some(recovered) = shards.get_mut(group) else {
            continue;
        };
        recovered.applied += 1;
        recovered.shard.repair(recovered.applied, &entity, repair)?;
    }

    // Delete what deduplicates messages. A shard that has lost the end of its log uses some sequences a second time.
    for recovered in shards.iter() {
        recovered.shard.forget_received()?;
    }
    Ok(findings)
}

/// Compares related entities across shards, and collects the repairs without making them.
struct Comparison<'a> {
    shards: &'a [RecoveredShard],
    placement: &'a Placement,
    findings: Reconciliation,
    /// Each repair, with the group and the entity that make it.
    repairs: Vec<(usize, EntityKey, Repair)>,
    /// A cache for the last parent that was compared. The rows of a workflow follow each other, so each is read once.
    heirs: Option<Heirs>,
}

impl<'a> Comparison<'a> {
    /// Compares all entities that a shard serves. The spare rows of a split are left out.
    fn compare_shard(&mut self, group: usize) -> Result<(), StorageError> {
        let Some(RecoveredShard { shard, .. }) = self.shards.get(group) else {
            return Ok(());
        };
        let serving = shard.serving()?;

        let mut failure = None;
        shard.rows(&mut |entity, row, value| {
            if failure.is_none()
                && serving.serves(Slot::of(&entity.namespace_id, &entity.workflow_id).get())
            {
                let home = Home {
                    group,
                    shard,
                    entity,
                };
                failure = self.compare(&home, &row, &value).err();
            }
        })?;
        failure.map_or(Ok(()), Err)
    }

    /// Compares one row with the other side, if the row relates its entity to another one.
    fn compare(&mut self, home: &Home<'a>, row: &Row, value: &Bytes) -> Result<(), StorageError> {
        // What a held namespace lacks has not been copied yet, and must not be started again.
        let is_held = || {
            home.shard
                .read(|rows| rows.namespace(&home.entity.namespace_id))
                .is_ok_and(|namespace| namespace.is_some_and(|namespace| namespace.is_held()))
        };

        match (row.table, row.run) {
            (Table::Child | Table::Execution | Table::Schedule, _) if is_held() => Ok(()),
            (Table::Child, Some(run)) => self.compare_child(home, run, &decode("a child", value)?),
            (Table::Execution, None) => self.compare_parent(home, &decode("a workflow", value)?),
            (Table::Schedule, None) if row.is_schedule() => {
                self.compare_actions(home, &decode("a schedule", value)?)
            }
            _ => Ok(()),
        }
    }

    /// Finds the shard of a workflow.
    fn home(&self, namespace_id: &str, workflow_id: &str) -> Result<Home<'a>, StorageError> {
        let group = self
            .placement
            .group_of(Slot::of(namespace_id, workflow_id).get()) as usize;
        let recovered = self
            .shards
            .get(group)
            .ok_or_else(|| corrupt("the table of slots", "it names a shard too many"))?;
        let entity = EntityKey {
            namespace_id: namespace_id.to_owned(),
            workflow_id: workflow_id.to_owned(),
        };
        Ok(Home {
            group,
            shard: &recovered.shard,
            entity,
        })
    }

    /// The time at which the surviving log of an entity's shard ends.
    fn end_ns(&self, home: &Home<'_>) -> i64 {
        self.shards
            .get(home.group)
            .map_or(0, |recovered| recovered.end_ns)
    }

    /// Whether a run is missing because a retention rule has deleted it.
    fn has_expired(&self, home: &Home<'_>, run: RunId) -> Result<bool, StorageError> {
        Ok(start_of_expired(home, run, self.end_ns(home))?.is_some())
    }

    /// Queues a repair. Orphans and repeated starts are reported by name, and so do not count as messages.
    fn repair(&mut self, home: &Home<'_>, repair: Repair) {
        if !matches!(
            repair,
            Repair::Orphan { .. } | Repair::StartChild { .. } | Repair::StartAction { .. }
        ) {
            self.findings.messages += 1;
        }
        self.repairs.push((home.group, home.entity.clone(), repair));
    }

    /// Has a chain report its end again. `last` is the last of its runs that is left, and is closed.
    fn tell_end(&mut self, home: &Home<'_>, last: RunId) -> Result<(), StorageError> {
        if home.details(last)?.successor_run_id.is_empty() {
            self.repair(home, Repair::TellEnd { run: last });
        } else {
            // The run that ended the chain was deleted, and only that one could tell how.
            self.findings.missing.push(home.entity.workflow_id.clone());
        }
        Ok(())
    }

    /// Compares a start that is still in the outbox of `home`, which will wait for the workflow's end. If it was executed
    /// before, its repetition has that end reported again, unless the run that ended the chain is deleted.
    fn compare_unanswered_start(
        &mut self,
        home: &Home<'_>,
        workflow_id: &str,
        request_id: &str,
    ) -> Result<(), StorageError> {
        let started = self.home(&home.entity.namespace_id, workflow_id)?;
        if started.group == home.group {
            return Ok(());
        }

        let first = started.shard.run_of_start(&started.entity, request_id)?;
        let last = first.map_or(Ok(None), |first| last_of_chain(&started, first))?;
        if let Some((last, _)) = last
            && !started.details(last)?.successor_run_id.is_empty()
        {
            self.findings.missing.push(workflow_id.to_owned());
        }
        Ok(())
    }

    /// The [`Heirs`] of a parent, from the cache if possible.
    fn heirs_of(&mut self, home: &Home<'_>) -> Result<&Heirs, StorageError> {
        let heirs = match self.heirs.take() {
            Some(cached) if cached.parent == home.entity => cached,
            _ => Heirs::read(home)?,
        };
        Ok(self.heirs.insert(heirs))
    }

    /// Compares a child's row in the parent's run `run` with the child's own shard after a quorum loss, and queues
    /// repairs for what one side has missed. `home` is the parent with its shard.
    fn compare_child(
        &mut self,
        home: &Home<'a>,
        run: RunId,
        child: &ChildRecord,
    ) -> Result<(), StorageError> {
        let Some(parent) = home.shard.run(&home.entity, run)? else {
            return Ok(());
        };

        let is_open = parent.close_ns == 0;
        let initiated_event_id = child.initiated_event_id;
        // A start that is not answered yet is still to be delivered, and needs no repair.
        let is_under_way =
            child.run_id.is_empty() && (is_open || is_in_outbox(home, child.sequence)?);
        if is_under_way && is_open {
            let request_id = request_id_of_child(&parent.run_id, initiated_event_id);
            return self.compare_unanswered_start(home, &child.workflow_id, &request_id);
        }

        // A reset copies children to the new run. Only the last run that has the child may repair it.
        let heirs = self.heirs_of(home)?;
        if is_under_way || heirs.is_handed_on(run, child) {
            return Ok(());
        }

        // An open run still needs to hear of the end, whatever the closed ones know.
        let is_done = !is_open && heirs.is_end_known(child);
        let child_home = self.home(&home.entity.namespace_id, &child.workflow_id)?;
        if child_home.group == home.group {
            // Parent and child share one log, so they cannot disagree.
            return Ok(());
        }

        // If the parent has not recorded the start, the child may exist all the same. Its request id finds it.
        let first = match child.run_id.parse() {
            Ok(first) => Some(first),
            Err(_) => child_home.shard.run_of_start(
                &child_home.entity,
                &request_id_of_child(&parent.run_id, initiated_event_id),
            )?,
        };
        let last = first.map_or(Ok(None), |first| last_of_chain(&child_home, first))?;
        let has_expired = first.map_or(Ok(false), |first| self.has_expired(&child_home, first))?;

        // A reset takes back the starts that are not recorded, and leaves the other children alone.
        let was_superseded = !is_open && is_superseded(home, run, &parent)?;
        let is_withdrawn = was_superseded && child.run_id.is_empty();
        let lives_on =
            is_open || child.policy() == Policy::Abandon || (was_superseded && !is_withdrawn);

        // `last` is the last run of the child's chain, or `None` if nothing is left of it.
        match last {
            None if is_withdrawn || is_done => {}
            // Nothing is left of the child, and its shard's log may end before its start: it is lost, and was not deleted.
            None if lives_on
                && !has_expired
                && self.end_ns(&child_home) <= heard_of_start(home, &parent, run, child)? =>
            {
                sometimes!("recovery: lost child started again");
                self.findings.started_again.push(child.workflow_id.clone());
                self.repair(
                    home,
                    Repair::StartChild {
                        run,
                        initiated_event_id,
                    },
                );
            }
            // The child was deleted, and an open parent waits for it in vain.
            None if is_open => self.findings.missing.push(child.workflow_id.clone()),
            None => {}
            Some((last, record)) if record.close_ns != 0 && is_open => {
                sometimes!("recovery: end of a child told again");
                self.tell_end(&child_home, last)?;
            }
            Some((_, record)) if record.close_ns != 0 => {}
            // The child is open, though the parent's close should have stopped it.
            Some((last, _)) if !lives_on => {
                let order = match child.policy() {
                    Policy::RequestCancel => StopOrder::Cancel,
                    _ => StopOrder::Terminate,
                };

                // A child may be open although it has got the order: a client can reset it afterwards.
                if has_missed_stop(&child_home, last, order, shard_ns(&parent, parent.close_ns))? {
                    let close = Repair::CloseChild {
                        run,
                        initiated_event_id,
                    };
                    self.repair(home, close);
                }
            }
            // The child waits for its release, the parent's permission to begin. If the start is recorded,
            // `compare_parent` sees to that.
            Some((last, record)) if record.awaits_parent && child.run_id.is_empty() => {
                self.repair(&child_home, Repair::Release { run: last });
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Repairs a child whose parent is in another shard, after a quorum loss. `home` is the child with its shard.
    ///
    /// If the parent has lost the event that started it, the child is marked as an orphan, which the parent adopts when
    /// it asks for that child again. If the child waits for a release (the parent's permission to begin) that will not
    /// come, it is released.
    fn compare_parent(
        &mut self,
        home: &Home<'a>,
        execution: &ExecutionRecord,
    ) -> Result<(), StorageError> {
        let (Ok(run), Ok(first)) = (
            execution.current_run_id.parse(),
            execution.first_execution_run_id.parse(),
        ) else {
            return Ok(());
        };
        let Some(record) = home
            .shard
            .run(&home.entity, run)?
            .filter(|record| record.is_child)
        else {
            return Ok(());
        };

        let details: RunDetails = home
            .shard
            .record(&home.entity, &details_row(run))?
            .unwrap_or_default();
        let parent = self.home(&details.parent_namespace_id, &details.parent_workflow_id)?;
        if parent.group == home.group {
            return Ok(());
        }
        let Ok(parent_run) = details.parent_run_id.parse() else {
            return Ok(());
        };

        // Without its first run, the child is so old that its parent has not forgotten it, unless a rule has deleted that run.
        let first_start_ns = match home.shard.run(&home.entity, first)? {
            Some(first_record) => first_record.start_ns,
            None => start_of_expired(home, first, self.end_ns(home))?.unwrap_or(i64::MIN),
        };
        // `end_ns` is the time at which the surviving log of the parent's shard ends. Only a child that began about
        // then or later can have been forgotten.
        let is_recent = first_start_ns.saturating_add(CLOCKS_DIFFER_NS) >= self.end_ns(&parent);

        // A parent that has expired had closed in the surviving log, and so had asked for all of its children.
        let initiated_event_id = details.parent_initiated_event_id;
        let is_forgotten = is_recent
            && !has_asked_for(&parent, parent_run, initiated_event_id, &home.entity)?
            && !self.has_expired(&parent, parent_run)?;
        if is_forgotten {
            self.findings.orphans.push(home.entity.workflow_id.clone());
            self.repair(home, Repair::Orphan { run });
        } else if record.awaits_parent && record.close_ns == 0 {
            // A parent that has recorded the start, or even the end, never says again that the child may begin.
            let row = child_row(parent_run, initiated_event_id);
            let child: Option<ChildRecord> = parent.shard.record(&parent.entity, &row)?;
            if child.is_none_or(|child| !child.run_id.is_empty()) {
                self.repair(home, Repair::Release { run });
            }
        }
        Ok(())
    }

    /// Compares the workflows that a schedule has started (its actions) with their shards after a quorum loss, and
    /// queues repairs. A lost workflow is started again, and gets any pending order to stop again too.
    fn compare_actions(
        &mut self,
        home: &Home<'a>,
        schedule: &ScheduleRecord,
    ) -> Result<(), StorageError> {
        if schedule.close_ns != 0 {
            return Ok(());
        }

        for action in &schedule.starting {
            // The report of the end may have overtaken the answer to the start.
            if action.tracked && action.closed.is_none() {
                let request_id = request_id_of_action(&schedule.run_id, action.number);
                self.compare_unanswered_start(home, &action.workflow_id, &request_id)?;
            }
        }

        let mut started_again = Vec::new();
        for action in &schedule.recent {
            if action.status() == Status::Running && self.is_lost(home, action)? {
                let number = action.number;
                self.findings.started_again.push(action.workflow_id.clone());
                self.repair(home, Repair::StartAction { number });
                started_again.push(number);
            }
        }

        // These need not be among the recent ones: a backfill can start any number of others meanwhile.
        for action in &schedule.running {
            if !started_again.contains(&action.number) {
                self.compare_awaited_action(home, action)?;
            } else if action.stop() != ScheduleStop::Unspecified {
                let number = action.number;
                self.repair(home, Repair::StopAction { number });
            }
        }
        Ok(())
    }

    /// Whether the workflow of an action is lost: nothing is left of it, and it may have begun after the end of its shard's log.
    fn is_lost(&self, home: &Home<'_>, action: &RecentAction) -> Result<bool, StorageError> {
        let Ok(first) = action.run_id.parse() else {
            return Ok(false);
        };
        let action_home = self.home(&home.entity.namespace_id, &action.workflow_id)?;

        let may_be_after_end =
            self.end_ns(&action_home) <= action.actual_ns.saturating_add(CLOCKS_DIFFER_NS);
        Ok(action_home.group != home.group
            && may_be_after_end
            && last_of_chain(&action_home, first)?.is_none()
            && !self.has_expired(&action_home, first)?)
    }

    /// Compares a workflow whose end the schedule waits for. Repeats the report of its end, or an order to stop that it missed.
    fn compare_awaited_action(
        &mut self,
        home: &Home<'_>,
        action: &RunningAction,
    ) -> Result<(), StorageError> {
        let Ok(first) = action.run_id.parse() else {
            return Ok(());
        };
        let action_home = self.home(&home.entity.namespace_id, &action.workflow_id)?;
        if action_home.group == home.group {
            return Ok(());
        }

        let Some((last, record)) = last_of_chain(&action_home, first)? else {
            self.findings.missing.push(action.workflow_id.clone());
            return Ok(());
        };
        if record.close_ns != 0 {
            return self.tell_end(&action_home, last);
        }

        // The schedule cancels or terminates a workflow only once, and does not record when. So any time is possible.
        let order = match action.stop() {
            ScheduleStop::Unspecified => return Ok(()),
            ScheduleStop::Cancel => StopOrder::Cancel,
            ScheduleStop::Terminate => StopOrder::Terminate,
        };
        if has_missed_stop(&action_home, last, order, i64::MIN)? {
            let number = action.number;
            self.repair(home, Repair::StopAction { number });
        }
        Ok(())
    }
}

/// Whether this event of a run asks for the child. It is not enough that the history is so long: the log of a deposed
/// leader ends with events that the others have replaced.
fn has_asked_for(
    parent: &Home<'_>,
    run: RunId,
    initiated_event_id: i64,
    child: &EntityKey,
) -> Result<bool, StorageError> {
    let attributes = event(parent, run, initiated_event_id)?.and_then(|event| event.attributes);
    Ok(matches!(
        attributes,
        Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated))
            if initiated.workflow_id == child.workflow_id
    ))
}

/// The latest time, by the clock of the child's shard, at which that shard can have told the parent of the start.
fn heard_of_start(
    home: &Home<'_>,
    parent: &RunRecord,
    run: RunId,
    child: &ChildRecord,
) -> Result<i64, StorageError> {
    let heard_ns = match (child.started_event_id, parent.close_ns) {
        // The Started event is buffered until a workflow task ends, so its time is unknown.
        (0, 0) => return Ok(i64::MAX),
        (0, close_ns) => close_ns,
        (event_id, _) => time_of_event(home, run, event_id)?,
    };
    Ok(heard_ns.saturating_add(CLOCKS_DIFFER_NS))
}

/// The time of an event, or 0 if the run lacks it.
fn time_of_event(home: &Home<'_>, run: RunId, event_id: i64) -> Result<i64, StorageError> {
    Ok(event(home, run, event_id)?.as_ref().map_or(0, time_of))
}

impl Shard {
    /// Carries out a repair offline, as an entry of the log with this index would.
    pub(crate) fn repair(
        &self,
        log_index: u64,
        entity: &EntityKey,
        repair: Repair,
    ) -> Result<(), StorageError> {
        let mut overlay = Overlay::new(self.keys(), self.store());
        let context = Context {
            now: Timestamp::from_nanos(self.now()?),
            log_index: log_index + ServedSlots::read(&overlay)?.sequence_base(),
            version: self.level()?,
            ..Context::default()
        };

        let changes = engine::repair(&context, &overlay, entity, repair)
            .map_err(|fault| corrupt("a repair", fault))?;
        for change in &changes {
            index::write(&mut overlay, change)?;
        }
        self.store().write(overlay.into_batch())
    }

    /// Deletes the outcomes and low-water marks of the messages that the shard has received.
    fn forget_received(&self) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        let (from, to) = self.keys().received();
        batch.delete_range(from, to);
        self.store().write(batch)
    }
}
