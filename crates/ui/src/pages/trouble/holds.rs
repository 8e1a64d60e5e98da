//! A run that is stopped as a whole: set aside by the server, held for a migration, or paused.
//!
//! A cluster that is held or fenced is not among them, since every page has a banner for that.

use mainstay_api::admin::{GetSuspensionsResponse, SetAsideWorkflow};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionPauseInfo;
use maud::html;

use super::finding::attribution;
use super::{Finding, Subject};
use crate::format::{time, time_of};

pub(super) fn of_run(subject: &Subject<'_>, suspensions: &GetSuspensionsResponse) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(suspensions.set_aside.as_ref().map(set_aside));

    if !suspensions.hold.is_empty() {
        findings.push(held(&suspensions.hold));
    }

    let extended_info = subject.described.workflow_extended_info.as_ref();
    findings.extend(
        extended_info
            .and_then(|info| info.pause_info.as_ref())
            .map(|pause| paused(subject, pause)),
    );
    findings
}

fn set_aside(workflow: &SetAsideWorkflow) -> Finding {
    Finding {
        badge: "Set aside".into(),
        is_failure: true,
        what: html! { "The server has set this workflow aside." },
        since: time(Some(workflow.since_ns)),
        why: html! {
            "The server keeps failing on it. That is a bug in Mainstay, not in the workflow's code. "
            @if workflow.reason.is_empty() { "The error is shown to users with a role in the cluster." } @else { code { (workflow.reason) } }
        },
        next: html! { "Its timers, messages and tasks are kept, and wait until it is resumed." },
        advice: html! {
            "Report the bug, and after an upgrade run " code { "mainstay workflow resume" } ". Or terminate the workflow."
        },
    }
}

/// `hold` is the server's explanation.
fn held(hold: &str) -> Finding {
    Finding {
        badge: "Held".into(),
        is_failure: false,
        what: html! { "A migration holds this namespace." },
        since: html! { "The migration began to move it." },
        why: html! { "The " (hold) "." },
        next: html! { "No task, timer or message of the namespace runs here while it is held." },
        advice: html! { "Ask the operator who runs " code { "mainstay migrate" } " where the namespace works now." },
    }
}

fn paused(subject: &Subject<'_>, pause: &WorkflowExecutionPauseInfo) -> Finding {
    let missing_role = subject
        .context
        .missing_role("UnpauseWorkflowExecution", &subject.run_ref.namespace);

    Finding {
        // The status already says so.
        badge: String::new(),
        is_failure: false,
        what: html! { "The workflow is paused." },
        since: time_of(pause.paused_time.as_ref()),
        why: attribution(&pause.identity, &pause.reason),
        next: html! { "Workers get none of its tasks and activities until it is unpaused." },
        // The buttons above the panel do not follow the run live, so they may still offer a pause.
        advice: html! {
            "Let it go on once the reason for the pause is gone. "
            button.small type="button" popovertarget="unpause" disabled[missing_role.is_some()] title=[&missing_role] { "Unpause" }
        },
    }
}
