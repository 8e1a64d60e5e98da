//! The table of operations: one row for each [`Op`] of the log, with its executor, feature level, metrics and admission class.
//!
//! The `match` has no wildcard, so a new operation does not compile without its row. The table is here because `engine`, `shard` and
//! `node` all read it.

use mainstay_base::features::{
    ABORTABLE_SPLITS, ACTIVITY_CONTROLS, ARCHIVAL, BACKUPS, FAULT_ISOLATION, FENCING, FIRST,
    MIGRATIONS, NEXUS, OPERATION_CHANGE_DEPLOYMENT, OPERATION_IMPORT_WORKFLOW,
    OPERATION_PUT_ACCESS, OPERATION_PUT_ARCHIVE, OPERATION_RAISE_LEVEL, OPERATION_REPAIR_RELATION,
    STANDALONE_ACTIVITIES,
};

use crate::log::command::Op;
use crate::temporal::schedule::v1::SchedulePatch;
use crate::temporal::workflowservice::v1::start_batch_operation_request::Operation as BatchOperation;

/// The crate that has an operation's handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Executor {
    /// `engine::dispatch`: it changes entities.
    Engine,
    /// `shard::control`: it changes records of the cluster or of the shard itself.
    Shard,
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpSpec {
    /// Where its handler is.
    pub executor: Executor,
    /// The first feature level that has it.
    pub level: u32,
    /// The label `operation` of its `service_*` metrics. Temporal's, where it has the same operation.
    pub metric: &'static str,
    /// The same for its `persistence_*` metrics.
    pub store_metric: &'static str,
    /// It begins something that could begin later, so admission control may delay or reject it.
    pub is_new_work: bool,
    /// Applying it twice changes nothing, so a retry needs no command id: a fired timer has no row, a task's start
    /// recognises its poll, a result its attempt, and an entity its messages.
    pub is_idempotent: bool,
    /// Clients may send it to a restored cluster that is still held, to stop what must not resume.
    pub allowed_while_held: bool,
    /// Clients may send it while the disk is full: it frees space, stops what would use more, or reports on work that was handed out.
    pub allowed_while_full: bool,
    /// It only keeps this cluster running, so a standby loses nothing without it.
    pub allowed_while_fenced: bool,
}

impl OpSpec {
    /// The row of a command's operation. `None` stands for a call that is not a command, such as a query.
    #[must_use]
    pub fn of(op: Option<&Op>) -> Self {
        op.map_or(engine(FIRST, "Unknown", "Unknown"), row)
    }

    fn new_work(self) -> Self {
        Self {
            is_new_work: true,
            ..self
        }
    }

    fn idempotent(self) -> Self {
        Self {
            is_idempotent: true,
            ..self
        }
    }

    fn while_held(self) -> Self {
        Self {
            allowed_while_held: true,
            ..self
        }
    }

    fn while_full(self) -> Self {
        Self {
            allowed_while_full: true,
            ..self
        }
    }

    fn while_fenced(self) -> Self {
        Self {
            allowed_while_fenced: true,
            ..self
        }
    }

    fn stopping(self) -> Self {
        self.while_held().while_full()
    }
}

fn engine(level: u32, metric: &'static str, store_metric: &'static str) -> OpSpec {
    OpSpec {
        executor: Executor::Engine,
        level,
        metric,
        store_metric,
        is_new_work: false,
        is_idempotent: false,
        allowed_while_held: false,
        allowed_while_full: false,
        allowed_while_fenced: false,
    }
}

fn shard(level: u32, metric: &'static str, store_metric: &'static str) -> OpSpec {
    OpSpec {
        executor: Executor::Shard,
        ..engine(level, metric, store_metric)
    }
}

#[rustfmt::skip]
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn row(op: &Op) -> OpSpec {
    const CREATE: &str = "CreateWorkflowExecution";
    const UPDATE: &str = "UpdateWorkflowExecution";
    const DELETE: &str = "DeleteWorkflowExecution";
    const SCHEDULE: &str = "UpdateSchedule";
    const CLUSTER: &str = "UpdateClusterMetadata";
    const SHARD: &str = "UpdateShard";
    match op {
        Op::StartWorkflow(_) => engine(FIRST, "StartWorkflowExecution", CREATE).new_work(),
        Op::SignalWorkflow(_) => engine(FIRST, "SignalWorkflowExecution", UPDATE).new_work(),
        Op::SignalWithStart(_) => engine(FIRST, "SignalWithStartWorkflowExecution", CREATE).new_work(),
        Op::RequestCancel(_) => engine(FIRST, "RequestCancelWorkflowExecution", UPDATE).while_held(),
        Op::Terminate(_) => engine(FIRST, "TerminateWorkflowExecution", UPDATE).stopping(),
        Op::Delete(_) => engine(FIRST, "DeleteWorkflowExecution", DELETE).stopping(),
        Op::Reset(_) => engine(FIRST, "ResetWorkflowExecution", "ConflictResolveWorkflowExecution").new_work().while_held(),
        Op::ImportWorkflow(_) => engine(OPERATION_IMPORT_WORKFLOW, "ImportWorkflow", CREATE).new_work(),
        Op::ImportCopy(_) => engine(MIGRATIONS, "ImportCopy", CREATE).new_work(),
        Op::StartWorkflowTask(_) => engine(FIRST, "RecordWorkflowTaskStarted", UPDATE).idempotent(),
        Op::CompleteWorkflowTask(_) => engine(FIRST, "RespondWorkflowTaskCompleted", UPDATE).while_full(),
        Op::FailWorkflowTask(_) => engine(FIRST, "RespondWorkflowTaskFailed", UPDATE).while_full(),
        // A held cluster dispatches no task, so there it would change nothing that a worker could notice.
        Op::ResetSticky(_) => engine(FIRST, "ResetStickyTaskQueue", UPDATE).while_full(),
        Op::StartActivityTask(_) => engine(FIRST, "RecordActivityTaskStarted", UPDATE).idempotent(),
        Op::CompleteActivity(_) => engine(FIRST, "RespondActivityTaskCompleted", UPDATE).while_full(),
        Op::FailActivity(_) => engine(FIRST, "RespondActivityTaskFailed", UPDATE).while_full(),
        Op::CancelActivity(_) => engine(FIRST, "RespondActivityTaskCanceled", UPDATE).while_full(),
        Op::HeartbeatActivity(_) => engine(FIRST, "RecordActivityTaskHeartbeat", UPDATE).while_full(),
        Op::OperateActivities(_) => engine(FIRST, "OperateActivities", UPDATE).while_held(),
        Op::UpdateOptions(_) => engine(FIRST, "UpdateWorkflowExecutionOptions", UPDATE).while_held(),
        Op::PauseWorkflow(_) => engine(FIRST, "PauseWorkflowExecution", UPDATE).stopping(),
        Op::UnpauseWorkflow(_) => engine(FIRST, "UnpauseWorkflowExecution", UPDATE).while_held(),
        Op::FireTimers(_) => engine(FIRST, "FireTimers", UPDATE).idempotent(),
        Op::TimeOutSpeculativeTask(_) => engine(FIRST, "TimeOutSpeculativeTask", UPDATE),
        Op::ForgetRun(_) => engine(FIRST, "ForgetRun", UPDATE),
        Op::DeliverMessages(_) => engine(FIRST, "DeliverMessages", UPDATE).idempotent(),
        Op::AcknowledgeMessages(_) => engine(FIRST, "AcknowledgeMessages", UPDATE).idempotent(),
        Op::RepairRelation(_) => engine(OPERATION_REPAIR_RELATION, "RepairWorkflow", UPDATE),
        Op::CreateSchedule(_) => engine(FIRST, "CreateSchedule", SCHEDULE).new_work(),
        Op::UpdateSchedule(_) => engine(FIRST, "UpdateSchedule", SCHEDULE).new_work(),
        Op::PatchSchedule(request) if request.patch.as_ref().is_some_and(only_pauses) => engine(FIRST, "PatchSchedule", SCHEDULE).new_work().stopping(),
        Op::PatchSchedule(_) => engine(FIRST, "PatchSchedule", SCHEDULE).new_work(),
        Op::DeleteSchedule(_) => engine(FIRST, "DeleteSchedule", SCHEDULE).stopping(),
        Op::StartBatch(job) if job.operation.as_ref().is_some_and(ends_its_targets) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").new_work().while_full(),
        Op::StartBatch(_) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").new_work(),
        Op::StopBatch(_) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").stopping(),
        Op::AdvanceBatch(_) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").while_full(),
        Op::PutNamespace(_) => engine(FIRST, "UpdateNamespace", "UpdateNamespace").idempotent(),
        Op::RemoveNamespace(_) => engine(FIRST, "UpdateNamespace", "UpdateNamespace"),
        Op::UpdateTaskQueueConfig(_) => engine(FIRST, "UpdateTaskQueueConfig", "UpdateTaskQueueUserData"),
        Op::EndNexusAttempt(_) => engine(NEXUS, "EndNexusAttempt", UPDATE).idempotent(),
        Op::CompleteNexusOperation(_) => engine(NEXUS, "CompleteNexusOperation", UPDATE).while_full(),
        Op::StartNexusOperation(_) => engine(NEXUS, "StartNexusOperationExecution", CREATE).new_work(),
        Op::CancelNexusOperation(_) => engine(NEXUS, "RequestCancelNexusOperationExecution", UPDATE).while_held(),
        Op::TerminateNexusOperation(_) => engine(NEXUS, "TerminateNexusOperationExecution", UPDATE).stopping(),
        Op::DeleteNexusOperation(_) => engine(NEXUS, "DeleteNexusOperationExecution", DELETE).stopping(),
        Op::AttachUpdateCallbacks(_) => engine(NEXUS, "AttachUpdateCallbacks", UPDATE),
        Op::StartStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "StartActivityExecution", CREATE).new_work(),
        Op::CancelStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "RequestCancelActivityExecution", UPDATE).while_held(),
        Op::TerminateStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "TerminateActivityExecution", UPDATE).stopping(),
        Op::DeleteStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "DeleteActivityExecution", DELETE).stopping(),
        Op::AbandonAttempt(_) => engine(ACTIVITY_CONTROLS, "AbandonAttempt", UPDATE).idempotent(),
        Op::EraseEntity(_) => engine(FIRST, "Other", "Other"),
        Op::EraseRuns(_) => engine(FIRST, "Other", "Other"),
        Op::ChangeNexusEndpoint(_) => shard(NEXUS, "ChangeNexusEndpoint", "CreateOrUpdateNexusEndpoint"),
        Op::FencePermits(_) => shard(ACTIVITY_CONTROLS, "FencePermits", "UpdateTaskQueue").idempotent(),
        Op::PutMember(_) => shard(FIRST, "UpdateClusterMember", "UpsertClusterMembership").idempotent().while_fenced(),
        Op::PutAccess(_) => shard(OPERATION_PUT_ACCESS, "UpdateAccess", CLUSTER),
        Op::ChangeDeployment(_) => shard(OPERATION_CHANGE_DEPLOYMENT, "ChangeWorkerDeployment", "UpdateTaskQueueUserData"),
        Op::RaiseLevel(_) => shard(OPERATION_RAISE_LEVEL, "RaiseFeatureLevel", CLUSTER).while_fenced(),
        Op::ReleaseCluster(_) => shard(BACKUPS, "ReleaseCluster", CLUSTER),
        Op::ReportBackup(_) => shard(BACKUPS, "ReportBackup", CLUSTER).while_fenced(),
        Op::PutArchive(_) => shard(OPERATION_PUT_ARCHIVE, "PutArchive", CLUSTER),
        Op::PutArchival(_) => shard(ARCHIVAL, "PutArchival", CLUSTER),
        Op::PutFence(_) => shard(FENCING, "PutFence", CLUSTER).idempotent().while_fenced(),
        Op::ConfirmDiscards(_) => shard(FAULT_ISOLATION, "ConfirmDiscards", SHARD).while_fenced(),
        // It stops nothing, and a held cluster cannot show whether the workflow runs again.
        Op::ResumeWorkflow(_) => shard(FAULT_ISOLATION, "ResumeWorkflow", UPDATE),
        Op::PutReplicas(_) => shard(FIRST, "MoveShard", SHARD).idempotent().while_fenced(),
        Op::PutSplit(_) => shard(FIRST, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::HoldSlots(_) => shard(FIRST, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::DropSlots(_) => shard(FIRST, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::BeginArrival(_) => shard(FIRST, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::ImportRows(_) => shard(FIRST, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::EndArrival(_) => shard(FIRST, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::CommitSplit(_) => shard(ABORTABLE_SPLITS, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::AbortSplit(_) => shard(ABORTABLE_SPLITS, "SplitShard", SHARD).idempotent().while_fenced(),
        Op::UndoSplit(_) => shard(ABORTABLE_SPLITS, "SplitShard", SHARD).idempotent().while_fenced(),
    }
}

/// Any other patch would make the schedule act on what it has missed.
fn only_pauses(patch: &SchedulePatch) -> bool {
    let acts = patch.trigger_immediately.is_some() || !patch.backfill_request.is_empty();
    !patch.pause.is_empty() && patch.unpause.is_empty() && !acts
}

fn ends_its_targets(operation: &BatchOperation) -> bool {
    use BatchOperation as B;
    matches!(
        operation,
        B::DeletionOperation(_)
            | B::TerminationOperation(_)
            | B::DeleteActivitiesOperation(_)
            | B::TerminateActivitiesOperation(_)
    )
}

#[cfg(test)]
mod tests {
    use crate::temporal::schedule::v1::{BackfillRequest, TriggerImmediatelyRequest};
    use crate::temporal::workflowservice::v1::PatchScheduleRequest;

    use super::*;

    #[test]
    fn a_held_cluster_accepts_a_schedule_patch_only_if_it_does_nothing_but_pause() {
        let is_allowed = |patch| {
            let op = Op::PatchSchedule(PatchScheduleRequest {
                patch,
                ..PatchScheduleRequest::default()
            });
            OpSpec::of(Some(&op)).allowed_while_held
        };
        let pause = || SchedulePatch {
            pause: "why".into(),
            ..SchedulePatch::default()
        };
        assert!(is_allowed(Some(pause())));
        assert!(!is_allowed(None) && !is_allowed(Some(SchedulePatch::default())));
        assert!(!is_allowed(Some(SchedulePatch {
            unpause: "why".into(),
            ..pause()
        })));
        assert!(!is_allowed(Some(SchedulePatch {
            backfill_request: vec![BackfillRequest::default()],
            ..pause()
        })));
        let trigger_immediately = Some(TriggerImmediatelyRequest::default());
        assert!(!is_allowed(Some(SchedulePatch {
            trigger_immediately,
            ..pause()
        })));
    }
}
