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
        kind if kind.repeats() && site.activity.is_some() => {
            ("is not idempotent", "counts its calls")
        }
        Kind::Fail => ("is not compensated when it fails", "expects it to succeed"),
        Kind::Forget => (
            "has state that a replay does not rebuild",
            "counts how often its code runs",
        ),
        Kind::Redo | Kind::Timeout => (
            "has effects or state outside its history",
            "counts how often its code runs",
        ),
        Kind::Restart => (
            "depends on its process (the order of a set, a query that writes)",
            "changes it in each run",
        ),
        Kind::Suggest => ("loses state at continue-as-new", "expects a single run"),
        Kind::Early => (
            "loses a signal that comes with its first task",
            "sleeps instead of waiting for it",
        ),
        _ => ("takes part in a race", "depends on timing"),
    };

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
