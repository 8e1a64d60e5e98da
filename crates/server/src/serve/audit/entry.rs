//! One line of the audit log. Callers choose most of its texts, so each is bounded, and control characters are escaped.

use std::net::SocketAddr;

use mainstay_access::audit::{AuditDetails, AuditValues};
use mainstay_base::Timestamp;
use mainstay_base::escape::printable_json;
use mainstay_calendar::rfc3339_millis;
use mainstay_frontend::auth::AuditEvent;
use serde::Serialize;

/// The most bytes of a name. Every valid id fits.
const NAME_BYTES_MAX: usize = 1 << 10;
/// The most bytes of `change`, of `reason`, and of all values of one object.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// The most bytes of one value, so that it leaves room for the others of its object.
const VALUE_BYTES_MAX: usize = TEXT_BYTES_MAX / 2;
/// Ends a text that was cut.
const CUT: &str = "…";
/// The reason in the line of a call whose outcome is unknown.
const ABANDONED: &str =
    "the client went away or its deadline passed; the call may have taken effect";

/// An owned copy of an audit event.
#[derive(Clone, Debug)]
pub struct Entry {
    pub at: Timestamp,
    pub address: Option<SocketAddr>,
    /// How many identical denials this line stands for; 0 for a single event.
    pub repeated: u64,
    pub what: Details,
}

/// The fields by which repeated denials are recognized.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Details {
    caller: String,
    how: &'static str,
    key_id: String,
    method: String,
    namespace: String,
    subject: String,
    change: String,
    details: AuditDetails,
    workflow_id: String,
    run_id: String,
    outcome: &'static str,
    reason: String,
}

/// The keys of a line, in their order. Those without a value are left out.
#[derive(Serialize)]
struct Line<'a> {
    time: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    node: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    caller: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    how: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    key_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<SocketAddr>,
    #[serde(skip_serializing_if = "str::is_empty")]
    method: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    subject: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    change: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    workflow_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    run_id: &'a str,
    #[serde(skip_serializing_if = "AuditValues::is_empty")]
    details: &'a AuditValues,
    #[serde(skip_serializing_if = "AuditValues::is_empty")]
    before: &'a AuditValues,
    #[serde(skip_serializing_if = "AuditValues::is_empty")]
    after: &'a AuditValues,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    outcome: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    repeated: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Truncates a text to `bytes_max` bytes, and appends a mark if it was longer.
fn bounded(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    text[..text.floor_char_boundary(bytes_max)].to_owned() + CUT
}

/// Truncates the values of one object, each by itself and all together.
fn bounded_values(values: &AuditValues) -> AuditValues {
    // Short values get their room first, so that a long filter cannot push out the others.
    let mut by_length: Vec<_> = values.iter().collect();
    by_length.sort_by_key(|(_, value)| value.len());

    let mut bytes_left = TEXT_BYTES_MAX;
    let mut bounded_values = AuditValues::new();
    for (name, value) in by_length {
        let value = bounded(value, bytes_left.min(VALUE_BYTES_MAX));
        bytes_left = bytes_left.saturating_sub(value.len());
        bounded_values.insert(name, value);
    }
    bounded_values
}

fn bounded_details(details: &AuditDetails) -> AuditDetails {
    AuditDetails {
        is_dry_run: details.is_dry_run,
        facts: bounded_values(&details.facts),
        before: bounded_values(&details.before),
        after: bounded_values(&details.after),
    }
}

impl Entry {
    /// Copies an event, with its texts truncated.
    pub fn of(event: &AuditEvent<'_>) -> Self {
        let (outcome, reason) = match (event.refusal, event.failure) {
            (Some(reason), _) => ("refused", reason),
            (None, Some(reason)) => ("failed", reason),
            (None, None) if event.is_abandoned => ("unknown", ABANDONED),
            (None, None) => ("done", ""),
        };
        // A call that was allowed without a caller was anonymous.
        let how_without_caller = if outcome == "refused" { "" } else { "anybody" };

        let name = |text: &str| bounded(text, NAME_BYTES_MAX);
        let what = Details {
            caller: event
                .caller
                .map(|caller| name(&caller.name))
                .unwrap_or_default(),
            how: event
                .caller
                .map_or(how_without_caller, |caller| caller.kind.name()),
            key_id: event
                .caller
                .map(|caller| caller.key_id.clone())
                .unwrap_or_default(),
            method: name(event.method),
            namespace: name(event.namespace),
            subject: name(event.subject),
            change: bounded(event.change, TEXT_BYTES_MAX),
            details: event.details.map(bounded_details).unwrap_or_default(),
            workflow_id: name(event.workflow_id),
            run_id: name(event.run_id),
            outcome,
            reason: bounded(reason, TEXT_BYTES_MAX),
        };

        Self {
            at: event.at,
            address: event.address,
            repeated: 0,
            what,
        }
    }

    /// A line that reports dropped events.
    pub fn lost(count: u64, now: Timestamp) -> Self {
        let reason = format!("{count} audit events could not be written, and are missing here");
        Self {
            at: now,
            address: None,
            repeated: 0,
            what: Details {
                outcome: "lost",
                reason,
                ..Details::default()
            },
        }
    }

    /// The total bytes of its texts, by which the queue's memory is bounded.
    pub fn size(&self) -> usize {
        let what = &self.what;
        let texts = [
            &what.caller,
            &what.key_id,
            &what.method,
            &what.namespace,
            &what.subject,
            &what.change,
            &what.workflow_id,
            &what.run_id,
            &what.reason,
        ];
        let objects = [
            &what.details.facts,
            &what.details.before,
            &what.details.after,
        ];

        let values = objects.into_iter().flat_map(AuditValues::values);
        texts.into_iter().chain(values).map(String::len).sum()
    }

    pub fn is_refusal(&self) -> bool {
        self.what.outcome == "refused"
    }

    /// The caller's IP address, which is the same for all of its connections.
    pub fn host(&self) -> Option<std::net::IpAddr> {
        self.address.map(|address| address.ip())
    }

    /// Formats the entry as a line of JSON, including the newline.
    pub fn line(&self, node: &str) -> String {
        let what = &self.what;
        let line = Line {
            time: rfc3339_millis(self.at),
            node,
            caller: &what.caller,
            how: what.how,
            key_id: &what.key_id,
            address: self.address,
            method: &what.method,
            namespace: &what.namespace,
            subject: &what.subject,
            change: &what.change,
            workflow_id: &what.workflow_id,
            run_id: &what.run_id,
            details: &what.details.facts,
            before: &what.details.before,
            after: &what.details.after,
            dry_run: what.details.is_dry_run,
            outcome: what.outcome,
            reason: &what.reason,
            repeated: self.repeated,
        };

        // Serializing strings and numbers cannot fail.
        printable_json(&serde_json::to_string(&line).unwrap_or_default()) + "\n"
    }
}

/// A line with all keys.
#[cfg(test)]
pub fn example() -> String {
    let word = || "a".to_owned();
    let values = || AuditValues::from([("NAME", word())]);
    let what = Details {
        caller: word(),
        how: "key",
        key_id: word(),
        method: word(),
        namespace: word(),
        subject: word(),
        change: word(),
        details: AuditDetails {
            is_dry_run: true,
            facts: values(),
            before: values(),
            after: values(),
        },
        workflow_id: word(),
        run_id: word(),
        outcome: "refused",
        reason: word(),
    };
    let at = Timestamp::from_nanos(0);
    Entry {
        at,
        address: Some(([127, 0, 0, 1], 1).into()),
        repeated: 1,
        what,
    }
    .line("a")
}
