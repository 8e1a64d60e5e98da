//! The rows of workflow updates, and the updates that a reset applies again.
//!
//! An update has a row once it is accepted, or once a reset has written its Admitted event. Other
//! admitted updates exist only in the leader's memory. Rows outlive the close of their run, to
//! answer polls and retried requests.
//!
//! **Updates that a reset brought back.** Workers find their requests in the history, so no message
//! carries them. If a worker completes a task and neither accepts nor rejects such an update, the
//! update counts as *seen*, and no further task is scheduled for it. Temporal keeps "seen" only in
//! memory, and forgets it whenever it refuses a call about the run (see `workflow::close_attempt`).
//! The update then waits again, and the next completion is followed by another task. Clients can
//! observe that, so it is the same here.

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

/// The update id in a request, or an empty string.
pub(crate) fn id_of(request: Option<&Request>) -> &str {
    request
        .and_then(|request| request.meta.as_ref())
        .map_or("", |meta| meta.update_id.as_str())
}

/// The outcome of an accepted update whose run closed before the update completed.
#[must_use]
pub fn closed_before_completion() -> Failure {
    let info = ApplicationFailureInfo {
        r#type: "AcceptedUpdateCompletedWorkflow".into(),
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

/// Reads the record of an update, if the run's history has it.
pub(crate) fn find(
    tx: &Transaction<'_>,
    run: &Run,
    id: &str,
) -> Result<Option<UpdateRecord>, Fault> {
    tx.get(&row(run.id, id))
}

/// Writes the record of an update.
pub(crate) fn put(tx: &mut Transaction<'_>, run: &Run, id: &str, record: &UpdateRecord) {
    tx.put(row(run.id, id), record);
}

/// Copies the Nexus serialization context of an update's request to its record, from which callers get it with the
/// outcome. An Accepted event that follows an Admitted one has no request, and changes nothing.
pub(crate) fn keep_context(record: &mut UpdateRecord, request: Option<&Request>) {
    if let Some(request) = request {
        record.nexus_context = request.propagated_nexus_serialization_context.clone();
    }
}

/// Applies an update again after a reset, by writing an Admitted event with its request. Does
/// nothing if the request is unknown, or the run already has the update.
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

    let mut record = UpdateRecord {
        admitted_event_id,
        ..UpdateRecord::default()
    };
    keep_context(&mut record, request);
    put(tx, run, id, &record);
    run.record.update_count += 1;
    run.record.set_brought_back(BroughtBack::Waiting);
    Ok(())
}

/// Marks the updates that a reset brought back as seen, when a worker starts or answers a workflow
/// task.
pub(crate) fn mark_seen(run: &mut Run) {
    if run.record.brought_back() == BroughtBack::Waiting {
        run.record.set_brought_back(BroughtBack::Seen);
    }
}

/// Makes seen updates wait for a worker again, as when Temporal drops a run from its memory.
/// Returns whether the run has changed.
pub(crate) fn wait_anew(run: &mut Run) -> bool {
    let were_seen = run.record.brought_back() == BroughtBack::Seen;
    if were_seen {
        run.record.set_brought_back(BroughtBack::Waiting);
    }
    were_seen
}

/// Whether an update that a reset brought back needs another workflow task after `task`, which a
/// worker is completing.
pub(crate) fn need_another_task(
    tx: &Transaction<'_>,
    run: &Run,
    task: &WorkflowTaskRecord,
) -> Result<bool, Fault> {
    if run.record.brought_back() != BroughtBack::Waiting || task.speculative_id != 0 {
        return Ok(false);
    }

    let updates = tx.scan_records::<UpdateRecord>(Table::Update, run.id)?;
    Ok(updates
        .iter()
        .any(|update| update.admitted_event_id != 0 && update.accepted_event_id == 0))
}
