//! The steps of the way back. They have the names and phases of the way in, but it is the source that is held, from `FENCED` on.
//!
//! ```text
//! prepare ─► COPYING ◄─ copy_rest ─► FENCED ─ open ─► OPEN ─ finish ─► FINISHED
//!    ▲          └──────────────────────┴───────────────┴─ abort ─► ABORTED
//!    └────────────────────────────────────────────────────────────────┘
//! ```

use mainstay_api::record::DepartureRecord;
use mainstay_base::sync::lock;

use super::Departure;
use crate::leftovers::RESTORE_ACCESS;
use crate::{Error, Phase, Result};

impl Departure {
    /// Checks the target, creates its namespace, and stores the options. If the target is unfit, that is a blocker, and the
    /// following steps change nothing, as in a dry run.
    ///
    /// # Errors
    /// If a call fails, or the phase is past copying.
    pub async fn begin(&mut self) -> Result<()> {
        self.require_phase(
            &[
                Phase::Unspecified,
                Phase::Copying,
                Phase::Fenced,
                Phase::Aborted,
            ],
            "copied",
        )?;
        if matches!(
            self.arrival.phase(),
            Phase::Copying | Phase::Fenced | Phase::Aborted
        ) {
            return Err(self.refusal(
                "moved back",
                "its migration to Mainstay was not opened, or was aborted, so the server that it came from is in charge",
            ));
        }
        if self.phase() == Phase::Fenced {
            self.require_same_target().await?;
        }

        self.target = self.examine_target().await?;
        self.migration.options.is_dry_run |= self.is_blocked();
        if self.target.namespace_id.is_empty() && !self.is_dry_run() {
            self.target.namespace_id = self.register_target().await?;
        }
        if !self.target.namespace_id.is_empty() {
            self.await_target_namespace().await?;
        }

        self.update(&|record| self.start_pass(record)).await
    }

    /// Changes the record for a new invocation.
    fn start_pass(&self, record: &mut DepartureRecord) {
        // After an abort all begins anew. Only what was done to the way in's runs stays true.
        if record.phase() == Phase::Aborted {
            *record = DepartureRecord {
                version: record.version,
                phase: record.phase,
                pass: record.pass,
                has_deleted: record.has_deleted,
                ..DepartureRecord::default()
            };
        }
        if record.phase() != Phase::Fenced && !self.is_dry_run() {
            record.set_phase(Phase::Copying);
        }
        record.pass += 1;

        // All closed runs must be listed again for another target, or if older ones are wanted than before.
        let since = self.migration.options.closed_since;
        let since_ns = since.map_or(record.closed_since_ns, |since| since.as_nanos());
        let is_other_target = record.target_namespace_id != self.target.namespace_id;
        if is_other_target || since_ns < record.closed_since_ns {
            record.closed_until_ns = 0;
        }
        record.closed_since_ns = since_ns;
        record
            .target_namespace_id
            .clone_from(&self.target.namespace_id);
    }

    /// Looks for blockers and losses while the source works. Unless there is a blocker, it then clears the target, and copies
    /// the settings and the closed runs.
    ///
    /// # Errors
    /// If a call fails.
    pub async fn prepare(&self) -> Result<()> {
        self.name_general_losses();
        self.check_open_runs().await?;
        self.check_schedules().await?;
        self.check_other_work().await?;
        self.copy_settings().await?;
        self.name_target_pollers().await?;

        self.clear_target().await?;
        let sample = self.copy_closed_runs().await?;
        self.estimate_pause(&sample);
        Ok(())
    }

    /// Holds the source, and imports its open runs and the rest of its closed ones. The source's workers should have been
    /// stopped, or it does not come to rest.
    ///
    /// # Errors
    /// If a call fails, or there is a blocker already.
    pub async fn copy_rest(&self) -> Result<()> {
        if self.is_blocked() || self.is_dry_run() {
            return Err(self.refusal("held", "it has a blocker, or this is a dry run"));
        }

        let started_at = self.migration.host.uptime();
        if !self.hold_at_rest().await? {
            return Ok(());
        }

        // Whatever the source has accepted before the hold is checked while it can still be released without an abort.
        self.check_schedules().await?;
        self.check_other_work().await?;
        self.copy_settings().await?;
        self.copy_closed_runs().await?;
        if self.is_blocked() {
            return self.release_unless_importing().await;
        }

        self.update(&|record| record.is_importing = true).await?;
        self.copy_open_runs().await?;
        self.mend_relations().await?;

        let took = self.migration.host.uptime() - started_at;
        lock(&self.migration.report).pause_seconds = Some(took.as_secs_f64());
        Ok(())
    }

    /// Puts the target in charge, and starts its schedules. If it is in charge already, this completes that.
    ///
    /// # Errors
    /// If a call fails, or this invocation has not made a final pass without blockers.
    pub async fn open(&self) -> Result<()> {
        if self.phase() == Phase::Open {
            self.require_no_abort("opened")?;
            self.require_same_target().await?;
        } else {
            if self.is_blocked() || lock(&self.migration.report).pause_seconds.is_none() {
                return Err(Error::Refused(
                    "the final pass must have ended without blockers".into(),
                ));
            }
            self.update(&|record| {
                record.set_phase(Phase::Open);
                record.opened_ns = self.migration.now_ns();
            })
            .await?;
        }

        if self.recorded(|record| record.has_started_schedules) {
            return Ok(());
        }
        if self.is_return() {
            self.way_in().resume_queues().await?;
        }
        self.start_schedules().await?;
        if self.is_blocked() {
            return Ok(());
        }
        self.update(&|record| record.has_started_schedules = true)
            .await
    }

    /// Lets [`Self::finish`] and [`Self::abort`] end the way back despite blockers, which become warnings.
    pub fn accept_leftovers(&mut self) {
        self.migration.accept_leftovers();
    }

    /// Checks that [`Self::abort`] would begin. Changes nothing.
    ///
    /// # Errors
    /// If the way back is finished, or the target has worked, or may have, and the user does not accept repeated work.
    pub async fn check_abort(&self) -> Result<()> {
        if self.phase() == Phase::Finished {
            return Err(self.refusal("aborted", "--finish has made the move final"));
        }
        if self.accepts_repeats {
            return Ok(());
        }

        let is_importing = self.recorded(|record| record.is_importing);
        let reason = match self.phase() {
            Phase::Open => "it is open at the target".into(),
            Phase::Fenced if is_importing => match self.find_used_copy().await {
                Ok(None) => return Ok(()),
                Ok(Some(used)) => used,
                Err(error) => format!("the target cannot say whether it has worked ({error})"),
            },
            _ => return Ok(()),
        };
        Err(self.refusal(
            "aborted",
            &format!(
                "{reason}. The source would repeat what was done there, and lack what was accepted there. \
                 Add --accept-repeats to go back all the same"
            ),
        ))
    }

    /// Puts the source in charge again. If the target was never open, its copies of open runs are deleted. Otherwise they stay,
    /// and its schedules are paused.
    ///
    /// # Errors
    /// If a call fails, or as [`Self::check_abort`].
    pub async fn abort(&self) -> Result<()> {
        self.check_abort().await?;
        if self.phase() == Phase::Unspecified {
            return Ok(());
        }

        let was_open = self.recorded(|record| record.opened_ns != 0);
        if self.phase() == Phase::Open {
            let is_reachable = self.reaches_same_target().await?;
            self.update(&|record| {
                record.is_aborting = true;
                record.pass += 1;
            })
            .await?;
            self.take_back_schedules(is_reachable).await?;
        }

        // The source comes first, since production waits for it. It gets a new pass also if it was aborted before, so that all
        // shards are known to be released.
        self.update(&|record| {
            record.set_phase(Phase::Aborted);
            record.pass += 1;
        })
        .await?;

        if was_open {
            let delete = self.migration.target.command("operator namespace delete");
            self.migration.warn(
                "namespace",
                &self.migration.options.target,
                "its runs are still open at the target",
                &format!("stop the workers there, save what only the target has accepted, and delete its namespace with `{delete}`"),
            );
        } else if self.recorded(|record| record.is_importing) {
            let deleted = self.delete_open_copies().await;
            if deleted.is_err() && self.migration.accepts_leftovers {
                // The record keeps saying that there are copies, so that a later abort deletes them.
                let undone = "the copies of open runs are still at the target";
                let remedy = "let no worker poll there, and repeat --abort when the target answers";
                self.migration.block_if_failed(undone, remedy, deleted)?;
                self.migration.waive_blockers();
                return Ok(());
            }

            deleted?;
            self.update(&|record| record.is_importing = false).await?;
        }
        Ok(())
    }

    /// Checks that [`Self::finish`] would begin. Changes nothing.
    ///
    /// # Errors
    /// If the target was not opened, or an abort has begun.
    pub fn check_finish(&self) -> Result<()> {
        self.require_phase(&[Phase::Open, Phase::Finished], "finished")?;
        self.require_no_abort("finished")
    }

    /// Checks once more that the target has every run that is open at the source, and rules out an abort. The source has
    /// been held since the cutover, so it has nothing to pass on.
    ///
    /// # Errors
    /// If a call fails, or as [`Self::check_finish`].
    pub async fn finish(&self) -> Result<()> {
        self.check_finish()?;
        if self.phase() == Phase::Finished {
            return Ok(());
        }

        self.open().await?;
        let checked = self.check_nothing_left().await;
        self.migration.block_if_failed(
            "the target's runs are not checked",
            RESTORE_ACCESS,
            checked,
        )?;
        if !self.migration.may_end() {
            return Ok(());
        }

        self.update(&|record| record.set_phase(Phase::Finished))
            .await
    }

    /// Fails unless the phase is one of `allowed`.
    fn require_phase(&self, allowed: &[Phase], action: &str) -> Result<()> {
        let state = match self.phase() {
            phase if allowed.contains(&phase) => return Ok(()),
            Phase::Unspecified | Phase::Copying | Phase::Fenced => "the target has not been opened",
            Phase::Aborted => "its way back was aborted",
            Phase::Open | Phase::Finishing | Phase::Finished => "the target is open already",
        };
        Err(self.refusal(action, state))
    }

    fn require_no_abort(&self, action: &str) -> Result<()> {
        if self.recorded(|record| record.is_aborting) {
            return Err(self.refusal(
                action,
                "an abort has begun. Repeat --abort --accept-repeats",
            ));
        }
        Ok(())
    }

    /// `action` completes the message "… cannot be …".
    pub(super) fn refusal(&self, action: &str, reason: &str) -> Error {
        let name = &self.migration.options.source;
        Error::Refused(format!("namespace {name} cannot be {action}: {reason}"))
    }
}
