//! How workers end workflow tasks: they complete them, or fail them by a report or by a bad command.

use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_engine::note::{WorkflowTaskEnd, WorkflowTaskEnded};
use metrics::{Counter, counter};

use super::by_namespace::ByNamespace;
use super::camel;
use crate::namespace_registry::Registry;

/// The values of the label `operation`.
const COMPLETED: &str = "RespondWorkflowTaskCompleted";
const FAILED: &str = "RespondWorkflowTaskFailed";
pub(super) const IN_WORKFLOW: &str = "WorkflowContext";

/// The counters that each end increments, by the end and by whether the attempt was the first.
#[derive(Default)]
pub(super) struct WorkflowTasks(ByNamespace<(WorkflowTaskEnd, bool), Vec<Counter>>);

impl WorkflowTasks {
    /// Counts the end of a workflow task.
    pub(super) fn ended(&self, registry: &Registry, ended: &WorkflowTaskEnded) {
        let key = (ended.end, ended.is_first_attempt);
        let counters = self.0.get(registry, &ended.namespace_id, &key, |label| {
            counters(&label.of_counters, ended)
        });

        for counter in counters.iter() {
            counter.increment(1);
        }
    }
}

fn counters(namespace: &str, ended: &WorkflowTaskEnded) -> Vec<Counter> {
    let labels = |operation: &str| {
        vec![
            ("operation", operation.to_owned()),
            ("service_name", "history".to_owned()),
            ("namespace", namespace.to_owned()),
        ]
    };
    let labels_of_attempt = |operation: &str| {
        let mut labels = labels(operation);
        labels.push(("first_attempt", ended.is_first_attempt.to_string()));
        labels
    };
    let failed = |operation: &str, cause: Cause| {
        let name = cause.as_str_name();
        let mut labels = labels_of_attempt(operation);
        labels.push((
            "failure",
            camel(name.trim_start_matches("WORKFLOW_TASK_FAILED_CAUSE_")),
        ));
        counter!("failed_workflow_tasks", &labels)
    };

    match ended.end {
        WorkflowTaskEnd::Completed { is_sticky } => {
            let by_stickiness = if is_sticky {
                "complete_workflow_task_sticky_enabled_count"
            } else {
                "complete_workflow_task_sticky_disabled_count"
            };
            vec![
                counter!("workflow_tasks_completed", &labels_of_attempt(IN_WORKFLOW)),
                counter!(by_stickiness, &labels(COMPLETED)),
            ]
        }
        WorkflowTaskEnd::Failed(cause) => vec![failed(FAILED, cause)],
        WorkflowTaskEnd::BadCommand(cause) => {
            let mut counters = vec![failed(COMPLETED, cause)];
            if let Some(name) = counter_of_limit(cause) {
                counters.push(counter!(name, &labels(COMPLETED)));
            }
            counters
        }
    }
}

/// The counter of the limit that a command has exceeded, if it has one.
fn counter_of_limit(cause: Cause) -> Option<&'static str> {
    match cause {
        Cause::PendingActivitiesLimitExceeded => Some("wf_too_many_pending_activities"),
        Cause::PendingChildWorkflowsLimitExceeded => Some("wf_too_many_pending_child_workflows"),
        Cause::PendingRequestCancelLimitExceeded => Some("wf_too_many_pending_cancel_requests"),
        Cause::PendingSignalsLimitExceeded => Some("wf_too_many_pending_external_workflow_signals"),
        _ => None,
    }
}
