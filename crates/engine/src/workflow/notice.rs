//! Reads what the notice of a closed run says.

use mainstay_api::close_rules::{Notice, status_name};
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::enums::v1::TimeoutType;
use mainstay_api::temporal::failure::v1::{
    CanceledFailureInfo, Failure, TerminatedFailureInfo, TimeoutFailureInfo, failure::FailureInfo,
};

use crate::ApplyResult;
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::store::Fault;
use crate::state::transaction::Transaction;
use crate::workflow::report;
use crate::workflow::start::{event_link, event_reference};

/// The notice of a closed run in the namespace with this name.
pub(crate) fn read(tx: &Transaction<'_>, run: &Run, namespace: &str) -> ApplyResult<Notice> {
    let record = &run.record;
    let close = report::event(tx, run, record.next_event_id - 1)?
        .ok_or_else(|| Fault(format!("run {} has no end to report", run.id)))?;
    let reference = event_reference(close.event_id, close.event_type());
    let (result, failure) = close.attributes.map(outcome_of).unwrap_or_default();

    let next_run_id = match &record.notice {
        Some(notice) if !notice.next_run_id.is_empty() => &notice.next_run_id,
        _ => &run.details(tx).successor_run_id,
    };
    Ok(Notice {
        namespace: namespace.into(),
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: record.run_id.clone(),
        next_run_id: next_run_id.clone(),
        workflow_type: record.workflow_type.clone(),
        task_queue: record.task_queue.clone(),
        status: status_name(record.status()),
        start_ns: record.start_ns,
        close_ns: record.close_ns,
        result,
        failure,
        link: event_link(tx, run, namespace, reference),
    })
}

/// The result and the failure in a close event. It has at most one of them.
fn outcome_of(close: Attributes) -> (Option<Payload>, Option<Failure>) {
    let failure = |message: String, info| Failure {
        message,
        failure_info: Some(info),
        ..Failure::default()
    };

    let failure = match close {
        Attributes::WorkflowExecutionCompletedEventAttributes(completed) => {
            let payloads = completed.result.unwrap_or_default().payloads;
            return (payloads.into_iter().next(), None);
        }
        Attributes::WorkflowExecutionFailedEventAttributes(failed) => {
            failed.failure.unwrap_or_default()
        }
        Attributes::WorkflowExecutionCanceledEventAttributes(canceled) => failure(
            "workflow canceled".into(),
            FailureInfo::CanceledFailureInfo(CanceledFailureInfo {
                details: canceled.details,
                ..CanceledFailureInfo::default()
            }),
        ),
        Attributes::WorkflowExecutionTerminatedEventAttributes(terminated) => failure(
            terminated.reason,
            FailureInfo::TerminatedFailureInfo(TerminatedFailureInfo {
                identity: terminated.identity,
            }),
        ),
        Attributes::WorkflowExecutionTimedOutEventAttributes(_) => failure(
            "workflow timed out".into(),
            FailureInfo::TimeoutFailureInfo(TimeoutFailureInfo {
                timeout_type: TimeoutType::StartToClose as i32,
                last_heartbeat_details: None,
            }),
        ),
        _ => return (None, None),
    };
    (None, Some(failure))
}
