//! Terminates runs that exceed the size limits of feature level 1: see [`crate::state::early_limits`].

use crate::ApplyResult;
use crate::state::early_limits::over_limit;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::workflow::lifecycle::{self, Termination};

/// Terminates the runs that this command saved while they were too large, unless they have closed or shrunk since.
pub(crate) fn end_oversized(tx: &mut Transaction<'_>) -> ApplyResult<()> {
    for id in std::mem::take(&mut tx.oversized) {
        let mut run = Run::load(tx, &id.to_string())?;
        if let Some(reason) = over_limit(&run)
            && run.is_open()
        {
            lifecycle::terminate(tx, &mut run, Termination::by_history(reason))?;
            run.save(tx);
        }
    }
    Ok(())
}
