//! Completion callbacks of updates. They are attached once the update is accepted, and are due when it completes or its run closes.
//!
//! No event records them. A reset takes those that still stand by along to the new run, which has their updates again.

use mainstay_api::log::{AttachUpdateCallbacks, Reply};
use mainstay_api::record::CallbackRecord;
use mainstay_base::sometimes;

use crate::nexus::callbacks;
use crate::state::run::Run;
use crate::state::store::Fault;
use crate::state::transaction::Transaction;
use crate::state::updates;
use crate::{ApplyResult, Error, empty};

/// A callback that the update has already is not added again, so a repeated request changes nothing.
pub(crate) fn attach(tx: &mut Transaction<'_>, command: &AttachUpdateCallbacks) -> ApplyResult<Reply> {
    let mut run = Run::load(tx, &command.run_id)?;
    let id = &command.update_id;
    let update = updates::find(tx, &run, id)?.filter(|update| update.accepted_event_id != 0);
    let update = update.ok_or_else(|| Error::not_found(format!("update {id} was not accepted")))?;
    let known = callbacks::all(tx, &run)?;
    let mut new = command.callbacks.clone();
    new.retain(|callback| !known.iter().any(|it| it.update_id == *id && it.callback.as_ref() == Some(callback)));
    if new.is_empty() {
        return Ok(empty());
    }
    if !run.is_open() && update.completed_event_id == 0 && !run.details(tx).reset_run_id.is_empty() {
        return Err(Error::Unavailable("the workflow was reset meanwhile; send the update again".into()).into());
    }
    sometimes!("nexus: callback attached to an update");
    callbacks::check_room(&run, &new)?;
    let records = callbacks::records(&new, &command.request_id, tx.now()).into_iter();
    callbacks::add(tx, &mut run, records.map(|record| CallbackRecord { update_id: id.clone(), ..record }).collect());
    if update.completed_event_id != 0 || !run.is_open() {
        completed(tx, &mut run, id)?;
    }
    run.save_uncounted(tx);
    Ok(empty())
}

/// An update has its outcome.
pub(crate) fn completed(tx: &mut Transaction<'_>, run: &mut Run, update_id: &str) -> Result<(), Fault> {
    callbacks::deliver_where(tx, run, |record| !update_id.is_empty() && record.update_id == update_id)
}

/// A run closes, and the run that follows it has none of its updates.
pub(crate) fn abort(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    callbacks::deliver_where(tx, run, |record| !record.update_id.is_empty())
}

/// A reset has given a run these callbacks. The updates of some may be complete in its history.
pub(crate) fn settle(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    for record in callbacks::all(tx, run)?.into_iter().filter(|record| !record.update_id.is_empty()) {
        if updates::find(tx, run, &record.update_id)?.is_some_and(|update| update.completed_event_id != 0) {
            completed(tx, run, &record.update_id)?;
        }
    }
    Ok(())
}
