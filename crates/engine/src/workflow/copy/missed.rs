//! Stores a run that a migration's cutover has missed. The namespace is open by then, so the copy replaces nothing.

use mainstay_api::log::MissedRun;
use mainstay_base::sometimes;

use super::read;
use crate::relations::children;
use crate::state::convert::or_default;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error};

/// Stores the copy unless the run exists already. Refuses an open one if the workflow's current run is not the one that the
/// sender has seen: a client may have started the workflow here since, and its work would be done twice.
pub(crate) fn put_missed(tx: &mut Transaction<'_>, missed: &MissedRun) -> ApplyResult<()> {
    let copy = or_default(&missed.run);
    let checked = read::read(tx, &copy)?;
    let id = checked.state.run.id;

    // An earlier try has stored it, and workers may have continued it since.
    if Run::find(tx, id)?.is_some() {
        return Ok(());
    }

    let is_open = checked.close.is_none();
    let current_run_id = tx.execution()?.unwrap_or_default().current_run_id;
    if is_open && current_run_id != missed.current_run_id {
        let text = format!(
            "expected the current run {:?}, got {current_run_id:?}",
            missed.current_run_id
        );
        return Err(Error::FailedPrecondition(text).into());
    }

    sometimes!("migration: missed run stored");
    super::put(tx, &copy)?;

    // The children were stored first. One that has closed since then has reported that to a parent that did not exist.
    if is_open {
        let run = Run::load_open(tx, "")?;
        for child in checked.state.children.values() {
            children::ask(tx, &run, child);
        }
    }
    Ok(())
}
