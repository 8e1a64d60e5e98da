//! What is logged of calls: those that failed by the server's fault, and those that took long. Their payloads are never logged.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_api::NamespaceRequest;
use mainstay_engine::Error;

use crate::auth::{SharedSubject, Subject};
use crate::status::Refusal;

/// The methods other than polls that wait for something by design.
const WAITING: [&str; 6] = [
    "describe_activity_execution",
    "describe_nexus_operation_execution",
    "execute_multi_operation",
    "get_workflow_execution_history",
    "query_workflow",
    "update_workflow_execution",
];

/// Whether a method waits for something by design, so that its calls never count as slow.
fn waits_by_design(method: &str) -> bool {
    method.starts_with("poll_") || WAITING.contains(&method)
}

/// What a call is about, for its log lines and its audit event.
pub(crate) struct About {
    namespace: String,
    workflow_id: String,
    run_id: String,
    /// What else the audit event says. `None` for most calls, and without an audit log.
    subject: Option<SharedSubject>,
}

impl About {
    pub(crate) fn new(request: &dyn NamespaceRequest, subject: Option<Subject>) -> Self {
        Self {
            namespace: request.namespace().to_owned(),
            workflow_id: request.workflow_id().to_owned(),
            run_id: request.run_id().to_owned(),
            subject: subject.map(|subject| Arc::new(Mutex::new(subject))),
        }
    }

    pub(crate) fn subject(&self) -> Option<&SharedSubject> {
        self.subject.as_ref()
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    pub(crate) fn workflow_id(&self) -> &str {
        &self.workflow_id
    }

    pub(crate) fn run_id(&self) -> &str {
        &self.run_id
    }

    /// Logs a call that has ended, if it failed by the server's fault or took longer than `slow_after`.
    pub(crate) fn log(
        &self,
        method: &str,
        took: Duration,
        slow_after: Option<Duration>,
        refusal: Option<&Refusal>,
    ) {
        let Self {
            namespace,
            workflow_id,
            run_id,
            ..
        } = self;

        if let Some(Refusal::Error(
            error @ (Error::Internal(_)
            | Error::Discarded
            | Error::Unavailable(_)
            | Error::DiscardPending
            | Error::Moved),
        )) = refusal
        {
            tracing::error!(
                component = "frontend",
                operation = method,
                "wf-namespace" = namespace,
                "wf-id" = workflow_id,
                "wf-run-id" = run_id,
                %error,
                "a call failed"
            );
        }

        let is_slow = slow_after.is_some_and(|limit| took > limit);
        if is_slow && !waits_by_design(method) {
            tracing::warn!(
                component = "frontend",
                operation = method,
                "wf-namespace" = namespace,
                "wf-id" = workflow_id,
                "wf-run-id" = run_id,
                took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                "a call was slow"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_long_poll_counts_as_slow() {
        assert!(waits_by_design("poll_workflow_execution_time_skipping"));
        assert!(waits_by_design("get_workflow_execution_history"));
        assert!(!waits_by_design("start_workflow_execution"));
    }
}
