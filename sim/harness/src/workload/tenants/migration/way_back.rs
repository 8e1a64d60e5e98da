//! An operator moves a namespace to a simulated Temporal, which has runs of its own, or aborts that.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::select;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_base::sync::lock;
use mainstay_migration::Findings;
use mainstay_sim_runtime::draw;

use super::checks::{self, RUNNING, SCHEDULED, check, names};
use super::work::{self, ACTIONS, SIGNALLED, current, pause, signal, start};
use super::workers::{Ledger, Workers};
use crate::client::depart::WayBackCommand;
use crate::client::migrate::{Step, TARGET};
use crate::client::namespace::{Namespace, named_queue, sorted_ids};
use crate::client::temporal::Temporal;

/// An open workflow of the target that has nothing to do with the source.
const BYSTANDER: &str = "bystander";

/// What the target has under the id of the signalled workflow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Obstacle {
    /// Nothing.
    #[default]
    None,
    /// An earlier state of the same run, as a migration from there leaves it. `--replace` deletes it.
    StaleRun,
    /// Another open run, which only the operator may end.
    Rival,
}

/// Where the operator stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Ending {
    /// The move is finished.
    #[default]
    Finish,
    /// It is aborted when the open runs are imported.
    Abort,
    /// As `Abort`. The source works on, and then moves after all.
    AbortAndRepeat,
    /// It is aborted when the target has worked.
    AbortWhenOpen,
}

/// The parameters of a way back.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct WayBack {
    /// What is in the way at the target.
    pub obstacle: Obstacle,
    /// Up to so many imports succeed and store nothing.
    pub ignored_imports: u32,
    /// Where the operator stops.
    pub ending: Ending,
}

impl WayBack {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            obstacle: [Obstacle::None, Obstacle::StaleRun, Obstacle::Rival][prng.below(3) as usize],
            ignored_imports: prng.below(3) as u32,
            ending: match prng.below(6) {
                0 => Ending::Abort,
                1 => Ending::AbortAndRepeat,
                2 => Ending::AbortWhenOpen,
                _ => Ending::Finish,
            },
        }
    }

    pub(super) async fn work(&self, source: &Namespace) {
        let target = &source.sibling(TARGET);
        let temporal = Arc::new(Temporal::create(target, self.ignored_imports).await);
        let mut story = Story {
            shape: self,
            source,
            target,
            command: WayBackCommand {
                source,
                target,
                temporal: Arc::clone(&temporal),
                replaces: false,
                announced: Arc::default(),
            },
            started: Vec::new(),
        };

        start_unserved(target, BYSTANDER).await;
        select(Box::pin(story.play()), pin!(temporal.run_schedules())).await;
    }
}

async fn start_unserved(namespace: &Namespace, id: &str) -> WorkflowExecution {
    let request = api::StartWorkflowExecutionRequest {
        task_queue: named_queue("nobody"),
        ..namespace.start_request(id)
    };
    namespace.start(request).await
}

struct Story<'a> {
    shape: &'a WayBack,
    source: &'a Namespace,
    target: &'a Namespace,
    command: WayBackCommand<'a>,
    /// The workflows that must complete.
    started: Vec<WorkflowExecution>,
}

impl Story<'_> {
    async fn play(&mut self) {
        let ledger = &Ledger::default();
        let old = Workers::new(self.source, ledger);
        old.during(self.prepare()).await;

        if matches!(self.shape.ending, Ending::Abort | Ending::AbortAndRepeat) {
            self.command.take(Step::CopyRest).await;
            pause().await;
            old.during(self.abort_before_opening()).await;
        }
        if self.shape.ending == Ending::Abort {
            return old.during(self.check_end(self.source, ACTIONS)).await;
        }

        self.started.push(start(self.source, "last", "t").await);
        if draw(0..3) == 0 {
            self.command.take(Step::CopyRest).await;
            pause().await;
        }
        self.command.take(Step::CutOver).await;
        self.check_arrived().await;
        self.check_deleted(&BTreeSet::new()).await;

        // Attempts begin anew at the target. A worker that was forgotten at the source must get nothing there.
        ledger.forget_attempts();
        let new = Workers::new(self.target, ledger);
        old.is_held.store(true, Relaxed);
        if self.shape.ending == Ending::AbortWhenOpen {
            old.during(new.during(pause())).await;
            return self.abort_when_open().await;
        }

        let finished = new.during(async {
            pause().await;
            self.command.take(Step::Finish).await;
            self.check_end(self.target, ACTIONS).await;
        });
        old.during(finished).await;
        self.check_deleted(&BTreeSet::new()).await;
    }

    /// Fills the source, clears the target and copies ahead, while the source's workers and clients go on.
    async fn prepare(&mut self) {
        self.started = work::start_all(self.source).await;
        pause().await;

        match self.shape.obstacle {
            Obstacle::None => {}
            Obstacle::StaleRun => {
                let run = self.started[0].clone();
                let mut events = self.source.history(&run).await;
                events.truncate(2);
                self.command.temporal.plant(run, events).await;

                let is_listed = |blockers: &Findings| names(blockers, TARGET);
                self.command.take_until(Step::Prepare, is_listed).await;
                self.check_deleted(&BTreeSet::new()).await;
                self.command.replaces = true;
            }
            Obstacle::Rival => {
                let rival = start_unserved(self.target, SIGNALLED).await;
                self.command.replaces = true;

                let is_named = |blockers: &Findings| names(blockers, SIGNALLED);
                self.command.take_until(Step::Prepare, is_named).await;
                self.target.terminate(&rival).await;
            }
        }

        self.command.take(Step::Prepare).await;
        self.check_deleted(&BTreeSet::new()).await;
        signal(self.source, SIGNALLED, "early").await;
        pause().await;
    }

    async fn abort_before_opening(&self) {
        self.command.take(Step::Abort).await;
        let temporal = &self.command.temporal;
        self.check_deleted(&temporal.copied_ids().await).await;

        let mut open_ids = sorted_ids(&self.target.list(RUNNING, 100).await);
        open_ids.extend(temporal.stranded_parents().await);
        let actions = temporal.actions().await;
        check(open_ids == [BYSTANDER] && actions == 0, || {
            format!("after the abort the target runs {open_ids:?}, and has taken {actions} actions")
        });
        pause().await;
    }

    /// The operator accepts that the source repeats the steps that the target has done. It repeats no scheduled action.
    async fn abort_when_open(&self) {
        let ledger = &Ledger::default();
        let old = Workers::new(self.source, ledger);
        let actions = old.during(async {
            self.command.take(Step::AbortAnyway).await;
            let actions = self.command.temporal.actions().await;
            self.check_end(self.source, ACTIONS.saturating_sub(actions))
                .await;
            actions
        });
        let actions = actions.await;
        self.check_deleted(&BTreeSet::new()).await;

        let mut scheduled = self.source.list(SCHEDULED, 100).await;
        scheduled.extend(self.target.list(SCHEDULED, 100).await);
        let mut ids = sorted_ids(&scheduled);
        ids.dedup();
        let has_stopped = self.command.temporal.actions().await == actions;
        check(ids.len() == ACTIONS && has_stopped, || {
            format!("the two schedules have started {ids:?}, {actions} of them at the target")
        });
    }

    /// The command has deleted only runs that it had listed and was told to delete, and those of the `copied_ids`.
    async fn check_deleted(&self, copied_ids: &BTreeSet<String>) {
        for run in self.command.temporal.take_deleted().await {
            let is_listed = lock(&self.command.announced)
                .iter()
                .any(|finding| finding.problem.contains(&run.run_id));
            let is_allowed =
                (is_listed && self.command.replaces) || copied_ids.contains(&run.workflow_id);
            check(is_allowed, || format!("{run:?} was deleted at the target"));
        }
    }

    /// Every run of the held source is at the target with its history, which only timers have continued.
    async fn check_arrived(&self) {
        let stranded = self.command.temporal.stranded_parents().await;
        check(stranded.is_empty(), || {
            format!("{stranded:?} will never hear from their children")
        });

        let outline = |events: Vec<HistoryEvent>| -> Vec<_> {
            let outlines = events
                .iter()
                .map(|event| (event.event_type(), event.event_time));
            outlines.collect()
        };
        let arrived = self.target.list("", 100).await;
        for info in self.source.list("", 100).await {
            let is_there = arrived.iter().any(|copy| copy.execution == info.execution);
            let run = info.execution.unwrap_or_default();
            check(is_there, || {
                format!("the target is open, and lacks {run:?}")
            });

            let mut original = outline(self.source.history(&run).await);
            // That of a transient task is not stored.
            original.pop_if(|(kind, _)| *kind == EventType::WorkflowTaskScheduled);
            let copy = outline(self.target.history(&run).await);
            check(copy.starts_with(&original), || {
                format!("the copy of {run:?} has {copy:?}, and the original {original:?}")
            });
        }
    }

    /// All work ends in this namespace, which takes so many of the schedule's actions.
    async fn check_end(&self, namespace: &Namespace, actions: usize) {
        // The signal is refused if the command has ended or deleted the bystander.
        signal(self.target, BYSTANDER, "still open").await;
        self.target.terminate(&current(BYSTANDER)).await;
        signal(namespace, SIGNALLED, "late").await;

        let mut expected_ids: Vec<&str> = Vec::new();
        expected_ids.extend(self.started.iter().map(|run| run.workflow_id.as_str()));
        checks::check_results(namespace, &expected_ids, actions).await;
        if self.shape.ending != Ending::AbortWhenOpen {
            checks::check_schedule(namespace, false).await;
        }
    }
}
