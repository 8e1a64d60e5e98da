//! The authorization table: the rights that each method needs. A method without a row does not compile, since its
//! service looks it up in a constant ([`needs_of`]).

use std::fmt;

use crate::{Rights, Role};

/// The requirement for calling a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing: the method is public.
    Nothing,
    /// Authentication, but no role.
    Credentials,
    /// A role anywhere.
    AnyRole,
    /// One of these rights in the namespace that the call is about.
    Namespace(Rights),
    /// One of these rights in the cluster.
    Cluster(Rights),
}

impl fmt::Display for Needs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::Credentials => f.write_str("credentials"),
            Self::AnyRole => f.write_str("a role"),
            Self::Namespace(Rights::READ_OR_WORK) => f.write_str("read or worker"),
            Self::Namespace(any_of) | Self::Cluster(any_of) => {
                f.write_str(any_of.least_role().map_or("more", Role::name))
            }
        }
    }
}

/// Methods by what they need.
pub type Table = &'static [(Needs, &'static [&'static str])];

/// Temporal's WorkflowService. It differs from Temporal's own table (`common/api/metadata.go`): a role in one namespace
/// is enough to use a web interface, and workers need no write access.
pub const WORKFLOW_SERVICE: Table = &[
    (Needs::Nothing, &["GetSystemInfo"]),
    (
        Needs::AnyRole,
        &["GetClusterInfo", "GetSearchAttributes", "ListNamespaces"],
    ),
    (
        Needs::Namespace(Rights::READ_OR_WORK),
        &[
            "DescribeNamespace",
            "FetchWorkerConfig",
            "GetWorkflowExecutionHistory",
        ],
    ),
    (
        Needs::Namespace(Rights::READ),
        &[
            "CountActivityExecutions",
            "CountNexusOperationExecutions",
            "CountSchedules",
            "CountWorkers",
            "CountWorkflowExecutions",
            "DescribeActivityExecution",
            "DescribeBatchOperation",
            "DescribeDeployment",
            "DescribeNexusOperationExecution",
            "DescribeSchedule",
            "DescribeTaskQueue",
            "DescribeWorker",
            "DescribeWorkerDeployment",
            "DescribeWorkerDeploymentVersion",
            "DescribeWorkflowExecution",
            "DescribeWorkflowRule",
            "GetCurrentDeployment",
            "GetDeploymentReachability",
            "GetWorkerBuildIdCompatibility",
            "GetWorkerTaskReachability",
            "GetWorkerVersioningRules",
            "GetWorkflowExecutionHistoryReverse",
            "ListActivityExecutions",
            "ListArchivedWorkflowExecutions",
            "ListBatchOperations",
            "ListClosedWorkflowExecutions",
            "ListDeployments",
            "ListNexusOperationExecutions",
            "ListOpenWorkflowExecutions",
            "ListScheduleMatchingTimes",
            "ListSchedules",
            "ListTaskQueuePartitions",
            "ListWorkerDeployments",
            "ListWorkers",
            "ListWorkflowExecutions",
            "ListWorkflowRules",
            "PollActivityExecution",
            "PollNexusOperationExecution",
            "PollWorkflowExecutionTimeSkipping",
            "PollWorkflowExecutionUpdate",
            "QueryWorkflow",
            "ScanWorkflowExecutions",
            "ValidateWorkerDeploymentVersionComputeConfig",
        ],
    ),
    (
        Needs::Namespace(Rights::WORK),
        &[
            "PollActivityTaskQueue",
            "PollNexusTaskQueue",
            "PollWorkflowTaskQueue",
            "RecordActivityTaskHeartbeat",
            "RecordActivityTaskHeartbeatById",
            "RecordWorkerHeartbeat",
            "ResetStickyTaskQueue",
            "RespondActivityTaskCanceled",
            "RespondActivityTaskCanceledById",
            "RespondActivityTaskCompleted",
            "RespondActivityTaskCompletedById",
            "RespondActivityTaskFailed",
            "RespondActivityTaskFailedById",
            "RespondNexusTaskCompleted",
            "RespondNexusTaskFailed",
            "RespondQueryTaskCompleted",
            "RespondWorkflowTaskCompleted",
            "RespondWorkflowTaskFailed",
            "ShutdownWorker",
        ],
    ),
    (
        Needs::Namespace(Rights::WRITE),
        &[
            "CreateSchedule",
            "CreateWorkerDeployment",
            "CreateWorkerDeploymentVersion",
            "CreateWorkflowRule",
            "DeleteActivityExecution",
            "DeleteNexusOperationExecution",
            "DeleteSchedule",
            "DeleteWorkerDeployment",
            "DeleteWorkerDeploymentVersion",
            "DeleteWorkflowExecution",
            "DeleteWorkflowRule",
            "ExecuteMultiOperation",
            "PatchSchedule",
            "PauseActivity",
            "PauseActivityExecution",
            "PauseWorkflowExecution",
            "RequestCancelActivityExecution",
            "RequestCancelNexusOperationExecution",
            "RequestCancelWorkflowExecution",
            "ResetActivity",
            "ResetActivityExecution",
            "ResetWorkflowExecution",
            "SetCurrentDeployment",
            "SetWorkerDeploymentCurrentVersion",
            "SetWorkerDeploymentManager",
            "SetWorkerDeploymentRampingVersion",
            "SignalWithStartWorkflowExecution",
            "SignalWorkflowExecution",
            "StartActivityExecution",
            "StartBatchOperation",
            "StartNexusOperationExecution",
            "StartWorkflowExecution",
            "StopBatchOperation",
            "TerminateActivityExecution",
            "TerminateNexusOperationExecution",
            "TerminateWorkflowExecution",
            "TriggerWorkflowRule",
            "UnpauseActivity",
            "UnpauseActivityExecution",
            "UnpauseWorkflowExecution",
            "UpdateActivityExecutionOptions",
            "UpdateActivityOptions",
            "UpdateSchedule",
            "UpdateTaskQueueConfig",
            "UpdateWorkerBuildIdCompatibility",
            "UpdateWorkerConfig",
            "UpdateWorkerDeploymentVersionComputeConfig",
            "UpdateWorkerDeploymentVersionMetadata",
            "UpdateWorkerVersioningRules",
            "UpdateWorkflowExecution",
            "UpdateWorkflowExecutionOptions",
        ],
    ),
    (
        Needs::Namespace(Rights::ADMIN),
        &["DeprecateNamespace", "RegisterNamespace", "UpdateNamespace"],
    ),
];

/// Temporal's OperatorService.
pub const OPERATOR_SERVICE: Table = &[
    // Workers of the Java SDK ask for these.
    (
        Needs::Namespace(Rights::READ_OR_WORK),
        &["ListSearchAttributes"],
    ),
    (
        Needs::Namespace(Rights::READ),
        &["DescribeNamespaceRestore"],
    ),
    (
        Needs::Namespace(Rights::ADMIN),
        &[
            "AddSearchAttributes",
            "DeleteNamespace",
            "RemoveSearchAttributes",
            "RestoreNamespace",
            "SoftDeleteNamespace",
        ],
    ),
    // Every namespace may need to find an endpoint. The secret part of a URL is shown only to a cluster admin.
    (Needs::AnyRole, &["GetNexusEndpoint", "ListNexusEndpoints"]),
    (Needs::Cluster(Rights::READ), &["ListClusters"]),
    (
        Needs::Cluster(Rights::ADMIN),
        &[
            "AddOrUpdateRemoteCluster",
            "CreateNexusEndpoint",
            "DeleteNexusEndpoint",
            "RemoveRemoteCluster",
            "UpdateNexusEndpoint",
        ],
    ),
];

/// Our own AdminService. Key management also checks the roles that the key has or gets.
pub const ADMIN_SERVICE: Table = &[
    (
        Needs::Credentials,
        &[
            "CreateKey",
            "CreateLoginLink",
            "ListKeys",
            "RevokeKey",
            "RotateKey",
            "WhoAmI",
        ],
    ),
    (
        Needs::Namespace(Rights::READ),
        &[
            "ExplainQuery",
            "GetRunRetention",
            "GetTaskQueueLimits",
            "ListTaskQueueLimits",
        ],
    ),
    (
        Needs::Namespace(Rights::WRITE),
        &["KeepRun", "SetTaskQueueLimits"],
    ),
    (
        Needs::Namespace(Rights::READ),
        &["GetSuspensions", "ListCallableNexusEndpoints"],
    ),
    // An imported history could forge principals and results.
    (
        Needs::Namespace(Rights::ADMIN),
        &[
            "GetMigration",
            "ImportCopy",
            "ImportWorkflow",
            "PutMigration",
        ],
    ),
    (
        Needs::Namespace(Rights::ADMIN),
        &["RepairWorkflow", "ResumeWorkflow"],
    ),
    (
        Needs::Cluster(Rights::READ),
        &["CheckCluster", "GetClusterStatus", "GetNexusCallers"],
    ),
    (
        Needs::Cluster(Rights::ADMIN),
        &[
            "AbortSplit",
            "ChangeMember",
            "ClearAlarm",
            "CreateBackup",
            "EndSessions",
            "EnforceAccess",
            "FenceCluster",
            "MoveShard",
            "PutArchival",
            "PutArchive",
            "ReleaseCluster",
            "ReportBackup",
            "SetNexusCallers",
            "SplitShard",
            "UpgradeCluster",
        ],
    ),
];

const HEALTH: Table = &[(Needs::Nothing, &["Check", "Watch"])];
const REFLECTION: Table = &[(Needs::Credentials, &["ServerReflectionInfo"])];

const SERVICES: [(&str, Table); 5] = [
    ("WorkflowService", WORKFLOW_SERVICE),
    ("OperatorService", OPERATOR_SERVICE),
    ("AdminService", ADMIN_SERVICE),
    ("Health", HEALTH),
    ("ServerReflection", REFLECTION),
];

/// The table of a service, whose name may be given with its package.
fn table_of(service: &str) -> Option<Table> {
    let service = service.rsplit('.').next().unwrap_or(service);
    SERVICES
        .iter()
        .find(|(name, _)| *name == service)
        .map(|(_, table)| *table)
}

/// Whether a method is public. Much faster than [`needs`], which scans every method.
#[must_use]
pub fn needs_nothing(service: &str, method: &str) -> bool {
    let mut rows = table_of(service).unwrap_or_default().iter();
    rows.any(|(needs, methods)| *needs == Needs::Nothing && methods.contains(&method))
}

/// What a method needs; `None` for an unknown method. The service may be given with its package.
#[must_use]
pub fn needs(service: &str, method: &str) -> Option<Needs> {
    let table = table_of(service)?;
    table
        .iter()
        .find(|(_, methods)| methods.contains(&method))
        .map(|(needs, _)| *needs)
}

/// What a method needs, for constants: `start_workflow_execution` is found as `StartWorkflowExecution`.
///
/// # Panics
/// If the table has no such method. In a constant that is an error of the compiler.
#[must_use]
pub const fn needs_of(table: Table, method: &str) -> Needs {
    row_of(table, method).0
}

/// The name of a method as the service's description has it, for constants.
///
/// # Panics
/// As [`needs_of`].
#[must_use]
pub const fn name_of(table: Table, method: &str) -> &'static str {
    row_of(table, method).1
}

/// Finds a method by its name in snake case, and returns what it needs and its name in the table. A `const fn` cannot use iterators.
const fn row_of(table: Table, method: &str) -> (Needs, &'static str) {
    let mut row = 0;
    while row < table.len() {
        let (needs, methods) = table[row];
        let mut at = 0;
        while at < methods.len() {
            if is_same(methods[at].as_bytes(), method.as_bytes()) {
                return (needs, methods[at]);
            }
            at += 1;
        }
        row += 1;
    }
    panic!("this method has no row in access::methods: say there who may call it")
}

/// Whether a name in camel case and one with underscores are the same.
const fn is_same(camel: &[u8], snake: &[u8]) -> bool {
    let mut camel_at = 0;
    let mut snake_at = 0;

    while camel_at < camel.len() {
        if snake_at < snake.len() && snake[snake_at] == b'_' {
            snake_at += 1;
        }
        if snake_at == snake.len() || !camel[camel_at].eq_ignore_ascii_case(&snake[snake_at]) {
            return false;
        }
        camel_at += 1;
        snake_at += 1;
    }
    snake_at == snake.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_method_is_found_by_either_name() {
        const START: Needs = needs_of(WORKFLOW_SERVICE, "start_workflow_execution");
        assert_eq!(START, Needs::Namespace(Rights::WRITE));
        assert_eq!(
            name_of(WORKFLOW_SERVICE, "start_workflow_execution"),
            "StartWorkflowExecution"
        );
        assert_eq!(
            needs(
                "temporal.api.workflowservice.v1.WorkflowService",
                "StartWorkflowExecution"
            ),
            Some(START)
        );
        assert_eq!(needs("WorkflowService", "StartWorkflow"), None);
        assert!(
            needs_nothing("grpc.health.v1.Health", "Check")
                && needs_nothing("WorkflowService", "GetSystemInfo")
        );
        assert!(
            !needs_nothing("WorkflowService", "StartWorkflowExecution")
                && !needs_nothing("Other", "Check")
        );
        assert!(
            is_same(b"GetId", b"get_id")
                && !is_same(b"GetId", b"get_ids")
                && !is_same(b"GetIds", b"get_id")
        );
    }

    #[test]
    fn no_method_has_two_rows() {
        for (service, table) in SERVICES {
            let mut all: Vec<&str> = table
                .iter()
                .flat_map(|(_, methods)| methods.iter().copied())
                .collect();
            let count = all.len();
            all.sort_unstable();
            all.dedup();
            assert_eq!(all.len(), count, "{service}");
        }
    }
}
