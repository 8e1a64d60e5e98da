//! One reason why something does not go on, and the panel that shows such reasons.

use maud::{Markup, html};

/// How many findings a panel shows.
pub(super) const SHOWN_MAX: usize = 5;

/// The answers to what an operator asks about one trouble.
pub struct Finding {
    /// A word or two, which stand beside the status. It may be empty.
    pub badge: String,
    /// Whether something fails. Otherwise it only waits.
    pub is_failure: bool,
    /// A sentence that names what is stuck. A page is refreshed when it changes, so it must not contain a time.
    /// Nor may it depend on the events that are read only if [`super::Subject::is_shown`].
    pub what: Markup,
    pub since: Markup,
    pub why: Markup,
    /// When it is tried again, or what it waits for.
    pub next: Markup,
    /// What the user can do.
    pub advice: Markup,
}

/// The badge of something that has failed so many times in a row.
pub(super) fn failing_badge(failures: i32) -> String {
    if failures > 1 {
        format!("Failing ×{failures}")
    } else {
        "Failing".into()
    }
}

/// How often something has failed, as the end of a sentence.
pub(super) fn times_in_a_row(failures: i32) -> String {
    if failures > 1 {
        format!("{failures} times in a row")
    } else {
        "once".into()
    }
}

/// The first badge of these findings, if they have one.
pub fn badge(findings: &[Finding]) -> Markup {
    let first = findings.iter().find(|finding| !finding.badge.is_empty());
    html! {
        @if let Some(first) = first { span.badge.fails[first.is_failure] { (first.badge) } }
    }
}

/// Renders the first [`SHOWN_MAX`] findings; nothing if there are none.
pub fn panel(findings: &[Finding]) -> Markup {
    html! {
        @for finding in findings.iter().take(SHOWN_MAX) {
            section.finding.fails[finding.is_failure] {
                h2 { (finding.what) }
                dl {
                    dt { "Since" } dd { (finding.since) }
                    dt { "Why" } dd { (finding.why) }
                    dt { "Next" } dd { (finding.next) }
                    dt { "What to do" } dd { (finding.advice) }
                }
            }
        }
        @if findings.len() > SHOWN_MAX {
            p.muted { "More is stuck than these " (SHOWN_MAX) ". See the pending work in the history tab, and the relations." }
        }
    }
}

/// Who did something and the reason that they gave, as far as either is known.
pub(super) fn attribution(identity: &str, reason: &str) -> Markup {
    html! {
        @if !identity.is_empty() { "By " span.mono { (identity) } ". " }
        @if reason.is_empty() { "No reason was given." } @else { "Reason: " (reason) }
    }
}
