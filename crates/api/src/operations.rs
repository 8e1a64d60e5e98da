//! The table of operations: one row for each [`Op`] of the log, with its executor, feature level, metrics and kind.
//!
//! The `match` has no wildcard, so a new operation does not compile without its row. The table is here because `engine`, `shard` and
//! `node` all read it.

use mainstay_base::features::{
    ABORTABLE_SPLITS, ACTIVITY_CONTROLS, ARCHIVAL, BACKUPS, CLOSE_RULES, FAULT_ISOLATION, FIRST,
    MIGRATIONS, NEXUS, OPERATION_CHANGE_DEPLOYMENT, OPERATION_IMPORT_WORKFLOW,
    OPERATION_PUT_ACCESS, OPERATION_PUT_ARCHIVE, OPERATION_RAISE_LEVEL, OPERATION_REPAIR_RELATION,
    STANDALONE_ACTIVITIES, STANDBY_FENCE,
};

use crate::command_gate::CommandKind;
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
    /// It can create an entity where there was none, which a deleted namespace refuses. Messages that can are checked one by one.
    pub creates_entity: bool,
    /// Its column in the table that says when it may run.
    pub kind: CommandKind,
}

impl OpSpec {
    /// The row of a command's operation. `None` stands for a call that is not a command, such as a query.
    #[must_use]
    pub fn of(op: Option<&Op>) -> Self {
        match op {
            Some(op) => row(op),
            None => engine(FIRST, "Unknown", "Unknown").kind(CommandKind::Call),
        }
    }

    fn new_work(self) -> Self {
        Self {
            is_new_work: true,
            ..self
        }
    }

    fn creating(self) -> Self {
        Self {
            creates_entity: true,
            ..self
        }
    }

    fn idempotent(self) -> Self {
        Self {
            is_idempotent: true,
            ..self
        }
    }

    fn kind(self, kind: CommandKind) -> Self {
        Self { kind, ..self }
    }
}

/// The row of an operation that the engine handles, of the kind `Work` and with no flag set.
fn engine(level: u32, metric: &'static str, store_metric: &'static str) -> OpSpec {
    OpSpec {
        executor: Executor::Engine,
        level,
        metric,
        store_metric,
        is_new_work: false,
        is_idempotent: false,
        creates_entity: false,
        kind: CommandKind::Work,
    }
}

/// The same for an operation that the shard handles.
fn shard(level: u32, metric: &'static str, store_metric: &'static str) -> OpSpec {
    OpSpec {
        executor: Executor::Shard,
        ..engine(level, metric, store_metric)
    }
}

/// Describes an operation of the log. `engine` and `shard` name the crate that handles it. Their arguments are the
/// first feature level that has it, and its labels in the `service_*` and in the `persistence_*` metrics.
///
/// - `new_work`: admission control may delay or reject it.
/// - `creating`: it can create an entity, which a deleted namespace refuses.
/// - `idempotent`: applying it twice changes nothing, so a retry needs no command id.
/// - `kind`: its column in the table of `command_gate`, which says when it may run. The default is `Work`.
#[rustfmt::skip]
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn row(op: &Op) -> OpSpec {
    use CommandKind::{Access, Archive, Cleanup, Dispatch, Report, Steer, Stop, Upkeep};

    const CREATE: &str = "CreateWorkflowExecution";
    const UPDATE: &str = "UpdateWorkflowExecution";
    const DELETE: &str = "DeleteWorkflowExecution";
    const SCHEDULE: &str = "UpdateSchedule";
    const CLUSTER: &str = "UpdateClusterMetadata";
    const SHARD: &str = "UpdateShard";
    match op {
        Op::StartWorkflow(_) => engine(FIRST, "StartWorkflowExecution", CREATE).new_work().creating(),
        Op::SignalWorkflow(_) => engine(FIRST, "SignalWorkflowExecution", UPDATE).new_work(),
        Op::SignalWithStart(_) => engine(FIRST, "SignalWithStartWorkflowExecution", CREATE).new_work().creating(),
        Op::RequestCancel(_) => engine(FIRST, "RequestCancelWorkflowExecution", UPDATE).kind(Steer),
        Op::Terminate(_) => engine(FIRST, "TerminateWorkflowExecution", UPDATE).kind(Stop),
        Op::Delete(_) => engine(FIRST, "DeleteWorkflowExecution", DELETE).kind(Stop),
        Op::Reset(_) => engine(FIRST, "ResetWorkflowExecution", "ConflictResolveWorkflowExecution").new_work().kind(Steer),
        Op::ImportWorkflow(_) => engine(OPERATION_IMPORT_WORKFLOW, "ImportWorkflow", CREATE).new_work().creating(),
        Op::ImportCopy(_) => engine(MIGRATIONS, "ImportCopy", CREATE).new_work().creating(),
        Op::StartWorkflowTask(_) => engine(FIRST, "RecordWorkflowTaskStarted", UPDATE).idempotent().kind(Dispatch),
        Op::CompleteWorkflowTask(_) => engine(FIRST, "RespondWorkflowTaskCompleted", UPDATE).kind(Report),
        Op::FailWorkflowTask(_) => engine(FIRST, "RespondWorkflowTaskFailed", UPDATE).kind(Report),
        // A restored cluster dispatches no task until it is released, so there no worker could notice this command.
        Op::ResetSticky(_) => engine(FIRST, "ResetStickyTaskQueue", UPDATE).kind(Report),
        Op::StartActivityTask(_) => engine(FIRST, "RecordActivityTaskStarted", UPDATE).idempotent().kind(Dispatch),
        Op::CompleteActivity(_) => engine(FIRST, "RespondActivityTaskCompleted", UPDATE).kind(Report),
        Op::FailActivity(_) => engine(FIRST, "RespondActivityTaskFailed", UPDATE).kind(Report),
        Op::CancelActivity(_) => engine(FIRST, "RespondActivityTaskCanceled", UPDATE).kind(Report),
        Op::HeartbeatActivity(_) => engine(FIRST, "RecordActivityTaskHeartbeat", UPDATE).kind(Report),
        Op::OperateActivities(_) => engine(FIRST, "OperateActivities", UPDATE).kind(Steer),
        Op::UpdateOptions(_) => engine(FIRST, "UpdateWorkflowExecutionOptions", UPDATE).kind(Steer),
        Op::PauseWorkflow(_) => engine(FIRST, "PauseWorkflowExecution", UPDATE).kind(Stop),
        Op::UnpauseWorkflow(_) => engine(FIRST, "UnpauseWorkflowExecution", UPDATE).kind(Steer),
        Op::FireTimers(_) => engine(FIRST, "FireTimers", UPDATE).idempotent(),
        Op::TimeOutSpeculativeTask(_) => engine(FIRST, "TimeOutSpeculativeTask", UPDATE),
        Op::ForgetRun(_) => engine(FIRST, "ForgetRun", UPDATE),
        Op::DeliverMessages(_) => engine(FIRST, "DeliverMessages", UPDATE).idempotent(),
        Op::AcknowledgeMessages(_) => engine(FIRST, "AcknowledgeMessages", UPDATE).idempotent(),
        Op::RepairRelation(_) => engine(OPERATION_REPAIR_RELATION, "RepairWorkflow", UPDATE),
        // Its kind is `Stop`, so that a run can be kept before a restored cluster is released and deletes it.
        Op::KeepRun(_) => engine(CLOSE_RULES, "KeepRun", UPDATE).kind(Stop),
        Op::CreateSchedule(_) => engine(FIRST, "CreateSchedule", SCHEDULE).new_work().creating(),
        Op::UpdateSchedule(_) => engine(FIRST, "UpdateSchedule", SCHEDULE).new_work(),
        Op::PatchSchedule(request) if request.patch.as_ref().is_some_and(only_pauses) => engine(FIRST, "PatchSchedule", SCHEDULE).new_work().kind(Stop),
        Op::PatchSchedule(_) => engine(FIRST, "PatchSchedule", SCHEDULE).new_work(),
        Op::DeleteSchedule(_) => engine(FIRST, "DeleteSchedule", SCHEDULE).kind(Stop),
        Op::StartBatch(job) if job.operation.as_ref().is_some_and(ends_its_targets) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").new_work().kind(Cleanup).creating(),
        Op::StartBatch(_) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").new_work().creating(),
        Op::StopBatch(_) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").kind(Stop),
        Op::AdvanceBatch(_) => engine(FIRST, "BatchOperation", "UpdateBatchOperation").kind(Report),
        Op::PutNamespace(_) => engine(FIRST, "UpdateNamespace", "UpdateNamespace").idempotent(),
        Op::RemoveNamespace(_) => engine(FIRST, "UpdateNamespace", "UpdateNamespace"),
        Op::UpdateTaskQueueConfig(_) => engine(FIRST, "UpdateTaskQueueConfig", "UpdateTaskQueueUserData"),
        Op::EndNexusAttempt(_) => engine(NEXUS, "EndNexusAttempt", UPDATE).idempotent(),
        Op::CompleteNexusOperation(_) => engine(NEXUS, "CompleteNexusOperation", UPDATE).kind(Report),
        Op::StartNexusOperation(_) => engine(NEXUS, "StartNexusOperationExecution", CREATE).new_work().creating(),
        Op::CancelNexusOperation(_) => engine(NEXUS, "RequestCancelNexusOperationExecution", UPDATE).kind(Steer),
        Op::TerminateNexusOperation(_) => engine(NEXUS, "TerminateNexusOperationExecution", UPDATE).kind(Stop),
        Op::DeleteNexusOperation(_) => engine(NEXUS, "DeleteNexusOperationExecution", DELETE).kind(Stop),
        Op::AttachUpdateCallbacks(_) => engine(NEXUS, "AttachUpdateCallbacks", UPDATE),
        Op::StartStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "StartActivityExecution", CREATE).new_work().creating(),
        Op::CancelStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "RequestCancelActivityExecution", UPDATE).kind(Steer),
        Op::TerminateStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "TerminateActivityExecution", UPDATE).kind(Stop),
        Op::DeleteStandaloneActivity(_) => engine(STANDALONE_ACTIVITIES, "DeleteActivityExecution", DELETE).kind(Stop),
        Op::AbandonAttempt(_) => engine(ACTIVITY_CONTROLS, "AbandonAttempt", UPDATE).idempotent(),
        Op::EraseEntity(_) => engine(FIRST, "Other", "Other"),
        Op::EraseRuns(_) => engine(FIRST, "Other", "Other"),
        Op::ChangeNexusEndpoint(_) => shard(NEXUS, "ChangeNexusEndpoint", "CreateOrUpdateNexusEndpoint"),
        Op::FencePermits(_) => shard(ACTIVITY_CONTROLS, "FencePermits", "UpdateTaskQueue").idempotent(),
        Op::PutMember(_) => shard(FIRST, "UpdateClusterMember", "UpsertClusterMembership").idempotent().kind(Upkeep),
        Op::PutAccess(_) => shard(OPERATION_PUT_ACCESS, "UpdateAccess", CLUSTER).kind(Access),
        Op::ChangeDeployment(_) => shard(OPERATION_CHANGE_DEPLOYMENT, "ChangeWorkerDeployment", "UpdateTaskQueueUserData"),
        Op::RaiseLevel(_) => shard(OPERATION_RAISE_LEVEL, "RaiseFeatureLevel", CLUSTER).kind(Upkeep),
        Op::ReleaseCluster(_) => shard(BACKUPS, "ReleaseCluster", CLUSTER),
        Op::ReportBackup(_) => shard(BACKUPS, "ReportBackup", CLUSTER).kind(Upkeep),
        Op::PutArchive(_) => shard(OPERATION_PUT_ARCHIVE, "PutArchive", CLUSTER).kind(Archive),
        Op::PutArchival(_) => shard(ARCHIVAL, "PutArchival", CLUSTER),
        Op::PutFence(_) => shard(STANDBY_FENCE, "PutFence", CLUSTER).idempotent().kind(Upkeep),
        Op::ConfirmDiscards(_) => shard(FAULT_ISOLATION, "ConfirmDiscards", SHARD).kind(Upkeep),
        // Its kind is `Work`: it stops nothing, and a restored cluster that is not released yet cannot show whether
        // the workflow runs again.
        Op::ResumeWorkflow(_) => shard(FAULT_ISOLATION, "ResumeWorkflow", UPDATE),
        Op::PutReplicas(_) => shard(FIRST, "MoveShard", SHARD).idempotent().kind(Upkeep),
        Op::PutSplit(_) => shard(FIRST, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::HoldSlots(_) => shard(FIRST, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::DropSlots(_) => shard(FIRST, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::BeginArrival(_) => shard(FIRST, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::ImportRows(_) => shard(FIRST, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::EndArrival(_) => shard(FIRST, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::CommitSplit(_) => shard(ABORTABLE_SPLITS, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::AbortSplit(_) => shard(ABORTABLE_SPLITS, "SplitShard", SHARD).idempotent().kind(Upkeep),
        Op::UndoSplit(_) => shard(ABORTABLE_SPLITS, "SplitShard", SHARD).idempotent().kind(Upkeep),
    }
}

/// Whether a patch only pauses its schedule. Any other patch would make the schedule act on what it has missed.
fn only_pauses(patch: &SchedulePatch) -> bool {
    let acts = patch.trigger_immediately.is_some() || !patch.backfill_request.is_empty();
    !patch.pause.is_empty() && patch.unpause.is_empty() && !acts
}

/// Whether a batch job terminates or deletes the workflows or activities that it selects.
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
    use crate::command_gate::Condition;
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
            !Condition::Restored.refuses_at_entry(OpSpec::of(Some(&op)).kind)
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
