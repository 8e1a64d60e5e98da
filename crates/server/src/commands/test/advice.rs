//! Guesses a failure's cause from its faults: either a bug in the code, or a test that cannot bear that fault.

use mainstay_chaos::{Fault, Kind, Site};

use super::project_file::{self, line};

/// Returns the report's lines on the cause, as labels and texts. `faults` are those that are left after shrinking, and
/// struck a workflow of this type.
pub fn lines(workflow_type: &str, faults: &[&(Fault, Site)]) -> Vec<(&'static str, String)> {
    // Delays only help another fault to show, so prefer any other kind.
    let Some((fault, site)) = faults
        .iter()
        .min_by_key(|(fault, _)| matches!(fault.kind, Kind::Late | Kind::Race))
    else {
        return Vec::new();
    };

    let subject = site
        .activity
        .as_ref()
        .map_or(workflow_type, |(_, activity_type)| activity_type);
    let (code_cause, test_cause) = match fault.kind {
        // The fault has run an activity once more.
        kind if kind.repeats() && site.activity.is_some() => {
            ("is not idempotent", "counts its calls")
        }
        // An activity's result was turned into a failure that is not retried.
        Kind::Fail => ("is not compensated when it fails", "expects it to succeed"),
        // The worker had to replay the history for its next task.
        Kind::Forget => (
            "has state that a replay does not rebuild",
            "counts how often its code runs",
        ),
        // A workflow task was failed or timed out, and so ran again.
        Kind::Redo | Kind::Timeout => (
            "has effects or state outside its history",
            "counts how often its code runs",
        ),
        // The worker replayed the history that the same workflow had in another process.
        Kind::Restart => (
            "depends on its process (the order of a set, a query that writes)",
            "changes it in each run",
        ),
        // The server suggested continue-as-new.
        Kind::Suggest => ("loses state at continue-as-new", "expects a single run"),
        // The first workflow task was withheld until a signal had arrived.
        Kind::Early => (
            "loses a signal that comes with its first task",
            "sleeps instead of waiting for it",
        ),
        _ => ("takes part in a race", "depends on timing"),
    };

    // This line of the project's file would spare the activity or workflow type from faults.
    let exception = line("spare", subject, &format!("the test {test_cause}"));
    vec![
        (
            "cause",
            format!("either `{subject}` {code_cause}, or your test {test_cause}"),
        ),
        (
            "",
            format!(
                "if it is the test, add to {}: {exception}",
                project_file::NAME
            ),
        ),
    ]
}
