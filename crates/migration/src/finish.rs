//! The end of the source. All its runs are terminated first, since only then can nothing more arrive. Then each history is
//! compared with the target's. A run that the cutover has missed is moved before it is terminated.
//!
//! The first termination ends the way back, so the calls that this step needs are tried before it.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{FutureExt, TryStreamExt};
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::time_ns;
use mainstay_base::sync::lock;

use crate::close_rules::RULES_STAY_OFF;
use crate::leftovers::RESTORE_ACCESS;
use crate::list_lag::Lag;
use crate::missed::Move;
use crate::passes::{RunList, SETTLE_TIMEOUT};
use crate::runs::Run;
use crate::server::{call, found, request};
use crate::{Error, Migration, Phase, Result};

/// The reason that terminations at the source, and imports at the target, record.
pub(crate) const REASON: &str = "moved to Mainstay";
const TERMINATE_BY_HAND: &str = "allow that call and repeat the command. Or terminate them with the reason \"moved to Mainstay\", \
                                 and repeat it with --accept-leftovers";
const REVOKE_ACCESS: &str = "revoke the access of clients to the source";

/// What to do with each run of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Visit {
    Terminate,
    Reconcile,
    /// As both, once the migration has finished. A run that is no part of it is only named.
    Recheck,
}

impl Migration {
    /// Ends all work at the source, except that of the workflows that the user has chosen to skip, and passes on to the
    /// target what has reached only the source. A part that the source refuses is a blocker, and the others are still done.
    ///
    /// Returns whether the runs have ended, so that they need no fence any more.
    pub(crate) async fn drain_source(&self) -> Result<bool> {
        self.verify_source().await?;
        // A deprecated namespace takes no marker, so the lag of its lists is measured before that.
        self.measure_lag().await?;

        // The cutover has done this, unless it was cut short.
        let suspended = self.suspend_source_rules().await;
        self.block_if_failed(
            "the source may send false close notices",
            RESTORE_ACCESS,
            suspended,
        )?;

        if self.phase() == Phase::Open {
            let tried = self.probe_finish().await;
            self.block_if_failed("--finish cannot begin", RESTORE_ACCESS, tried)?;
            if self.is_blocked() && !self.accepts_leftovers {
                // The migration can still be aborted. Signals need not wait for that decision.
                return self.reconcile_runs().await.map(|()| false);
            }
            self.begin_finishing().await?;
        }

        // Skipped workflows stay at the source with their descendants.
        let leaves_work = !lock(&self.record).skipped_roots.is_empty();
        // Deprecate the namespace first, or a signal-with-start would replace each terminated run.
        let is_deprecated = !leaves_work && self.deprecate().await;

        let paused = self.pause_schedules().await;
        self.block_if_failed("schedules may still act", RESTORE_ACCESS, paused)?;

        let terminated = self.terminate_runs(is_deprecated).await;
        let has_ended = matches!(terminated, Ok(true));
        self.block_if_failed(
            "runs may stay open",
            TERMINATE_BY_HAND,
            terminated.map(drop),
        )?;

        // The lists have caught up by now, also those of activities and schedules.
        let terminated = self.terminate_activities().await;
        self.block_if_failed(
            "standalone activities may stay open",
            RESTORE_ACCESS,
            terminated,
        )?;
        let checked = self.check_schedules().await;
        self.block_if_failed("schedules may be missing", RESTORE_ACCESS, checked)?;

        self.reconcile_runs().await?;

        let checked = self.check_pending_notices().await;
        self.block_if_failed("close notices may be pending", RESTORE_ACCESS, checked)?;
        Ok(has_ended)
    }

    /// Lifts the fence of the task queues for the skipped workflows, which stay at the source and need their activities.
    /// Until the source `is_drained`, that would let other runs repeat their work.
    pub(crate) async fn release_skipped(&self, is_drained: bool) -> Result<()> {
        if lock(&self.record).skipped_roots.is_empty() {
            return Ok(());
        }

        let problem = "the task queues of skipped workflows may keep their rate limit of 0";
        if is_drained {
            let resumed = self.resume_source_rules().await;
            self.block_if_failed(RULES_STAY_OFF, RESTORE_ACCESS, resumed)?;
            return self.block_if_failed(problem, RESTORE_ACCESS, self.resume_queues().await);
        }

        // The migration ends now, and no later step will lift the fence.
        if self.accepts_leftovers {
            let remedy = format!(
                "when the other runs have ended there, restore the limits that the queues' reasons name with `{}`",
                self.source.command("task-queue config set")
            );
            self.warn("namespace", &self.options.source, problem, &remedy);
        }
        Ok(())
    }

    /// Looks at the source of a finished migration once more, whose lists may have hidden a run until now.
    pub(crate) async fn recheck_source(&self) -> Result<()> {
        self.verify_source().await?;
        self.await_lists().await?;
        self.visit_runs(RunList::Open, Visit::Recheck)
            .await
            .map(drop)
    }

    /// Has the source refuse starts. Returns false, with a warning, if it does not let that be done.
    async fn deprecate(&self) -> bool {
        let Err(error) = call!(self.source, api::DeprecateNamespaceRequest {}).await else {
            return true;
        };
        let problem = format!("clients can still start workflows at the source: {error}");
        self.warn("namespace", &self.options.source, &problem, REVOKE_ACCESS);
        false
    }

    /// Terminates the source's open runs, until lists that have caught up show no further one. Returns false, and reports a
    /// blocker, if that takes longer than [`SETTLE_TIMEOUT`].
    async fn terminate_runs(&self, is_deprecated: bool) -> Result<bool> {
        self.visit_runs(RunList::Open, Visit::Terminate).await?;

        let deadline = self.host.uptime() + SETTLE_TIMEOUT.get();
        loop {
            let lag = self.await_lists().await?;
            if lag == Lag::TooLong {
                return Ok(false);
            }
            let has_terminated = self.visit_runs(RunList::Open, Visit::Terminate).await?;
            let has_time = self.host.uptime() < deadline;

            // Temporal's frontends learn of a deprecation within seconds, and take starts until then.
            let takes_starts_for_now = is_deprecated && lag != Lag::StartRefused;
            if !has_terminated && !takes_starts_for_now {
                return Ok(true);
            }
            if has_time {
                continue;
            }

            let name = &self.options.source;
            if has_terminated {
                let remedy = "stop its clients and workers, and repeat the command";
                self.block(
                    "namespace",
                    name,
                    "the source still lists open runs",
                    remedy,
                );
            } else {
                let problem = "the source takes starts although its namespace is deprecated";
                self.warn("namespace", name, problem, REVOKE_ACCESS);
            }
            return Ok(!has_terminated);
        }
    }

    /// Compares with its copy each run that has closed lately, or that the source still lists as open.
    async fn reconcile_runs(&self) -> Result<()> {
        // A row may move from the first list to the second meanwhile, or stay in the first for ever.
        for list in [RunList::Open, RunList::ClosedSince(self.last_pass_ns())] {
            self.visit_runs(list, Visit::Reconcile).await?;
        }
        Ok(())
    }

    /// Returns whether it has terminated a run.
    async fn visit_runs(&self, list: RunList, visit: Visit) -> Result<bool> {
        let has_terminated = &AtomicBool::new(false);
        let visit_one = |id: WorkflowExecution| async move {
            match self.retry_if_damaged(|| self.visit_run(&id, visit)).await {
                Ok(is_terminated) => {
                    has_terminated.fetch_or(is_terminated, Ordering::Relaxed);
                    Ok(())
                }
                Err(error) if error.is_damage() => self.report_damaged(&id, &error).await,
                Err(error) => Err(error.about(&id.workflow_id)),
            }
        };

        self.for_each_run(list, &|info| {
            visit_one(info.execution.unwrap_or_default()).boxed()
        })
        .await?;
        Ok(has_terminated.load(Ordering::Relaxed))
    }

    /// Moves a run if it was missed, and then terminates or reconciles it. Returns whether it has terminated it.
    async fn visit_run(&self, id: &WorkflowExecution, visit: Visit) -> Result<bool> {
        // The row may be stale, so only the description says whether the run is open.
        let described = self.source.describe(id).await?;
        let Some(run) = described.filter(|run| !self.is_skipped(run)) else {
            return Ok(false);
        };
        if visit != Visit::Reconcile && !run.is_open() {
            return Ok(false);
        }
        if self.move_if_missed(id).await? == Move::Stuck {
            return Ok(false);
        }

        match visit {
            Visit::Terminate => self.terminate(id).await,
            Visit::Reconcile => self.reconcile_listed(&run).await.map(|()| false),
            Visit::Recheck => self.recheck_run(id).await,
        }
    }

    /// Ends an open run of a finished migration if the target has it. Returns whether it has terminated it.
    async fn recheck_run(&self, id: &WorkflowExecution) -> Result<bool> {
        // The source's namespace may be in use again, so nothing else is touched.
        if !self.target_has(id).await? {
            let problem = "it is open at the source, and the target does not have it";
            let remedy =
                "if it belongs at the target, start it there and terminate it at the source";
            self.block("workflow", &id.workflow_id, problem, remedy);
            return Ok(false);
        }

        let was_open = self.terminate(id).await?;
        if let Some(run) = self.source.describe(id).await? {
            self.reconcile(&run).await?;
        }
        Ok(was_open)
    }

    /// Reconciles a run that should have been terminated by now.
    async fn reconcile_listed(&self, run: &Run) -> Result<()> {
        let id = &run.id;
        self.reconcile(run).await?;

        if run.is_open() && !self.is_blocked() {
            // A client has just started or reset it, or its row says that it has closed.
            let remedy = "stop the source's clients and repeat the command, or terminate it with the reason \"moved to Mainstay\"";
            self.block(
                "workflow",
                &id.workflow_id,
                "it is still open at the source",
                remedy,
            );
        }
        Ok(())
    }

    /// Returns whether the run was open.
    async fn terminate(&self, id: &WorkflowExecution) -> Result<bool> {
        // The way back gives its copies the ids of these runs.
        self.ensure_in_charge().await?;

        let response = call!(
            self.source,
            api::TerminateWorkflowExecutionRequest {
                workflow_execution: Some(id.clone()),
                identity: IDENTITY.into(),
                reason: REASON.into()
            }
        );
        let was_open = found(response.await)?.is_some();
        if was_open {
            lock(&self.report).terminated_runs += 1;
        }
        Ok(was_open)
    }

    /// Reports a run that the source cannot read. It blocks if a client may have reached it since the cutover.
    async fn report_damaged(&self, id: &WorkflowExecution, error: &Error) -> Result<()> {
        let run = self.describe_damaged(id).await?;
        let run = run.unwrap_or_else(|| Run::unknown(id));
        if self.is_skipped(&run) {
            return Ok(());
        }

        let problem = format!("the source cannot read its run {}: {error}", id.run_id);
        let close_ns = time_ns(run.info.close_time.as_ref());
        if !run.is_open() && close_ns <= lock(&self.record).opened_ns {
            let remedy = "none is needed: it had closed before the cutover";
            self.warn("workflow", &id.workflow_id, &problem, remedy);
        } else {
            let remedy = "see that the target has it with all that clients have sent to it, and then add --accept-leftovers";
            self.block("workflow", &id.workflow_id, &problem, remedy);
        }
        Ok(())
    }

    /// Reports a blocker for each schedule of the source that the target lacks.
    async fn check_schedules(&self) -> Result<()> {
        let mut listed = self
            .source
            .list_if_supported(request!(self.source, api::ListSchedulesRequest {}));

        while let Some(entry) = listed.try_next().await? {
            let id = &entry.schedule_id;
            // The row of a deleted schedule may be stale.
            if self.target.describe_schedule(id).await?.is_none()
                && self.source.describe_schedule(id).await?.is_some()
            {
                self.block(
                    "schedule",
                    id,
                    "the source has it, and the target does not have it",
                    "create it at the target, or delete it at the source; then repeat the command",
                );
            }
        }
        Ok(())
    }
}
