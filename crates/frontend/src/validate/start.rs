//! What starts a workflow: StartWorkflowExecution, and the start inside SignalWithStart.

use mainstay_api::temporal::common::v1::{RetryPolicy, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse,
};
use mainstay_calendar::CronSchedule;
use prost_types::Duration;

use crate::status::{CallResult, invalid};
use crate::validate::{length, retry, times};

/// The durations of a start, by the names that error texts use.
pub(crate) struct Timeouts<'a> {
    pub(crate) execution: &'a mut Option<Duration>,
    pub(crate) run: &'a mut Option<Duration>,
    pub(crate) task: &'a mut Option<Duration>,
}

impl Timeouts<'_> {
    pub(crate) fn normalise(self) -> CallResult<()> {
        let fields = [
            ("WorkflowExecutionTimeout", self.execution),
            ("WorkflowRunTimeout", self.run),
            ("WorkflowTaskTimeout", self.task),
        ];
        for (name, value) in fields {
            times::normalise(value).map_err(|wrong| {
                invalid(format!(
                    "An invalid {name}Seconds is set on request. cause: {wrong}"
                ))
            })?;
        }
        Ok(())
    }
}

/// When the first task may come: by cron or after a delay, not both.
pub(crate) fn delay(cron: &str, delay: &mut Option<Duration>) -> CallResult<()> {
    if !cron.is_empty() && times::is_set(delay.as_ref()) {
        return Err(invalid(
            "CronSchedule and WorkflowStartDelay may not be used together.",
        ));
    }
    times::normalise(delay).map_err(|wrong| {
        invalid(format!(
            "An invalid WorkflowStartDelaySeconds is set on request. cause: {wrong}"
        ))
    })
}

/// A cron expression, or none. It must be good at the feature level in force, with which the engine will read it.
pub(crate) fn cron(level: u32, text: &str) -> CallResult<()> {
    if text.is_empty() {
        return Ok(());
    }
    CronSchedule::parse_at(level, text)
        .map(drop)
        .map_err(|error| invalid(error.in_short()))
}

/// A workflow type.
pub(crate) fn workflow_type(value: Option<&WorkflowType>, missing: &str) -> CallResult<()> {
    let name = value.map(|t| t.name.as_str()).unwrap_or_default();
    if name.is_empty() {
        return Err(invalid(missing));
    }
    length("WorkflowType", name)
}

/// The policies, alone and together.
#[allow(deprecated)]
pub(crate) fn policies(reuse: Reuse, conflict: Conflict) -> CallResult<()> {
    let name = reuse.as_str_name();
    if reuse == Reuse::TerminateIfRunning && conflict != Conflict::Unspecified {
        let text = format!(
            "Invalid WorkflowIDReusePolicy: {name} cannot be used together with a WorkflowIDConflictPolicy"
        );
        return Err(invalid(text));
    }
    if reuse == Reuse::RejectDuplicate && conflict == Conflict::TerminateExisting {
        let text = format!(
            "Invalid WorkflowIDReusePolicy: {name} cannot be used together with WorkflowIdConflictPolicy {}",
            conflict.as_str_name()
        );
        return Err(invalid(text));
    }
    Ok(())
}

/// A retry policy, or none.
pub(crate) fn retry_policy(policy: &mut Option<RetryPolicy>) -> CallResult<()> {
    retry::check(policy.as_mut())
}
