//! Validation of the requests that create and change schedules.

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::WorkflowIdReusePolicy as Reuse;
use mainstay_api::temporal::schedule::v1::{Schedule, SchedulePatch, schedule_action::Action};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_base::EntityKind;
use mainstay_base::limits::{ID_LENGTH_MAX, PAUSE_NOTE_LENGTH_MAX, SCHEDULE_RULES_MAX};
use mainstay_calendar::Spec;
use mainstay_engine::Error;

use crate::status::{CallResult, Refusal, invalid};
use crate::validate::sizes::Blobs;
use crate::validate::{
    at_most, priority, search_attributes, start, versioning, workflow_id_length,
};

/// The length of the timestamp that a schedule appends to the id of each workflow that it starts.
const TIME_SUFFIX_LENGTH: usize = "-2009-11-10T23:00:00Z".len();

/// Checks a schedule's id. The texts speak of a workflow, because a schedule is one on Temporal.
pub(crate) fn id(schedule_id: &str) -> CallResult<()> {
    if schedule_id.is_empty() {
        return Err(invalid(
            "Can't load workflow execution. WorkflowId not set.",
        ));
    }
    workflow_id_length(
        EntityKind::Schedule.entity_id(schedule_id).len(),
        ID_LENGTH_MAX,
    )
}

/// Like [`id`], for a schedule that is being created.
pub(crate) fn new_id(schedule_id: &str, blobs: Blobs) -> CallResult<()> {
    id(schedule_id)?;

    let length = EntityKind::Schedule.entity_id(schedule_id).len();
    workflow_id_length(length, blobs.limits.run.lasting_id_length())
}

/// Checks a schedule at the feature level in force, and normalises its action, if it has one.
pub(crate) fn definition(
    schedule: &mut Schedule,
    namespace: &NamespaceRecord,
    blobs: Blobs,
    level: u32,
) -> CallResult<()> {
    let spec = schedule.spec.clone().unwrap_or_default();
    #[allow(deprecated)]
    let excluded = spec.exclude_calendar.len() + spec.exclude_structured_calendar.len();
    let rules = spec.cron_string.len()
        + spec.calendar.len()
        + spec.structured_calendar.len()
        + spec.interval.len();
    at_most(
        "schedule.spec",
        rules + excluded,
        "cron lines, calendars and intervals",
        SCHEDULE_RULES_MAX,
    )?;
    Spec::compile_at(level, &spec)
        .map_err(|error| Refusal::from(Error::invalid(error.to_string())))?;

    let remaining_actions = schedule
        .state
        .as_ref()
        .map_or(0, |state| state.remaining_actions);
    if remaining_actions < 0 {
        return Err(invalid(
            "Invalid schedule state: RemainingActions is negative",
        ));
    }

    match schedule
        .action
        .as_mut()
        .and_then(|action| action.action.as_mut())
    {
        Some(Action::StartWorkflow(workflow)) => action(workflow, namespace, blobs),
        None => Ok(()),
    }
}

/// Checks that a schedule has an action, which an update requires.
pub(crate) fn has_action(schedule: Option<&Schedule>) -> CallResult<()> {
    let action = schedule
        .and_then(|schedule| schedule.action.as_ref())
        .and_then(|action| action.action.as_ref());
    match action {
        Some(Action::StartWorkflow(_)) => Ok(()),
        None => Err(invalid(
            "Only StartWorkflow action is supported for schedules",
        )),
    }
}

/// Checks that a patch is set, and checks its notes and backfills.
pub(crate) fn patch(patch: Option<&SchedulePatch>) -> CallResult<()> {
    let Some(patch) = patch else {
        return Err(invalid("Patch is not set on request."));
    };
    notes(patch)?;
    backfills(patch)
}

/// Checks the patch that comes with a new schedule.
pub(crate) fn initial_patch(patch: &SchedulePatch, blobs: Blobs) -> CallResult<()> {
    if blobs.checks_every_field() {
        notes(patch)?;
    }
    backfills(patch)
}

fn notes(patch: &SchedulePatch) -> CallResult<()> {
    if patch.pause.len().max(patch.unpause.len()) > PAUSE_NOTE_LENGTH_MAX {
        return Err(invalid("Schedule notes exceeds limit."));
    }
    Ok(())
}

/// Checks the number of backfills in a patch.
fn backfills(patch: &SchedulePatch) -> CallResult<()> {
    at_most(
        "backfill_request",
        patch.backfill_request.len(),
        "elements",
        SCHEDULE_RULES_MAX,
    )
}

/// Checks and normalises the workflow that a schedule starts.
fn action(
    workflow: &mut NewWorkflowExecutionInfo,
    namespace: &NamespaceRecord,
    blobs: Blobs,
) -> CallResult<()> {
    workflow_id_length(
        workflow.workflow_id.len() + TIME_SUFFIX_LENGTH,
        blobs.id_length(),
    )?;
    start::workflow_type(
        workflow.workflow_type.as_ref(),
        "WorkflowType is not set on request.",
        blobs.id_length(),
    )?;
    workflow.task_queue.get_or_insert_default();
    blobs.workflow_queue(&mut workflow.task_queue)?;
    versioning::at_start(workflow.versioning_override.as_ref())?;
    if let Some(given) = &workflow.priority
        && blobs.checks_every_field()
    {
        priority::fairness_key(&given.fairness_key)?;
    }

    start::Timeouts {
        execution: &mut workflow.workflow_execution_timeout,
        run: &mut workflow.workflow_run_timeout,
        task: &mut workflow.workflow_task_timeout,
    }
    .normalise()?;

    if !workflow.cron_schedule.is_empty() {
        return Err(invalid("Scheduled workflow must not contain CronSchedule"));
    }
    if !matches!(
        workflow.workflow_id_reuse_policy(),
        Reuse::Unspecified | Reuse::AllowDuplicate
    ) {
        return Err(invalid(
            "Scheduled workflow must not contain WorkflowIDReusePolicy",
        ));
    }

    blobs.check(workflow.input.as_ref())?;
    blobs.check(workflow.header.as_ref())?;
    blobs.memo(workflow.memo.as_ref())?;
    search_attributes::normalise(&mut workflow.search_attributes, namespace, blobs)
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::WorkflowType;
    use mainstay_api::temporal::schedule::v1::{ScheduleAction, ScheduleState};
    use mainstay_api::temporal::taskqueue::v1::TaskQueue;
    use mainstay_base::features;

    use super::*;
    use crate::status::status_of;

    fn blobs() -> Blobs {
        Blobs::new(
            mainstay_base::Limits {
                blob_size: 1 << 20,
                ..Default::default()
            },
            mainstay_base::features::NEWEST,
        )
    }

    fn text(answer: CallResult<()>) -> String {
        answer
            .err()
            .map(|refusal| status_of(&refusal).message().to_string())
            .unwrap_or_default()
    }

    fn with(change: impl FnOnce(&mut NewWorkflowExecutionInfo)) -> String {
        let mut workflow = NewWorkflowExecutionInfo {
            workflow_id: "wf".into(),
            workflow_type: Some(WorkflowType { name: "T".into() }),
            task_queue: Some(TaskQueue {
                name: "tq".into(),
                ..TaskQueue::default()
            }),
            ..NewWorkflowExecutionInfo::default()
        };
        change(&mut workflow);
        let action = Some(ScheduleAction {
            action: Some(Action::StartWorkflow(workflow)),
        });
        let mut schedule = Schedule {
            action,
            ..Schedule::default()
        };
        text(definition(
            &mut schedule,
            &NamespaceRecord::default(),
            blobs(),
            features::NEWEST,
        ))
    }

    #[test]
    fn texts_are_the_reference_servers() {
        let long = "x".repeat(1001);
        assert_eq!(
            text(id("")),
            "Can't load workflow execution. WorkflowId not set."
        );
        assert_eq!(
            text(id(&long)),
            "WorkflowId exceeds maximum allowed length (1024/1000)"
        );
        assert_eq!(with(|_| {}), "");
        assert_eq!(with(|w| w.workflow_id.clear()), "");
        assert_eq!(
            with(|w| w.workflow_id = long.clone()),
            "WorkflowId exceeds maximum allowed length (1022/1000)"
        );
        assert_eq!(
            with(|w| w.workflow_type = None),
            "WorkflowType is not set on request."
        );
        assert_eq!(with(|w| w.task_queue = None), "missing task queue name");
        assert_eq!(
            with(|w| w.cron_schedule = "* * * * *".into()),
            "Scheduled workflow must not contain CronSchedule"
        );
        assert_eq!(
            with(|w| w.set_workflow_id_reuse_policy(Reuse::RejectDuplicate)),
            "Scheduled workflow must not contain WorkflowIDReusePolicy"
        );
        assert_eq!(
            with(|w| w.set_workflow_id_reuse_policy(Reuse::AllowDuplicate)),
            ""
        );
        assert_eq!(text(patch(None)), "Patch is not set on request.");
        assert_eq!(
            text(patch(Some(&SchedulePatch {
                pause: long,
                ..SchedulePatch::default()
            }))),
            "Schedule notes exceeds limit."
        );
    }

    #[test]
    fn a_negative_limit_is_refused() {
        let state = ScheduleState {
            limited_actions: true,
            remaining_actions: -1,
            ..ScheduleState::default()
        };
        let mut schedule = Schedule {
            state: Some(state),
            ..Schedule::default()
        };
        let answer = definition(
            &mut schedule,
            &NamespaceRecord::default(),
            blobs(),
            features::NEWEST,
        );
        assert_eq!(
            text(answer),
            "Invalid schedule state: RemainingActions is negative"
        );
    }
}
