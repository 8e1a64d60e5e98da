//! What history knows of updates: their rows, and what a reset makes of them.
//!
//! A row is there from the acceptance on, or from the event by which a reset brought an update back. Updates that are only admitted
//! are in the leader's memory. Rows outlive the close of their run: they answer polls and repeated requests.
//!
//! **Updates that a reset brought back.** Their requests are in the history that workers are sent, so no message carries them. If a worker
//! completes a task and neither accepts nor rejects such an update, the update counts as seen, and no further task is made for it.
//! Temporal remembers "seen" only in memory, and forgets it whenever it refuses a call about the run (see `workflow::close_attempt`).
//! Then the update waits again, and the next completion is followed by another task. Clients can see that, so it is the same here.

use mainstay_api::record::{BroughtBack, UpdateRecord, WorkflowTaskRecord};
use mainstay_api::temporal::common::v1::Link;
use mainstay_api::temporal::enums::v1::UpdateAdmittedEventOrigin as Origin;
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use mainstay_api::temporal::history::v1::WorkflowExecutionUpdateAdmittedEventAttributes;
use mainstay_api::temporal::update::v1::Request;
use mainstay_base::RunId;

use crate::state::event::{Attributes, NewEvent};
use crate::state::run::Run;
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::{Transaction, named};

/// The id of an update.
pub(crate) fn id_of(request: Option<&Request>) -> &str {
    request
        .and_then(|request| request.meta.as_ref())
        .map_or("", |meta| meta.update_id.as_str())
}

/// The outcome of an accepted update whose run closed before the update completed.
#[must_use]
pub fn closed_before_completion() -> Failure {
    let r#type = "AcceptedUpdateCompletedWorkflow".into();
    let info = ApplicationFailureInfo {
        r#type,
        non_retryable: true,
        ..ApplicationFailureInfo::default()
    };
    Failure {
        message:
            "Workflow Update failed because the Workflow completed before the Update completed."
                .into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    }
}

/// The row of an update.
#[must_use]
pub fn row(run: RunId, id: &str) -> Row {
    named(Table::Update, run, id)
}

/// What history knows of an update.
pub(crate) fn find(
    tx: &Transaction<'_>,
    run: &Run,
    id: &str,
) -> Result<Option<UpdateRecord>, Fault> {
    tx.get(&row(run.id, id))
}

/// Stores what history knows of an update.
pub(crate) fn put(tx: &mut Transaction<'_>, run: &Run, id: &str, record: &UpdateRecord) {
    tx.put(row(run.id, id), record);
}

/// Brings an update of an older history into this run, as admitted. One whose request is not known, or that this run has, is left.
pub(crate) fn admit_again(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    request: Option<&Request>,
    links: Vec<Link>,
) -> Result<(), Fault> {
    let id = id_of(request);
    if id.is_empty() || find(tx, run, id)?.is_some() {
        return Ok(());
    }
    let attributes = WorkflowExecutionUpdateAdmittedEventAttributes {
        request: request.cloned(),
        origin: Origin::Reapply as i32,
    };
    let event = NewEvent::from(Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(
        attributes,
    ));
    let admitted_event_id = run.write(tx, event.with_links(links));
    run.record.update_count += 1;
    put(
        tx,
        run,
        id,
        &UpdateRecord {
            admitted_event_id,
            ..UpdateRecord::default()
        },
    );
    run.record.set_brought_back(BroughtBack::Waiting);
    Ok(())
}

/// Notes that a worker has seen the updates that a reset brought back: it was given a task with the history, or has answered one.
pub(crate) fn seen(run: &mut Run) {
    if run.record.brought_back() == BroughtBack::Waiting {
        run.record.set_brought_back(BroughtBack::Seen);
    }
}

/// Lets updates that a reset brought back wait again, as when Temporal forgets what it kept in memory. Answers whether anything changed.
pub(crate) fn wait_anew(run: &mut Run) -> bool {
    let changes = run.record.brought_back() == BroughtBack::Seen;
    if changes {
        run.record.set_brought_back(BroughtBack::Waiting);
    }
    changes
}

/// Whether something that a reset brought back waits for the task after this one, which a worker completes.
pub(crate) fn wait_after(
    tx: &Transaction<'_>,
    run: &Run,
    task: &WorkflowTaskRecord,
) -> Result<bool, Fault> {
    if run.record.brought_back() != BroughtBack::Waiting || task.speculative_id != 0 {
        return Ok(false);
    }
    let rows = tx.scan_records::<UpdateRecord>(Table::Update, run.id)?;
    Ok(rows
        .iter()
        .any(|update| update.admitted_event_id != 0 && update.accepted_event_id == 0))
}
