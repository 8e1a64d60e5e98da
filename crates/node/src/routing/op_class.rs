//! The classification table of operations: how admission control, retries, a held cluster and a full disk treat each
//! [`Op`].
//!
//! The `match` has no wildcard, so a new operation does not compile until somebody has classified it. Also consider the
//! three places that read the payload of a few operations and ignore all others: [`super::reserved_polls`],
//! [`super::version_facts`] and `state::updates`.

use mainstay_api::log::command::Op;
use mainstay_api::temporal::schedule::v1::SchedulePatch;

/// How a node treats an operation before it proposes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpClass {
    /// It begins something that could begin later, so admission control may delay or reject it. All other operations
    /// continue or end work that has begun.
    pub(crate) is_new_work: bool,
    /// Applying it a second time changes nothing, so a retry needs no command id.
    pub(crate) is_idempotent: bool,
    /// Clients may send it to a restored cluster that is still held, to stop what must not resume.
    pub(crate) allowed_while_held: bool,
    /// Clients may send it while the disk is full: it frees space, or stops what would use more by itself.
    pub(crate) frees_space: bool,
}

impl OpClass {
    /// Not limited by admission control, deduplicated by command id, and rejected if a client sends it while the
    /// cluster is held or the disk is full.
    const PLAIN: Self =
        Self { is_new_work: false, is_idempotent: false, allowed_while_held: false, frees_space: false };

    /// The class of a command's operation. `None` stands for a call that is not a command, such as a query.
    pub(crate) fn of(op: Option<&Op>) -> Self {
        op.map_or(Self::PLAIN, classify)
    }
}

#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn classify(op: &Op) -> OpClass {
    const PLAIN: OpClass = OpClass::PLAIN;
    match op {
        Op::StartWorkflow(_)
        | Op::SignalWithStart(_)
        | Op::SignalWorkflow(_)
        | Op::ImportWorkflow(_)
        | Op::CreateSchedule(_)
        | Op::UpdateSchedule(_)
        | Op::StartNexusOperation(_)
        | Op::StartStandaloneActivity(_)
        | Op::StartBatch(_) => OpClass { is_new_work: true, ..PLAIN },
        Op::Reset(_) => OpClass { is_new_work: true, allowed_while_held: true, ..PLAIN },
        Op::PatchSchedule(request) => {
            let stops = request.patch.as_ref().is_some_and(only_pauses);
            OpClass { is_new_work: true, allowed_while_held: stops, frees_space: stops, ..PLAIN }
        }

        Op::Terminate(_)
        | Op::Delete(_)
        | Op::DeleteSchedule(_)
        | Op::StopBatch(_)
        | Op::TerminateNexusOperation(_)
        | Op::TerminateStandaloneActivity(_)
        | Op::DeleteStandaloneActivity(_)
        | Op::DeleteNexusOperation(_) => OpClass { allowed_while_held: true, frees_space: true, ..PLAIN },
        // A held cluster dispatches no task, so there it would change nothing that a worker could notice.
        Op::ResetSticky(_) => OpClass { frees_space: true, ..PLAIN },
        Op::RequestCancel(_)
        | Op::PauseWorkflow(_)
        | Op::UnpauseWorkflow(_)
        | Op::OperateActivities(_)
        | Op::CancelNexusOperation(_)
        | Op::CancelStandaloneActivity(_)
        | Op::UpdateOptions(_) => OpClass { allowed_while_held: true, ..PLAIN },

        // A timer that has fired has no row, a task's start recognises its poll, a result its attempt, and an entity recognises its messages.
        Op::FireTimers(_)
        | Op::StartWorkflowTask(_)
        | Op::StartActivityTask(_)
        | Op::EndNexusAttempt(_)
        | Op::AbandonAttempt(_)
        | Op::FencePermits(_)
        | Op::DeliverMessages(_)
        | Op::AcknowledgeMessages(_)
        | Op::PutNamespace(_)
        | Op::PutMember(_)
        | Op::PutReplicas(_)
        | Op::PutSplit(_)
        | Op::HoldSlots(_)
        | Op::DropSlots(_)
        | Op::BeginArrival(_)
        | Op::ImportRows(_)
        | Op::EndArrival(_) => OpClass { is_idempotent: true, ..PLAIN },

        // Responses of workers.
        Op::CompleteWorkflowTask(_)
        | Op::FailWorkflowTask(_)
        | Op::CompleteActivity(_)
        | Op::FailActivity(_)
        | Op::CancelActivity(_)
        | Op::HeartbeatActivity(_)
        | Op::AttachUpdateCallbacks(_)
        | Op::CompleteNexusOperation(_) => PLAIN,
        // Background work of the nodes.
        Op::TimeOutSpeculativeTask(_)
        | Op::ForgetRun(_)
        | Op::AdvanceBatch(_)
        | Op::EraseEntity(_)
        | Op::EraseRuns(_)
        | Op::RemoveNamespace(_)
        | Op::ConfirmDiscards(_) => PLAIN,
        // Administration.
        Op::UpdateTaskQueueConfig(_)
        | Op::ChangeDeployment(_)
        | Op::ChangeNexusEndpoint(_)
        | Op::RaiseLevel(_)
        | Op::PutAccess(_)
        | Op::ReportBackup(_)
        | Op::PutArchive(_)
        | Op::ReleaseCluster(_) => PLAIN,
        // It stops nothing, and a held cluster cannot show whether the workflow runs again.
        Op::ResumeWorkflow(_) => PLAIN,
    }
}

/// Any other patch would make the schedule act on what it has missed.
fn only_pauses(patch: &SchedulePatch) -> bool {
    let acts = patch.trigger_immediately.is_some() || !patch.backfill_request.is_empty();
    !patch.pause.is_empty() && patch.unpause.is_empty() && !acts
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::schedule::v1::{BackfillRequest, TriggerImmediatelyRequest};
    use mainstay_api::temporal::workflowservice::v1::PatchScheduleRequest;

    use super::*;

    #[test]
    fn a_held_cluster_accepts_a_schedule_patch_only_if_it_does_nothing_but_pause() {
        let is_allowed = |patch| {
            let op = Op::PatchSchedule(PatchScheduleRequest { patch, ..PatchScheduleRequest::default() });
            OpClass::of(Some(&op)).allowed_while_held
        };
        let pause = || SchedulePatch { pause: "why".into(), ..SchedulePatch::default() };
        assert!(is_allowed(Some(pause())));
        assert!(!is_allowed(None) && !is_allowed(Some(SchedulePatch::default())));
        assert!(!is_allowed(Some(SchedulePatch { unpause: "why".into(), ..pause() })));
        assert!(!is_allowed(Some(SchedulePatch { backfill_request: vec![BackfillRequest::default()], ..pause() })));
        let trigger_immediately = Some(TriggerImmediatelyRequest::default());
        assert!(!is_allowed(Some(SchedulePatch { trigger_immediately, ..pause() })));
    }
}
