//! Ends runs that are too large, as level 1 has it: see [`crate::state::early_limits`].

use crate::ApplyResult;
use crate::state::early_limits::over_limit;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::workflow::lifecycle::{self, Termination};

/// Terminates the runs of the entity at hand that were noted.
pub(crate) fn end_oversized(tx: &mut Transaction<'_>) -> ApplyResult<()> {
    for id in std::mem::take(&mut tx.oversized) {
        let mut run = Run::load(tx, &id.to_string())?;
        let Some(reason) = over_limit(&run).filter(|_| run.is_open()) else {
            continue;
        };
        lifecycle::terminate(tx, &mut run, Termination::by_history(reason))?;
        run.save(tx);
    }
    Ok(())
}
