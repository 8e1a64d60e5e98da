//! What can be known of the source before anything changes: its version, what it allows, and how late its lists are.

use crate::{Migration, Phase, Result};

impl Migration {
    /// Tries every kind of call that a later step sends to the source, in a way that changes nothing. What would stop a
    /// step becomes a blocker, and what a step can do without becomes a warning. Call it before [`Self::begin`].
    ///
    /// The target needs no such trial: [`Self::load`] has used the one right that all its calls need.
    ///
    /// # Errors
    /// If the source is too old, or does not answer.
    pub async fn examine(&self) -> Result<()> {
        // Once the source is fenced, this would only lengthen the pause.
        if !matches!(self.phase(), Phase::Unspecified | Phase::Copying) {
            return Ok(());
        }

        self.check_version().await?;
        self.probe_calls().await?;
        if self.options.is_dry_run && !self.is_blocked() {
            self.watch_list_lag().await?;
        }
        Ok(())
    }
}
