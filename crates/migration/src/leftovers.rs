//! Calls that fail for good, and what they leave undone.
//!
//! `--finish` and `--abort` do all that they can, and name the rest as blockers. If the operator cannot resolve one,
//! `--accept-leftovers` ends the migration all the same.

use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use tonic::Code;

use crate::{Error, Migration, Result};

/// The remedy for a call that has failed for good.
pub(crate) const RESTORE_ACCESS: &str =
    "allow that call and repeat the command, or end the migration as it is with --accept-leftovers";
/// How long to wait for a call that the migration can do without.
const OPTIONAL_CALL_TIMEOUT: Knob<Duration> = Knob::near(
    "migration: timeout of an optional call",
    Duration::from_secs(10),
);

impl Error {
    /// Whether the server has refused a call in a way that waiting does not change.
    pub(crate) fn is_lasting(&self) -> bool {
        self.is(&[
            Code::PermissionDenied,
            Code::Unauthenticated,
            Code::Unimplemented,
            Code::InvalidArgument,
            Code::FailedPrecondition,
            Code::NotFound,
            Code::DataLoss,
        ])
    }
}

impl Migration {
    /// Lets [`Self::finish`] and [`Self::abort`] end the migration despite blockers, which become warnings.
    pub fn accept_leftovers(&mut self) {
        self.accepts_leftovers = true;
    }

    /// Turns a call that has failed for good into a blocker, so that the rest of a step is still done. `undone` says what the
    /// failure leaves undone. A failure that may pass is returned, unless the operator accepts leftovers.
    pub(crate) fn block_if_failed(
        &self,
        undone: &str,
        remedy: &str,
        result: Result<()>,
    ) -> Result<()> {
        let Err(error) = result else {
            return Ok(());
        };

        let may_go_on = match &error {
            // Another command may have taken over.
            Error::Call { method, .. } if ["GetMigration", "PutMigration"].contains(method) => {
                false
            }
            Error::Call { .. } => error.is_lasting() || self.accepts_leftovers,
            _ => false,
        };
        if !may_go_on {
            return Err(error);
        }

        let problem = format!("{undone}: {error}");
        self.block("namespace", &self.options.source, &problem, remedy);
        Ok(())
    }

    /// Whether the migration may end: nothing blocks, or the operator accepts leftovers. Then the blockers become warnings.
    pub(crate) fn may_end(&self) -> bool {
        self.waive_blockers();
        !self.is_blocked()
    }

    /// Turns the blockers into warnings if the operator accepts leftovers.
    pub(crate) fn waive_blockers(&self) {
        if self.accepts_leftovers {
            lock(&self.report).accept_blockers();
        }
    }

    /// Awaits a call that the migration can do without. Returns `None` if it fails or takes long.
    pub(crate) async fn briefly<T>(&self, call: BoxFuture<'_, Result<T>>) -> Option<T> {
        match select(call, self.host.sleep(OPTIONAL_CALL_TIMEOUT.get())).await {
            Either::Left((response, _)) => response.ok(),
            Either::Right(_) => None,
        }
    }
}
