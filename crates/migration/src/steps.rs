//! The steps of a migration. Each stores its phase before it changes the source, and the next phase only when it is done.
//!
//! ```text
//! prepare ─► COPYING ─ copy_rest ─► FENCED ─ open ─► OPEN ─ finish ─► FINISHING ─► FINISHED
//!               └─────────────────────┴───────────────┴─ abort ─► ABORTED
//! ```

use mainstay_api::admin::GetMigrationRequest;
use mainstay_api::temporal::operatorservice::v1::DeleteNamespaceRequest;
use mainstay_base::sync::lock;
use tonic::Code;

use crate::close_rules::RULES_STAY_OFF;
use crate::leftovers::RESTORE_ACCESS;
use crate::runs::execution;
use crate::server::{call, unless};
use crate::{Error, Migration, Phase, Result};

impl Migration {
    /// Creates the namespace at the target, and stores the options. It is held: its timers and tasks wait, and commands
    /// of clients are refused. Of namespaces that move together, all must begin before one is prepared.
    ///
    /// # Errors
    /// If a call fails, or the phase is past copying.
    pub async fn begin(&mut self) -> Result<()> {
        self.require_phase(
            &[Phase::Unspecified, Phase::Copying, Phase::Fenced],
            "copied",
        )?;
        self.verify_source().await?;
        if self.is_target_occupied {
            let name = &self.options.target;
            return Err(Error::Refused(format!(
                "namespace {name} at the target must be empty, and has workflows, schedules or activities"
            )));
        }

        if self.target_id.is_empty() && !self.options.is_dry_run {
            self.register_target().await?;
            self.target_id = call!(self.target, GetMigrationRequest {})
                .await?
                .namespace_id;
        }

        self.update(&|record| {
            if record.phase() == Phase::Unspecified && !self.options.is_dry_run {
                record.set_phase(Phase::Copying);
            }
            // The target refuses imports of earlier passes.
            record.pass += 1;

            record.skipped_roots.extend_from_slice(&self.newly_skipped);
            record.skipped_roots.sort();
            record.skipped_roots.dedup();

            let since_ns = self
                .options
                .closed_since
                .map_or(record.closed_since_ns, |since| since.as_nanos());
            // If older closed runs are wanted than before, they must all be listed again.
            if since_ns < record.closed_since_ns {
                record.closed_until_ns = 0;
            }
            record.closed_since_ns = since_ns;
        })
        .await
    }

    /// Has [`Self::begin`] leave a workflow at the source, with its whole family. Returns whether there is such a workflow.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn skip(&mut self, id: &str) -> Result<bool> {
        let current = execution(id, "");
        let root_id = match self
            .retry_if_damaged(|| self.source.describe(&current))
            .await
        {
            // The family of a damaged run is not known. If its parent waits for it, that one is named as a blocker too.
            Err(error) if error.is_damage() => id.to_owned(),
            described => match described? {
                Some(run) => run.root_id().to_owned(),
                None => return Ok(false),
            },
        };
        self.newly_skipped.push(root_id);
        Ok(true)
    }

    /// Copies ahead while the source works, and looks for blockers.
    ///
    /// # Errors
    /// If a call fails.
    pub async fn prepare(&self) -> Result<()> {
        self.copy_settings().await?;
        let sample = self.copy_runs_ahead().await?;
        self.copy_others(false).await?;
        self.estimate_pause(sample).await
    }

    /// Pauses the source's activity queues and schedules, which fences it, and makes the final pass, which copies what
    /// earlier passes have left. The source's workers and clients must have been stopped.
    ///
    /// # Errors
    /// If a call fails.
    pub async fn copy_rest(&self) -> Result<()> {
        let started_at = self.host.uptime();
        let stopped_ns = self.now_ns();
        self.update(&|record| {
            record.set_phase(Phase::Fenced);
            record.pass += 1;
            record.stopped_ns = stopped_ns;
        })
        .await?;

        let copied = self.fence_and_copy().await;
        self.unless_aborted(copied).await?;
        lock(&self.report).pause_seconds = Some((self.host.uptime() - started_at).as_secs_f64());
        Ok(())
    }

    async fn fence_and_copy(&self) -> Result<()> {
        self.pause_queues().await?;
        self.pause_schedules().await?;

        self.copy_settings().await?;
        self.copy_runs_finally().await?;
        self.copy_kept_runs().await?;
        // Schedules, standalone activities and the configuration of task queues, as the final pass.
        self.copy_others(true).await?;

        // The pass may have found further task queues.
        self.pause_queues().await
    }

    /// Copies schedules, standalone activities and the configuration of task queues, and reports running
    /// jobs as blockers.
    async fn copy_others(&self, is_final: bool) -> Result<()> {
        self.copy_schedules(is_final).await?;
        self.copy_activities().await?;
        self.check_jobs().await?;
        self.copy_queue_configs().await
    }

    /// Opens the target's namespace, which was held until now, to clients and workers.
    ///
    /// # Errors
    /// If a call fails, or this invocation has not made a final pass without blockers.
    pub async fn open(&self) -> Result<()> {
        if self.is_blocked() || lock(&self.report).pause_seconds.is_none() {
            return Err(Error::Refused(
                "the final pass must have ended without blockers".into(),
            ));
        }

        let roster = self.take_roster().await?;
        self.update(&|record| {
            record.set_phase(Phase::Open);
            record.opened_ns = self.now_ns();
            record.list_lag_ns = self.list_lag_ns();
            roster.store_in(record);
        })
        .await?;

        // The target is open, so a failed call must not fail this step. `--finish` tries again.
        let suspended = self.suspend_source_rules().await;
        if let Err(error @ Error::Call { .. }) = &suspended {
            self.warn(
                "namespace",
                &self.options.source,
                &format!("if it has close notices, the source may send false ones until --finish: {error}"),
                "run --finish soon",
            );
            return Ok(());
        }
        suspended
    }

    /// Checks that [`Self::abort`] would begin. Changes nothing.
    ///
    /// # Errors
    /// If finishing has begun, or the target is open and the user does not accept repeated work.
    pub fn check_abort(&self, accepts_repeats: bool) -> Result<()> {
        self.require_phase(
            &[
                Phase::Unspecified,
                Phase::Copying,
                Phase::Fenced,
                Phase::Open,
                Phase::Aborted,
            ],
            "aborted",
        )?;
        if self.phase() == Phase::Open && !accepts_repeats {
            return Err(Error::Refused(format!(
                "namespace {} is open at the target: the source would repeat what was done there, and lack what was accepted there. \
                 Add --accept-repeats to go back all the same",
                self.options.target
            )));
        }
        Ok(())
    }

    /// Resumes the source's task queues and schedules. The target's namespace is deleted if it was never open.
    /// Otherwise it is held for good: its timers and tasks wait, and commands of clients are refused.
    ///
    /// `accepts_repeats` allows the abort after the target was opened, though the source repeats what was done there.
    /// A part of the fence that the source refuses to lift is a blocker.
    ///
    /// # Errors
    /// If a call fails, or as [`Self::check_abort`].
    pub async fn abort(&self, accepts_repeats: bool) -> Result<()> {
        self.check_abort(accepts_repeats)?;
        if self.phase() == Phase::Unspecified {
            return Ok(());
        }

        // A new pass also if it was aborted before, so that all shards are known to be held.
        self.update(&|record| {
            record.set_phase(Phase::Aborted);
            record.pass += 1;
        })
        .await?;

        let was_fenced = lock(&self.record).stopped_ns != 0;
        if was_fenced {
            let lifted = self.lift_fence().await;
            self.block_if_failed("the fence is not lifted", RESTORE_ACCESS, lifted)?;
        }

        // The record lists the fenced queues, so it stays until they are resumed.
        let was_never_open = lock(&self.record).opened_ns == 0;
        if self.may_end() && was_never_open {
            match self.delete_target().await {
                Err(error) if error.is_lasting() => self.warn(
                    "namespace",
                    &self.options.target,
                    &format!("its copy at the target stays held: {error}"),
                    "delete it there, after the Nexus endpoints that lead into it",
                ),
                deleted => deleted?,
            }
        }
        Ok(())
    }

    /// Resumes the source's task queues and schedules. If it refuses the one, the other is still done.
    pub(crate) async fn lift_fence(&self) -> Result<()> {
        self.verify_source().await?;

        let was_open = lock(&self.record).opened_ns != 0;
        if was_open {
            let resumed = self.resume_source_rules().await;
            self.block_if_failed(RULES_STAY_OFF, RESTORE_ACCESS, resumed)?;
        }

        let set_limit = self.source.command("task-queue config set");
        self.block_if_failed(
            "task queues may keep their rate limit of 0",
            &format!("restore the limits that their reasons name with `{set_limit}`, and repeat the command; or add --accept-leftovers"),
            self.resume_queues().await,
        )?;

        let toggle = self.source.command("schedule toggle");
        self.block_if_failed(
            "schedules may stay paused",
            &format!("resume those whose note names this command with `{toggle}`, and repeat the command; or add --accept-leftovers"),
            self.resume_schedules().await,
        )
    }

    async fn delete_target(&self) -> Result<()> {
        // Endpoints name their namespace, and a later migration's has the same name.
        if !self.may_delete_target().await? {
            return Ok(());
        }
        self.delete_endpoints().await?;

        let delete = DeleteNamespaceRequest {
            namespace_id: self.target_id.clone(),
            ..<_>::default()
        };
        unless(self.target.call(&delete).await, &[Code::NotFound]).map(drop)
    }

    /// Checks that [`Self::finish`] would begin. Changes nothing.
    ///
    /// # Errors
    /// If the target was not opened, or the migration was aborted.
    pub fn check_finish(&self) -> Result<()> {
        self.require_phase(
            &[Phase::Open, Phase::Finishing, Phase::Finished],
            "finished",
        )
    }

    /// Terminates the source's runs, moves those that the cutover has missed, and passes on what forgotten clients have
    /// sent there. It ends without blockers only if the source has nothing that the target lacks.
    ///
    /// # Errors
    /// If a call fails, or the target was not opened.
    pub async fn finish(&self) -> Result<()> {
        self.check_finish()?;
        if self.phase() == Phase::Finished {
            let checked = self.recheck_source().await;
            self.block_if_failed("the source is not checked", RESTORE_ACCESS, checked)?;
            self.waive_blockers();
            return Ok(());
        }

        let drained = self.drain_source().await;
        let is_drained = matches!(drained, Ok(true));
        self.block_if_failed(
            "the source is not drained",
            RESTORE_ACCESS,
            drained.map(drop),
        )?;
        self.release_skipped(is_drained).await?;
        if !self.may_end() {
            return Ok(());
        }

        // With accepted leftovers, the phase may still be `Open`.
        self.begin_finishing().await?;
        self.update(&|record| {
            record.set_phase(Phase::Finished);
            record.task_queues.clear();
        })
        .await
    }

    /// Enters the phase from which the migration cannot be aborted.
    pub(crate) async fn begin_finishing(&self) -> Result<()> {
        self.update(&|record| {
            record.set_phase(Phase::Finishing);
            record.list_lag_ns = self.list_lag_ns();
        })
        .await
    }

    /// Fails unless the phase is one of `allowed`. `action` completes the message "… cannot be …".
    fn require_phase(&self, allowed: &[Phase], action: &str) -> Result<()> {
        let state = match self.phase() {
            phase if allowed.contains(&phase) => return Ok(()),
            Phase::Unspecified | Phase::Copying | Phase::Fenced => "the target has not been opened",
            Phase::Open => "the target is open already",
            Phase::Aborted => {
                "its migration was aborted. Repeat --abort, and delete the target's namespace if it is still there"
            }
            Phase::Finishing | Phase::Finished => "--finish has terminated runs of the source",
        };
        Err(Error::Refused(format!(
            "namespace {} cannot be {action}: {state}",
            self.options.source
        )))
    }
}
