//! Validation of a workflow's start: StartWorkflowExecution, and the start inside SignalWithStart.

use mainstay_api::temporal::common::v1::{RetryPolicy, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse,
};
use mainstay_calendar::CronSchedule;
use prost_types::Duration;

use crate::status::{CallResult, invalid};
use crate::validate::{self, retry, times};

/// The three timeouts of a workflow, borrowed from the request that starts it.
pub(crate) struct Timeouts<'a> {
    pub(crate) execution: &'a mut Option<Duration>,
    pub(crate) run: &'a mut Option<Duration>,
    pub(crate) task: &'a mut Option<Duration>,
}

impl Timeouts<'_> {
    /// Refuses negative timeouts and caps huge ones.
    pub(crate) fn normalise(self) -> CallResult<()> {
        let fields = [
            ("WorkflowExecutionTimeout", self.execution),
            ("WorkflowRunTimeout", self.run),
            ("WorkflowTaskTimeout", self.task),
        ];
        for (name, value) in fields {
            times::normalise(value).map_err(|problem| {
                invalid(format!(
                    "An invalid {name}Seconds is set on request. cause: {problem}"
                ))
            })?;
        }
        Ok(())
    }
}

/// Checks and normalises the start delay, which cannot be combined with a cron schedule.
pub(crate) fn delay(cron: &str, delay: &mut Option<Duration>) -> CallResult<()> {
    if !cron.is_empty() && times::is_set(delay.as_ref()) {
        return Err(invalid(
            "CronSchedule and WorkflowStartDelay may not be used together.",
        ));
    }

    times::normalise(delay).map_err(|problem| {
        invalid(format!(
            "An invalid WorkflowStartDelaySeconds is set on request. cause: {problem}"
        ))
    })
}

/// Checks a cron expression, which may be empty. `level` is the feature level in force, at which
/// the engine will parse it.
pub(crate) fn cron(level: u32, text: &str) -> CallResult<()> {
    if text.is_empty() {
        return Ok(());
    }
    CronSchedule::parse_at(level, text)
        .map(drop)
        .map_err(|error| invalid(error.in_short()))
}

/// Checks the name of a workflow type. `missing` is the error text for an absent or empty name.
pub(crate) fn workflow_type(
    value: Option<&WorkflowType>,
    missing: &str,
    length_max: usize,
) -> CallResult<()> {
    let name = value.map(|t| t.name.as_str()).unwrap_or_default();
    if name.is_empty() {
        return Err(invalid(missing));
    }
    validate::name("WorkflowType", name, length_max)
}

/// Refuses the combinations of a workflow id reuse policy and a conflict policy that Temporal
/// refuses.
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

/// Checks a workflow's retry policy, if it has one.
pub(crate) fn retry_policy(policy: &mut Option<RetryPolicy>) -> CallResult<()> {
    retry::check(policy.as_mut())
}
