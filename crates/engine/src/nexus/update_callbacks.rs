//! Completion callbacks of updates. They are attached once the update is accepted, and are due when it completes or its run closes.
//!
//! Only those of the first request are in an event. A reset takes those that still stand by along to the new run, which has their updates again.

use std::collections::BTreeSet;

use mainstay_api::log::{AttachUpdateCallbacks, Reply};
use mainstay_api::record::CallbackRecord;
use mainstay_api::temporal::common::v1::Callback;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::update::v1::Request;
use mainstay_base::{features, sometimes};

use crate::nexus::callbacks;
use crate::state::run::Run;
use crate::state::store::Fault;
use crate::state::transaction::Transaction;
use crate::state::updates;
use crate::{ApplyResult, Error, empty, failures};

/// Attaches callbacks to an accepted update, and delivers them at once if it has ended.
///
/// A callback that the same request has attached already is not added again, so a retry changes nothing.
pub(crate) fn attach(
    tx: &mut Transaction<'_>,
    command: &AttachUpdateCallbacks,
) -> ApplyResult<Reply> {
    let mut run = Run::load(tx, &command.run_id)?;
    let id = &command.update_id;
    let update = updates::find(tx, &run, id)?.filter(|update| update.accepted_event_id != 0);
    let update = update.ok_or_else(|| Error::not_found(format!("update {id} was not accepted")))?;

    // Drop the callbacks that the update has already. From `CALLBACKS_COME_WITH_UPDATES` on, only those count that the
    // same request has attached.
    let mut existing = callbacks::all(tx, &run)?;
    existing.retain(|record| {
        record.attached_request_id == command.request_id
            || !tx.has(features::CALLBACKS_COME_WITH_UPDATES)
    });
    let mut new = command.callbacks.clone();
    new.retain(|callback| {
        !existing
            .iter()
            .any(|record| record.update_id == *id && record.callback.as_ref() == Some(callback))
    });
    if new.is_empty() {
        return Ok(empty());
    }

    // The update goes on in the run that the reset has made, so this run must not report it as failed.
    if !run.is_open() && update.completed_event_id == 0 && !run.details(tx).reset_run_id.is_empty()
    {
        return Err(Error::Unavailable(
            "the workflow was reset meanwhile; send the update again".into(),
        )
        .into());
    }

    sometimes!("nexus: callback attached to an update");
    callbacks::check_room(&run, &new)?;
    add(tx, &mut run, id, &command.request_id, &new);
    // The update has ended already, so its callbacks are due at once.
    if update.completed_event_id != 0 || !run.is_open() {
        completed(tx, &mut run, id)?;
    }
    run.save_uncounted(tx);
    Ok(empty())
}

/// Adds the callbacks of a request to the run, marked as those of this update.
fn add(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    update_id: &str,
    request_id: &str,
    new: &[Callback],
) {
    let records = callbacks::records(new, request_id, tx.now()).into_iter();
    callbacks::add(
        tx,
        run,
        records
            .map(|record| CallbackRecord {
                update_id: update_id.into(),
                ..record
            })
            .collect(),
    );
}

/// Adds the callbacks of an update's request when a worker accepts it, since its caller may be gone by then. If the run
/// has no room for them, [`attach`] tells the caller so.
pub(crate) fn accepted(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    update_id: &str,
    request: &Request,
) {
    if tx.has(features::CALLBACKS_COME_WITH_UPDATES)
        && callbacks::check_room(run, &request.completion_callbacks).is_ok()
    {
        add(
            tx,
            run,
            update_id,
            &request.request_id,
            &request.completion_callbacks,
        );
    }
}

/// Delivers a failure to the callbacks of an update that was accepted before a reset, and now ends without an event.
/// The callbacks store the failure, since no event has it.
pub(crate) fn fail(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    update_id: &str,
    failure: &Failure,
) -> Result<(), Fault> {
    if !tx.has(features::CALLBACKS_COME_WITH_UPDATES) || update_id.is_empty() {
        return Ok(());
    }

    // A callback without attempts is one whose delivery has not begun.
    let is_small = prost::Message::encoded_len(failure) <= failures::KEPT_SIZE_MAX;
    for record in callbacks::all(tx, run)?
        .into_iter()
        .filter(|record| record.update_id == update_id && record.attempts.is_none())
    {
        let update_failure = Some(if is_small {
            failure.clone()
        } else {
            failures::truncated(failure)
        });
        callbacks::put(
            tx,
            run,
            &CallbackRecord {
                update_failure,
                ..record
            },
        );
    }

    // Schedule the deliveries.
    completed(tx, run, update_id)
}

/// Fails the callbacks of the updates that a reset has not reapplied. Nothing else would ever end those updates.
pub(crate) fn fail_dropped(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    let ids: BTreeSet<String> = callbacks::all(tx, run)?
        .into_iter()
        .map(|record| record.update_id)
        .collect();
    for id in ids {
        if updates::find(tx, run, &id)?.is_none() {
            let message =
                "Workflow Update failed because the Workflow was reset without reapplying it."
                    .into();
            fail(
                tx,
                run,
                &id,
                &Failure {
                    message,
                    ..updates::closed_before_completion()
                },
            )?;
        }
    }
    Ok(())
}

/// Schedules the callbacks of an update that has its outcome.
pub(crate) fn completed(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    update_id: &str,
) -> Result<(), Fault> {
    callbacks::deliver_where(tx, run, |record| {
        !update_id.is_empty() && record.update_id == update_id
    })
}

/// Schedules the callbacks of all updates of a closing run, since the run that follows it has none of its updates.
pub(crate) fn abort(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    callbacks::deliver_where(tx, run, |record| !record.update_id.is_empty())
}

/// After a reset has given a run its callbacks, schedules those whose updates are complete in the run's history.
pub(crate) fn settle(tx: &mut Transaction<'_>, run: &mut Run) -> Result<(), Fault> {
    for record in callbacks::all(tx, run)?
        .into_iter()
        .filter(|record| !record.update_id.is_empty())
    {
        if updates::find(tx, run, &record.update_id)?
            .is_some_and(|update| update.completed_event_id != 0)
        {
            completed(tx, run, &record.update_id)?;
        }
    }
    Ok(())
}
