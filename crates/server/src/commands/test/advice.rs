//! What a failure's faults say about its cause, and the exception for a test that causes it itself.

use mainstay_chaos::{Fault, Kind, Site};

use super::project_file::{self, line};

/// Labels and texts of a report. `faults`: the few that a failure of this type of workflow needs.
pub fn lines(workflow_type: &str, faults: &[&(Fault, Site)]) -> Vec<(&'static str, String)> {
    // Delays only help another fault to show.
    let Some((fault, site)) = faults
        .iter()
        .min_by_key(|(it, _)| matches!(it.kind, Kind::Late | Kind::Race))
    else {
        return Vec::new();
    };
    let subject = site
        .activity
        .as_ref()
        .map_or(workflow_type, |(_, activity_type)| activity_type);
    let (of_code, of_test) = match fault.kind {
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
    let exception = line("spare", subject, &format!("the test {of_test}"));
    vec![
        (
            "cause",
            format!("either `{subject}` {of_code}, or your test {of_test}"),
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
