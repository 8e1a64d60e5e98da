//! Keeps a command that another one has overtaken from undoing that one's work.
//!
//! The record is changed by compare-and-set, and Mainstay refuses the imports of an earlier pass. No other call has such a
//! guard. So a command reads the record again before each call that would do harm after a takeover.

use mainstay_api::admin::GetMigrationRequest;
use mainstay_api::record::MigrationRecord;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use tonic::Code;

use crate::server::{call, unless};
use crate::{Error, Migration, Phase, Result};

/// The record as Mainstay has it now. Both fields are empty if the namespace is gone.
struct Stored {
    namespace_id: String,
    record: MigrationRecord,
}

impl Stored {
    /// Whether the way in wants its source to serve, without a fence.
    fn lets_source_serve(&self) -> bool {
        matches!(
            self.record.phase(),
            Phase::Unspecified | Phase::Copying | Phase::Aborted
        )
    }
}

impl Migration {
    async fn read_record(&self) -> Result<Stored> {
        let (keeper, _) = self.keeper();
        let response = call!(keeper, GetMigrationRequest {}).await;
        let response = unless(response, &[Code::NotFound])?.unwrap_or_default();
        Ok(Stored {
            namespace_id: response.namespace_id,
            record: response.migration.unwrap_or_default(),
        })
    }

    /// Whether an abort may delete the target's namespace. It may not if that was deleted, and a later migration has made
    /// another of its name. Otherwise this fails as [`Self::ensure_in_charge`] does.
    pub(crate) async fn may_delete_target(&self) -> Result<bool> {
        let stored = self.read_record().await?;
        let is_replaced = !stored.namespace_id.is_empty() && stored.namespace_id != self.target_id;
        if is_replaced {
            return Ok(false);
        }

        self.check_in_charge(stored)?;
        Ok(true)
    }

    /// Fails with [`Error::Overtaken`] if another command has taken over. Does nothing in a dry run.
    pub(crate) async fn ensure_in_charge(&self) -> Result<()> {
        if self.options.is_dry_run {
            return Ok(());
        }

        let stored = self.read_record().await?;
        self.check_in_charge(stored)
    }

    fn check_in_charge(&self, stored: Stored) -> Result<()> {
        let (_, namespace_id) = self.keeper();
        let is_same_namespace = stored.namespace_id == namespace_id;

        let is_in_charge = if self.is_departure() {
            let pass = stored.record.departure.map(|departure| departure.pass);
            is_same_namespace && pass == Some(self.pass())
        } else if self.phase() == Phase::Aborted {
            // Aborts may lift the fence side by side, but none may lift that of a later migration.
            stored.lets_source_serve()
        } else {
            let is_superseded = stored.record.why_superseded().is_some();
            is_same_namespace && stored.record.pass == self.pass() && !is_superseded
        };
        if is_in_charge {
            return Ok(());
        }

        sometimes!("migration: command is overtaken");
        Err(Error::Overtaken)
    }

    /// Ends a step that has fenced the source, and returns its `outcome`. If an abort has overtaken it, the abort may have
    /// come too early for a part of the fence, so this lifts the fence again and fails.
    pub(crate) async fn unless_aborted(&self, outcome: Result<()>) -> Result<()> {
        // A step may have failed because the target is away, and then the user should not wait for it a second time.
        let stored = match &outcome {
            Ok(()) => Some(self.read_record().await?),
            Err(_) => self.briefly(Box::pin(self.read_record())).await,
        };
        let Some(stored) = stored.filter(Stored::lets_source_serve) else {
            return outcome;
        };

        sometimes!("migration: cutover lifts its fence after an abort");
        {
            let mut record = lock(&self.record);
            record.set_phase(Phase::Aborted);
            // A third command may have opened the target in between. Then the actions that it took must not be backfilled.
            if stored.namespace_id == self.target_id {
                record.opened_ns = stored.record.opened_ns;
            }
        }
        self.lift_fence().await?;
        Err(Error::Overtaken)
    }
}
