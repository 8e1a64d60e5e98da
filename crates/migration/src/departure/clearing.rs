//! Decides what a run of the target is to the source's runs, and deletes runs there. No other file does.
//!
//! A run is deleted only if no client or worker has added to it what the source lacks, and if it is either a copy that an abort
//! takes back, or was listed as in the way and `--replace` was given.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::time_ns;
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use xxhash_rust::xxh3::xxh3_128;

use super::Departure;
use crate::passes::{LIST_LAG, RunList, SETTLE_TIMEOUT};
use crate::run_checks::author;
use crate::runs::{Run, execution};
use crate::server::{call, for_each, found};
use crate::{Error, Finding, Result};

const LOOK_AGAIN_AFTER: Knob<Duration> = Knob::near(
    "departure: look for deleted runs again after",
    Duration::from_millis(500),
);
/// The clocks of the source's shards may be so far behind the command's.
const CLOCK_SLACK_NS: i64 = 300_000_000_000;

/// What a run of the target is to the source.
pub(super) enum Standing {
    /// It is closed, and the source has the same.
    Equal,
    /// This way back has imported it while it was open, or it follows from such a run.
    Copy {
        /// A client or worker that has used it since.
        used_by: Option<String>,
    },
    /// It is an older state of a workflow of the source, or has gone on by timers alone. Deleting it loses nothing.
    Stale,
    /// It cannot stay, and deleting it may lose something. The text says why.
    Conflicting(String),
    /// It has nothing to do with the source.
    Unrelated,
}

/// The first client, worker or signalling workflow that has caused one of these events.
pub(super) fn author_among(events: &[HistoryEvent]) -> Option<&str> {
    events
        .iter()
        .find_map(|event| author(event).or_else(|| signalling_workflow(event)))
}

/// The id of the workflow that has sent a signal. It may be one that stays at the target, and never sends that again.
fn signalling_workflow(event: &HistoryEvent) -> Option<&str> {
    let Some(A::WorkflowExecutionSignaledEventAttributes(signal)) = &event.attributes else {
        return None;
    };
    Some(
        signal
            .external_workflow_execution
            .as_ref()?
            .workflow_id
            .as_str(),
    )
}

/// How many leading events two histories of a run share. An import rewrites events, but keeps their types and times.
fn common_length(left: &[HistoryEvent], right: &[HistoryEvent]) -> usize {
    let pairs = left.iter().zip(right);
    pairs
        .take_while(|(left, right)| {
            left.event_type == right.event_type && left.event_time == right.event_time
        })
        .count()
}

impl Departure {
    /// Compares a run of the target with what the source has.
    pub(super) async fn standing(&self, run: &Run) -> Result<Standing> {
        let source = &self.migration.source;
        let original = source.describe(&run.id).await?;
        if let Some(original) = &original
            && !original.is_open()
            && original.info.status == run.info.status
            && original.info.history_length == run.info.history_length
            && original.info.close_time == run.info.close_time
        {
            return Ok(Standing::Equal);
        }

        let _memory = self.reserve_for(run).await;
        let Some(events) = self.migration.target.events(run).await? else {
            return Ok(Standing::Unrelated);
        };
        let Some(original) = original else {
            return self.standing_without_original(run, &events).await;
        };

        let originals = source.events(&original).await?.unwrap_or_default();
        let added = &events[common_length(&events, &originals)..];
        if !run.is_open() && added.is_empty() && events.len() == originals.len() {
            return Ok(Standing::Equal);
        }

        let used_by = author_among(added).map(str::to_owned);
        let is_marked = self
            .mark()
            .is_some_and(|mark| events.first().is_some_and(|first| first.task_id == mark));

        Ok(match used_by {
            used_by if is_marked => Standing::Copy { used_by },
            Some(identity) => Standing::Conflicting(format!(
                "{identity:?} has added events to it there that the source lacks"
            )),
            None => Standing::Stale,
        })
    }

    /// The standing of a run whose id the source does not know.
    async fn standing_without_original(
        &self,
        run: &Run,
        events: &[HistoryEvent],
    ) -> Result<Standing> {
        let source = &self.migration.source;
        let workflow_id = &run.id.workflow_id;
        let current = source.describe(&execution(workflow_id, "")).await?;

        // A timeout, with a retry or a cron schedule, starts a further run of a chain.
        let first_run_id = &run.info.first_run_id;
        let is_in_chain = current
            .as_ref()
            .is_some_and(|current| current.info.first_run_id == *first_run_id);
        let is_successor = is_in_chain
            || (*first_run_id != run.id.run_id
                && source
                    .describe(&execution(workflow_id, first_run_id))
                    .await?
                    .is_some());

        let used_by = author_among(events).map(str::to_owned);
        if is_successor && self.mark().is_some() {
            return Ok(Standing::Copy { used_by });
        }
        if is_successor && used_by.is_none() {
            return Ok(Standing::Stale);
        }
        if !run.is_open() {
            return Ok(Standing::Unrelated);
        }

        let started_ns = time_ns(run.info.start_time.as_ref());
        let was_skipped = self
            .arrival
            .skipped_roots
            .iter()
            .any(|root| root == run.root_id());
        let was_moved = self.is_return() && started_ns <= self.arrival.stopped_ns && !was_skipped;
        Ok(if is_successor {
            Standing::Conflicting("a client or worker has continued the workflow there".into())
        } else if was_moved {
            Standing::Conflicting(
                "it was moved to the source, which no longer has it, and would run again".into(),
            )
        } else if current.is_some_and(|current| current.is_open()) {
            Standing::Conflicting("it is open there, and the source has another open run".into())
        } else {
            Standing::Unrelated
        })
    }

    /// Calls `work` once for each open run that the target lists, and for its closed runs that have the id of a run of the source
    /// which is open, or has closed since a time.
    async fn for_each_target_run<'a>(
        &'a self,
        closed_since_ns: i64,
        work: &'a (dyn Fn(Box<Run>) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<()> {
        let target = &self.migration.target;
        let work_if = |id: WorkflowExecution, is_open: bool| async move {
            match target.describe(&id).await? {
                Some(run) if run.is_open() == is_open => work(run).await,
                _ => Ok(()),
            }
        };

        let listed = target
            .runs(RunList::Open)
            .map_ok(|info| info.execution.unwrap_or_default());
        for_each(listed.boxed(), &|id| work_if(id, true).boxed()).await?;

        let of_source = self
            .open_runs()
            .chain(self.runs_closed_since(closed_since_ns));
        for_each(of_source.boxed(), &|id| work_if(id, false).boxed()).await
    }

    /// Lists what is in the way at the target. Deletes it if the user has said so, and nothing blocks.
    pub(super) async fn clear_target(&self) -> Result<()> {
        if self.target.namespace_id.is_empty() {
            return Ok(());
        }

        let stale_runs = &AtomicU64::new(0);
        let list = |run: Box<Run>| async move {
            let WorkflowExecution {
                workflow_id,
                run_id,
            } = &run.id;
            match self.standing(&run).await? {
                Standing::Stale => {
                    stale_runs.fetch_add(1, Ordering::Relaxed);
                    self.list_stale_run(&run.id);
                }
                Standing::Conflicting(reason) => self.migration.block(
                    "workflow",
                    workflow_id,
                    &format!("its run {run_id} is in the way at the target: {reason}"),
                    &format!(
                        "read its history there, and remove it with `{}`; or use --to-namespace",
                        self.migration.target.command("workflow delete")
                    ),
                ),
                Standing::Equal | Standing::Copy { .. } | Standing::Unrelated => {}
            }
            Ok(())
        };
        let since_ns = self.uncopied_since_ns();
        self.for_each_target_run(since_ns, &|run| list(run).boxed())
            .await?;
        let stale_schedules = self.list_stale_schedules().await?;

        let stale_runs = stale_runs.load(Ordering::Relaxed);
        if stale_runs + stale_schedules == 0 {
            return Ok(());
        }
        if !self.replaces {
            self.migration.block(
                "namespace",
                &self.migration.options.target,
                &format!(
                    "{stale_runs} runs and {stale_schedules} schedules are in the way at the target"
                ),
                "add --replace, which deletes them, or use --to-namespace",
            );
        }
        if self.is_blocked() || self.is_dry_run() {
            return Ok(());
        }

        self.update(&|record| record.has_deleted = true).await?;
        self.delete_stale_schedules().await?;
        self.delete_runs(since_ns, |standing| matches!(standing, Standing::Stale))
            .await
    }

    /// Names a run that `--replace` deletes, unless this command has named it.
    fn list_stale_run(&self, id: &WorkflowExecution) {
        let key = xxh3_128(format!("{} {}", id.run_id, id.workflow_id).as_bytes());
        let is_new = lock(&self.listed_runs).insert(key);
        if is_new {
            let problem = format!("its run {} at the target is out of date", id.run_id);
            self.list_in_the_way("workflow", &id.workflow_id, &problem);
        }
    }

    /// Names something that `--replace` deletes.
    pub(super) fn list_in_the_way(&self, kind: &'static str, id: &str, problem: &str) {
        let finding = Finding::new(kind, id, problem, "--replace deletes it");
        (self.announce)(&finding);
        lock(&self.own_report).in_the_way.add(finding);
    }

    /// Says which client or worker has used an open copy, if one has.
    pub(super) async fn find_used_copy(&self) -> Result<Option<String>> {
        self.require_same_target().await?;

        let used = &Mutex::new(None);
        let look_at = |id: WorkflowExecution| async move {
            let Some(copy) = self.migration.target.describe(&id).await? else {
                return Ok(());
            };
            // An attempt that has not ended has no event yet.
            let mut activities = copy.description.pending_activities.iter();
            let attempt = activities.find(|activity| activity.last_started_time.is_some());
            let worker = attempt.map(|activity| activity.last_worker_identity.clone());

            if let Standing::Copy { used_by } = self.standing(&copy).await?
                && let Some(identity) = used_by.or(worker)
            {
                let id = &id.workflow_id;
                *lock(used) = Some(format!(
                    "{identity:?} has used workflow {id:?} at the target"
                ));
            }
            Ok(())
        };

        // The source is held, so its open runs name every copy, even those that the target does not list yet.
        let both = self.open_runs().map_ok(|id| {
            let latest = execution(&id.workflow_id, "");
            futures_util::stream::iter([id, latest].map(Result::Ok))
        });
        for_each(both.try_flatten().boxed(), &|id| look_at(id).boxed()).await?;
        Ok(lock(used).take())
    }

    /// Deletes the copies of the runs that were open at the hold, except those that a client or worker has used.
    pub(super) async fn delete_open_copies(&self) -> Result<()> {
        self.require_same_target().await?;
        let since_ns = self.recorded(|record| record.stopped_ns) - CLOCK_SLACK_NS;
        self.delete_runs(since_ns, |standing| {
            matches!(standing, Standing::Copy { used_by: None })
        })
        .await
    }

    /// Deletes the target's runs that have a standing, and waits until they are gone. Temporal deletes in the background, and an
    /// import over a run that is still there would change nothing.
    async fn delete_runs(
        &self,
        closed_since_ns: i64,
        is_doomed: fn(&Standing) -> bool,
    ) -> Result<()> {
        let host = &self.migration.host;
        let target = &self.migration.target;
        let remaining = &AtomicU64::new(0);
        let delete = |run: Box<Run>| async move {
            let standing = self.standing(&run).await?;
            if let Standing::Copy {
                used_by: Some(identity),
            } = &standing
            {
                let problem = format!("{identity:?} has used its copy, which stays at the target");
                let command = target.command("workflow delete");
                let remedy = format!("read its history there, and remove it with `{command}`");
                self.migration
                    .warn("workflow", &run.id.workflow_id, &problem, &remedy);
            }
            if !is_doomed(&standing) {
                return Ok(());
            }

            // The target's lists lag, and its timers start further runs, so the first look may have missed this one.
            if matches!(standing, Standing::Stale) {
                self.list_stale_run(&run.id);
            }

            remaining.fetch_add(1, Ordering::Relaxed);
            if self.has_doomed_child(&run, is_doomed).await? {
                return Ok(());
            }
            self.delete_run(&run).await
        };

        // Each round deletes the runs whose children are gone, and finds those whose deletion is not complete.
        let mut most = 0;
        let mut fewest = u64::MAX;
        let mut deadline = host.uptime();
        loop {
            let unlisted = |id: WorkflowExecution| async move {
                match target.describe(&id).await? {
                    Some(run) if run.is_open() => delete(run).await,
                    _ => Ok(()),
                }
            };
            self.for_each_target_run(closed_since_ns, &|run| delete(run).boxed())
                .await?;
            // The target's lists lag, and may lack a copy that was imported just now.
            if remaining.load(Ordering::Relaxed) == 0 && self.mark().is_some() {
                let of_source = self
                    .open_runs()
                    .chain(self.runs_closed_since(closed_since_ns));
                for_each(of_source.boxed(), &|id| unlisted(id).boxed()).await?;
            }

            let count = remaining.swap(0, Ordering::Relaxed);
            most = most.max(count);
            if count == 0 {
                break;
            }
            if count < fewest {
                fewest = count;
                deadline = host.uptime() + SETTLE_TIMEOUT.get();
            } else if host.uptime() > deadline {
                return Err(Error::Refused(format!(
                    "the target has not deleted {count} runs yet. Repeat the command"
                )));
            }
            host.sleep(LOOK_AGAIN_AFTER.get()).await;
        }

        // A run's row in the lists is deleted last, and a late deletion would remove that of its copy.
        if most > 0 {
            lock(&self.own_report).deleted_runs += most;
            host.sleep(LIST_LAG.get()).await;
        }
        Ok(())
    }

    /// Whether a child of a run has to be deleted before it. Temporal applies the parent close policy of a deleted run in the
    /// background, and a late one would terminate the child's copy, which has the same ids.
    async fn has_doomed_child(&self, run: &Run, is_doomed: fn(&Standing) -> bool) -> Result<bool> {
        for pending in run
            .description
            .pending_children
            .iter()
            .filter(|_| run.is_open())
        {
            let latest = execution(&pending.workflow_id, "");
            if let Some(child) = self.migration.target.describe(&latest).await?
                && child.is_open()
                && child.info.first_run_id == pending.run_id
                && is_doomed(&self.standing(&child).await?)
            {
                sometimes!("departure: child is deleted before its parent");
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Asks the target to delete a run. Asking twice does no harm: an import voids the tasks of an earlier run with its ids.
    async fn delete_run(&self, run: &Run) -> Result<()> {
        // The copies of a command that has taken over would look out of date to this one.
        self.migration.ensure_in_charge().await?;

        let workflow_execution = Some(run.id.clone());
        let request = call!(
            self.migration.target,
            api::DeleteWorkflowExecutionRequest { workflow_execution }
        );
        found(request.await).map(drop)
    }
}
