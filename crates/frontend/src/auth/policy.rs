//! Per-method policy: required rights, audit class and rate limiting, all computed at compile time.

use mainstay_access::methods::{self, Table};
use mainstay_access::{Needs, Rights};

use super::MethodKind;

/// Long-running reads. They end when their caller's rights are revoked.
const LONG_RUNNING: [&str; 10] = [
    "DescribeActivityExecution",
    "DescribeNexusOperationExecution",
    "GetWorkflowExecutionHistory",
    "PollActivityExecution",
    "PollActivityTaskQueue",
    "PollNexusOperationExecution",
    "PollNexusTaskQueue",
    "PollWorkflowExecutionUpdate",
    "PollWorkflowTaskQueue",
    "QueryWorkflow",
];
/// Reads of the cluster's health. `/metrics` is authorized as `ListClusters`.
const DIAGNOSTIC: [&str; 3] = ["CheckCluster", "GetClusterStatus", "ListClusters"];
/// Name prefixes of workers' responses. They are charged to rate limits but never rejected: the work is already done.
const WORKER_RESPONSES: [&str; 3] = ["Respond", "Record", "ShutdownWorker"];
/// Name prefixes of methods that end something or change many workflows. The release of a kept run may delete it.
const DESTRUCTIVE: [&str; 6] = [
    "Delete",
    "KeepRun",
    "ResetWorkflowExecution",
    "StartBatchOperation",
    "StopBatchOperation",
    "Terminate",
];
/// Name prefixes of methods that stop or throttle work, and of those that resume it. An update of a schedule counts,
/// since it replaces the schedule's times and whether it is paused.
const STOPPING: [&str; 9] = [
    "CreateWorkflowRule",
    "PatchSchedule",
    "Pause",
    "RequestCancel",
    "ResetActivity",
    "SetTaskQueueLimits",
    "Unpause",
    "UpdateSchedule",
    "UpdateTaskQueueConfig",
];
/// Name prefixes of methods that decide which workers get tasks, or who may decide that.
const ROUTING: [&str; 4] = [
    "SetCurrentDeployment",
    "SetWorkerDeployment",
    "UpdateWorkerBuildIdCompatibility",
    "UpdateWorkerVersioningRules",
];

/// The policy of one method.
#[derive(Debug)]
pub(crate) struct Policy {
    /// Its name, such as `StartWorkflowExecution`.
    pub(crate) method: &'static str,
    pub(crate) needs: Needs,
    pub(crate) kind: MethodKind,
    /// Whether a rate limit may reject it.
    pub(crate) is_limited: bool,
}

impl Policy {
    /// The policy of a method, given by its snake-case name. A method without a row in the table does not compile.
    pub(crate) const fn of(table: Table, method: &str) -> Self {
        let needs = methods::needs_of(table, method);
        let method = methods::name_of(table, method);
        Self {
            method,
            needs,
            kind: kind_of(needs, method),
            is_limited: is_limited(method),
        }
    }

    /// Whether it is an administrative change: of namespaces, keys or the cluster.
    pub(super) fn is_administrative(&self) -> bool {
        let needs_admin = match self.needs {
            Needs::Namespace(any_of) | Needs::Cluster(any_of) => any_of == Rights::ADMIN,
            needs => needs == Needs::Credentials,
        };
        needs_admin && self.kind == MethodKind::Change
    }

    /// Whether the history events that it causes record the caller as their principal.
    pub(super) fn records_principal(&self) -> bool {
        self.kind != MethodKind::Read
    }
}

/// Whether calls of this method are reauthorized while they wait.
pub(super) const fn is_long_running(method: &str) -> bool {
    begins_with_any(method, &LONG_RUNNING)
}

/// Whether a node without a majority accepts the API keys that it last knew for this method. Such
/// a method shows no history, and operators need it most when the majority is lost.
pub(super) const fn is_diagnostic(method: &str) -> bool {
    begins_with_any(method, &DIAGNOSTIC)
}

/// Whether a rate limit may reject this method.
pub(super) const fn is_limited(method: &str) -> bool {
    !begins_with_any(method, &WORKER_RESPONSES)
}

/// The audit class of a method, from the rights that it needs. A method that needs the right to write is still a
/// `Change` if it destroys data, stops work or routes tasks.
pub(super) const fn kind_of(needs: Needs, method: &str) -> MethodKind {
    match needs {
        _ if begins_with_any(method, &["ListKeys", "WhoAmI", "ServerReflectionInfo"]) => {
            MethodKind::Read
        }
        // Key management needs only authentication here, but changes who may do what.
        Needs::Credentials => MethodKind::Change,
        Needs::Nothing | Needs::AnyRole => MethodKind::Read,
        Needs::Namespace(any_of) | Needs::Cluster(any_of) => {
            if any_of.intersects(Rights::READ) {
                MethodKind::Read
            } else if any_of.intersects(Rights::WORK) {
                MethodKind::Work
            } else if any_of.intersects(Rights::WRITE)
                && !begins_with_any(method, &DESTRUCTIVE)
                && !begins_with_any(method, &STOPPING)
                && !begins_with_any(method, &ROUTING)
            {
                MethodKind::Write
            } else {
                MethodKind::Change
            }
        }
    }
}

/// Whether `text` starts with any of the prefixes. Iterators and `str::starts_with` are not `const`.
const fn begins_with_any(text: &str, beginnings: &[&str]) -> bool {
    let mut at = 0;
    while at < beginnings.len() {
        if begins_with(text.as_bytes(), beginnings[at].as_bytes()) {
            return true;
        }
        at += 1;
    }
    false
}

const fn begins_with(text: &[u8], beginning: &[u8]) -> bool {
    let mut at = 0;
    while at < beginning.len() {
        if at == text.len() || text[at] != beginning[at] {
            return false;
        }
        at += 1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_method_does_is_known_by_its_row_and_name() {
        let kind = |name: &str| kind_of(methods::needs("WorkflowService", name).unwrap(), name);
        for (name, expected) in [
            ("ListWorkflowExecutions", MethodKind::Read),
            ("DescribeNamespace", MethodKind::Read),
            ("PollWorkflowTaskQueue", MethodKind::Work),
            ("ResetStickyTaskQueue", MethodKind::Work),
            ("StartWorkflowExecution", MethodKind::Write),
            ("UpdateActivityOptions", MethodKind::Write),
            ("ResetActivity", MethodKind::Change),
            ("PauseWorkflowExecution", MethodKind::Change),
            ("TerminateWorkflowExecution", MethodKind::Change),
            ("DeleteSchedule", MethodKind::Change),
            ("StartBatchOperation", MethodKind::Change),
            ("UpdateNamespace", MethodKind::Change),
        ] {
            assert_eq!(kind(name), expected, "{name}");
        }
        assert_eq!(kind_of(Needs::Credentials, "CreateKey"), MethodKind::Change);
        assert_eq!(kind_of(Needs::Credentials, "ListKeys"), MethodKind::Read);
    }

    #[test]
    fn worker_responses_are_not_limited_and_polls_are_long_running() {
        let rules = [
            Policy::of(methods::WORKFLOW_SERVICE, "poll_activity_task_queue"),
            Policy::of(methods::WORKFLOW_SERVICE, "respond_activity_task_completed"),
            Policy::of(methods::WORKFLOW_SERVICE, "start_workflow_execution"),
        ];
        assert_eq!(
            rules.map(|policy| (is_long_running(policy.method), policy.is_limited)),
            [(true, true), (false, false), (false, true)]
        );
    }
}
