//! Moves a run that the cutover has missed into the open target, with its run id, its history and its pending descendants.
//!
//! A family moves whole or not at all, so every member is checked before the first is imported. Children go first: a parent
//! that is there before them would be told that they do not exist. A step that is killed in between finds the parent missing
//! again, and goes on.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::log::{MissedRun, import_copy::Change};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::HistoryEventFilterType;
use mainstay_api::temporal::history::v1::history_event::Attributes as A;
use mainstay_api::time::time_ns;
use mainstay_base::limits::IMPORT_SIZE_MAX;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;

use crate::passes::SETTLE_TIMEOUT;
use crate::roster::Copied;
use crate::run_checks::{self, Obstacle};
use crate::runs::{RELATIVES_MAX, Run, decoded, exact_copy, execution};
use crate::terminated::GENERATIONS_MAX;
use crate::tries::READ_AGAIN_AFTER;
use crate::{Migration, Result};

/// How many families that cannot move are remembered, so that each of their members does not read all the others again.
const STUCK_FAMILIES_MAX: usize = 1_000;
const TAKEN_REMEDY: &str = "to keep the target's run, terminate the source's, or add --accept-leftovers if it has ended; \
                            to keep the source's, end the target's and add --move with this id";
const STUCK_REMEDY: &str =
    "resolve that and repeat the command, or leave it behind with --accept-leftovers";

/// Whether `--finish` may go on with a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Move {
    /// The target has it now, or it was not missed.
    Settled,
    /// It or a relative was missed and cannot move, which a blocker says. It must stay as it is.
    Stuck,
}

/// Why a run cannot move.
struct Stuck {
    workflow_id: String,
    problem: String,
    remedy: &'static str,
}

type OrStuck<T> = std::result::Result<T, Stuck>;

/// A missed run that is ready to be imported.
struct Original {
    is_open: bool,
    copy: MissedRun,
    /// The first run of each child that it waits for.
    children: Vec<WorkflowExecution>,
}

impl Migration {
    /// Has [`Self::finish`] move this workflow if the target lacks its run, although the target may have deleted it, or has
    /// had another run with its id. Returns whether the source has such a workflow.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn move_anyway(&mut self, id: &str) -> Result<bool> {
        self.moved_anyway.push(id.into());
        Ok(self.source.describe(&execution(id, "")).await?.is_some())
    }

    /// Moves a run of the source if the cutover has missed it or one of its ancestors.
    pub(crate) async fn move_if_missed(&self, id: &WorkflowExecution) -> Result<Move> {
        if self.target_has(id).await? {
            return Ok(Move::Settled);
        }

        // Missed runs are rare. Moving one family at a time bounds the memory, and keeps two members from racing.
        let mut stuck_families = self.stuck_families.lock().await;
        for run in self.absent_lineage(id).await?.iter().rev() {
            if stuck_families.contains(&run.id.run_id) {
                return Ok(Move::Stuck);
            }
            if self.is_skipped(run) || self.target_has(&run.id).await? {
                continue;
            }

            if let Err(stuck) = Box::pin(self.move_absent(run)).await? {
                sometimes!("migration: missed run cannot move");
                self.block("workflow", &stuck.workflow_id, &stuck.problem, stuck.remedy);
                if stuck_families.len() < STUCK_FAMILIES_MAX {
                    stuck_families.insert(run.id.run_id.clone());
                }
                return Ok(Move::Stuck);
            }
        }
        Ok(Move::Settled)
    }

    pub(crate) async fn target_has(&self, id: &WorkflowExecution) -> Result<bool> {
        Ok(self.target.describe(id).await?.is_some())
    }

    /// A run and its ancestors, up to the first that the target has.
    async fn absent_lineage(&self, id: &WorkflowExecution) -> Result<Vec<Run>> {
        let mut lineage = Vec::new();
        let mut next = Some(id.clone());

        while let Some(id) = next.take()
            && lineage.len() < GENERATIONS_MAX
            && !self.target_has(&id).await?
            && let Some(run) = self.source.describe(&id).await?
        {
            if run.info.parent_namespace_id == self.source_id {
                next.clone_from(&run.info.parent_execution);
            }
            lineage.push(*run);
        }
        Ok(lineage)
    }

    /// Moves a run that the target lacks, if the cutover has missed it.
    async fn move_absent(&self, run: &Run) -> Result<OrStuck<()>> {
        let Some(mut copied) = self.was_chain_copied(run).await? else {
            return Ok(Ok(()));
        };
        if self.moved_anyway.contains(&run.id.workflow_id) {
            copied = Copied::No;
        }

        let is_live = run.is_open() || self.was_ended_by_finish(&run.id).await?;
        if !is_live {
            return self.move_closed(run, copied).await.map(Ok);
        }

        match copied {
            Copied::No => self.move_family(&run.id).await,
            Copied::Yes => Ok(Ok(())),
            Copied::Unknown => Ok(Err(Stuck {
                workflow_id: run.id.workflow_id.clone(),
                problem: format!(
                    "its run {} was open at the source, and the target does not have it",
                    run.id.run_id
                ),
                remedy: "if it has never run at the target, add --move with this id; if it was deleted there, add --accept-leftovers",
            })),
        }
    }

    /// Moves a closed run that the cutover has missed. It has no work left, so one that stays behind is only a warning.
    async fn move_closed(&self, run: &Run, copied: Copied) -> Result<()> {
        let is_wanted = time_ns(run.info.close_time.as_ref()) >= lock(&self.record).closed_since_ns;
        if !is_wanted {
            return Ok(());
        }

        let show = self.source.command("workflow show");
        let remedy = format!("save it with `{show}`; no id reuse policy will see it");
        match copied {
            Copied::Yes => {}
            Copied::No => {
                if let Err(stuck) = self.move_family(&run.id).await? {
                    self.warn("workflow", &stuck.workflow_id, &stuck.problem, &remedy);
                }
            }
            Copied::Unknown => {
                let problem = format!(
                    "the target lacks its closed run {}, which was either deleted there or missed",
                    run.id.run_id
                );
                self.warn("workflow", &run.id.workflow_id, &problem, &remedy);
            }
        }
        Ok(())
    }

    /// Whether the cutover has copied an absent run, or the run from which it has followed since, as by a retry. `None` if
    /// the question does not arise: the workflow began after the cutover, or the target continues it by itself.
    async fn was_chain_copied(&self, run: &Run) -> Result<Option<Copied>> {
        let stopped_ns = lock(&self.record).stopped_ns;
        let mut earliest: Option<Box<Run>> = None;

        for _ in 0..GENERATIONS_MAX {
            let run = earliest.as_deref().unwrap_or(run);
            let copied = self.was_copied(run);
            if copied == Copied::Yes {
                // Only the copy itself is missing. Its successors at the source are twins of those at the target.
                return Ok(earliest.is_none().then_some(copied));
            }
            if time_ns(run.extended.last_reset_time.as_ref()) > stopped_ns {
                return Ok(None);
            }

            let predecessor = self.predecessor(run).await?;
            if let Some(predecessor) = &predecessor
                && let Some(copy) = self.target.describe(&predecessor.id).await?
            {
                // A copy that has closed at the source leads nowhere. Any other gets its successor at the target.
                let leads_nowhere = has_closed_alike(predecessor, &copy)
                    && !self.has_other_successor(&copy, run).await?;
                return Ok(leads_nowhere.then_some(copied));
            }

            if time_ns(run.info.start_time.as_ref()) <= stopped_ns {
                return Ok(Some(copied));
            }
            if predecessor.is_none() {
                break;
            }
            earliest = predecessor;
        }
        Ok(None)
    }

    /// Whether a closed run of the target is followed by another run than the source's `successor`.
    ///
    /// After the cutover both sides time a run out at the same deadline. Within one cluster the two can get the very same close
    /// time, and the target's then looks like a copy of the source's.
    async fn has_other_successor(&self, copy: &Run, successor: &Run) -> Result<bool> {
        if time_ns(copy.info.close_time.as_ref()) <= lock(&self.record).stopped_ns {
            return Ok(false);
        }

        let close_event = self
            .target
            .first_event(&copy.id, HistoryEventFilterType::CloseEvent)
            .await?;
        // Clients that do not ask for more are shown a timeout with a successor as continue-as-new.
        let next_run_id = match close_event {
            Some(A::WorkflowExecutionTimedOutEventAttributes(a)) => a.new_execution_run_id,
            Some(A::WorkflowExecutionContinuedAsNewEventAttributes(a)) => a.new_execution_run_id,
            _ => return Ok(false),
        };
        Ok(!next_run_id.is_empty() && next_run_id != successor.id.run_id)
    }

    /// The run that this one continues, if the source still has it.
    async fn predecessor(&self, run: &Run) -> Result<Option<Box<Run>>> {
        if run.info.first_run_id == run.id.run_id {
            return Ok(None);
        }

        // A limit of no bytes gives the first event alone.
        let events = self.source_history(run, 0).await?;
        let first = decoded(&events).next().and_then(|event| event.attributes);
        match first {
            Some(A::WorkflowExecutionStartedEventAttributes(started))
                if !started.continued_execution_run_id.is_empty() =>
            {
                let id = execution(&run.id.workflow_id, &started.continued_execution_run_id);
                self.source.describe(&id).await
            }
            _ => Ok(None),
        }
    }

    /// Moves a run with the descendants that it waits for.
    async fn move_family(&self, top: &WorkflowExecution) -> Result<OrStuck<()>> {
        // Each member comes after its parent. Only ids are kept, so each history is read once more for its import.
        let mut family = vec![top.clone()];
        let mut checked = 0;
        while let Some(member) = family.get(checked) {
            let original = match self.read_missed(member).await? {
                Ok(original) => original,
                Err(stuck) => return Ok(Err(stuck)),
            };
            checked += 1;

            for child in &original.children {
                family.extend(self.absent_child(child).await?);
            }
            if family.len() > RELATIVES_MAX {
                let problem = format!("it has over {RELATIVES_MAX} descendants");
                return Ok(Err(stuck(top, &problem, STUCK_REMEDY)));
            }
        }

        for member in family.iter().rev() {
            let imported = match self.read_missed(member).await? {
                Ok(original) => self.import_missed(member, original).await?,
                Err(stuck) => Err(stuck),
            };
            if imported.is_err() {
                return Ok(imported);
            }
        }
        Ok(Ok(()))
    }

    /// The latest run of a child, which is named by its first. `None` if the target has or has had it, or the source has not.
    async fn absent_child(&self, child: &WorkflowExecution) -> Result<Option<WorkflowExecution>> {
        let current = self
            .source
            .describe(&execution(&child.workflow_id, ""))
            .await?;
        let latest = match current {
            Some(run) if run.info.first_run_id == child.run_id => Some(run),
            _ => self.source.describe(child).await?,
        };

        let Some(latest) = latest.filter(|run| self.was_copied(run) != Copied::Yes) else {
            return Ok(None);
        };
        let is_at_target = self.target_has(&latest.id).await?
            || self
                .target
                .describe(&execution(&child.workflow_id, ""))
                .await?
                .is_some_and(|copy| copy.is_open() && copy.info.first_run_id == child.run_id);
        Ok((!is_at_target).then_some(latest.id))
    }

    /// Reads a missed run as it was before `--finish`, and checks that it can move. Waits while it is busy.
    async fn read_missed(&self, id: &WorkflowExecution) -> Result<OrStuck<Original>> {
        let deadline = self.host.uptime() + SETTLE_TIMEOUT.get();
        let (run, events) = loop {
            let Some(mut run) = self.source.describe(id).await? else {
                return Ok(Err(stuck(id, "it is being deleted", STUCK_REMEDY)));
            };
            let can_change = run.is_open();
            let mut events = self.source_history(&run, IMPORT_SIZE_MAX).await?;
            self.undo_finish(&mut run, &mut events).await?;

            let mut obstacle = run_checks::of_description(&run, &self.source_id);
            if obstacle.is_none() && run.is_open() {
                obstacle = self.check_history(&run, &events).await?;
            }
            match obstacle {
                None => break (run, events),
                Some(Obstacle::Busy(_)) if can_change && self.host.uptime() < deadline => {
                    self.host.sleep(READ_AGAIN_AFTER.get()).await;
                }
                Some(Obstacle::Busy(problem)) => return Ok(Err(stuck(id, problem, STUCK_REMEDY))),
                Some(
                    Obstacle::Lasting(problem)
                    | Obstacle::AboveLimit(problem)
                    | Obstacle::Inherited(problem),
                ) => {
                    return Ok(Err(stuck(id, &problem, STUCK_REMEDY)));
                }
            }
        };

        let mut current_run_id = String::new();
        let mut children = Vec::new();
        if run.is_open() {
            if let Some(current) = self
                .target
                .describe(&execution(&id.workflow_id, ""))
                .await?
            {
                if !self.may_follow(&current).await? {
                    let problem = format!("the target has run {} with its id", current.id.run_id);
                    return Ok(Err(stuck(id, &problem, TAKEN_REMEDY)));
                }
                current_run_id = current.id.run_id;
            }
            children = pending_children(&events);
        }

        let copy = exact_copy(&run, events, false);
        Ok(Ok(Original {
            is_open: run.is_open(),
            copy: MissedRun {
                run: Some(copy),
                current_run_id,
            },
            children,
        }))
    }

    /// Whether a missed run may become current after this run of the target. If the target has started that one, it may be
    /// the same work, which a client has asked for again. Only the operator can know.
    async fn may_follow(&self, current: &Run) -> Result<bool> {
        if current.is_open() {
            return Ok(false);
        }
        if self.moved_anyway.contains(&current.id.workflow_id) {
            return Ok(true);
        }

        let original = self.source.describe(&current.id).await?;
        Ok(original.is_some_and(|original| has_closed_alike(&original, current)))
    }

    async fn import_missed(
        &self,
        id: &WorkflowExecution,
        original: Original,
    ) -> Result<OrStuck<()>> {
        let change = Change::MissedRun(original.copy);
        if let Err(error) = self.import(&id.workflow_id, change).await {
            let problem = format!("the target refuses it: {}", error.refusal()?);
            return Ok(Err(stuck(id, &problem, STUCK_REMEDY)));
        }

        lock(&self.report).copied_runs += 1;
        if original.is_open {
            let problem = format!(
                "the cutover has missed its run {}, which is moved now",
                id.run_id
            );
            let remedy = "repeat the requests for it that the target has refused since";
            self.warn("workflow", &id.workflow_id, &problem, remedy);
        }
        Ok(Ok(()))
    }
}

fn stuck(id: &WorkflowExecution, problem: &str, remedy: &'static str) -> Stuck {
    Stuck {
        workflow_id: id.workflow_id.clone(),
        problem: format!(
            "the cutover has missed its run {}, which cannot move: {problem}",
            id.run_id
        ),
        remedy,
    }
}

/// Whether a run has closed at the source, and the target has a copy of that.
fn has_closed_alike(original: &Run, copy: &Run) -> bool {
    !copy.is_open() && copy.info.close_time == original.info.close_time
}

/// The first run of each child that has started and not closed. The description would lack one that `--finish` has ended.
fn pending_children(events: &[Bytes]) -> Vec<WorkflowExecution> {
    let mut pending = BTreeMap::new();
    for event in decoded(events) {
        let closed = match event.attributes {
            Some(A::ChildWorkflowExecutionStartedEventAttributes(child)) => {
                let first_run = child.workflow_execution.unwrap_or_default();
                pending.insert(child.initiated_event_id, first_run);
                continue;
            }
            Some(A::ChildWorkflowExecutionCompletedEventAttributes(a)) => a.initiated_event_id,
            Some(A::ChildWorkflowExecutionFailedEventAttributes(a)) => a.initiated_event_id,
            Some(A::ChildWorkflowExecutionCanceledEventAttributes(a)) => a.initiated_event_id,
            Some(A::ChildWorkflowExecutionTimedOutEventAttributes(a)) => a.initiated_event_id,
            Some(A::ChildWorkflowExecutionTerminatedEventAttributes(a)) => a.initiated_event_id,
            _ => continue,
        };
        pending.remove(&closed);
    }
    pending.into_values().collect()
}
