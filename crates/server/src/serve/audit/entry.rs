//! One line of the audit log.

use std::net::SocketAddr;

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339_millis;
use mainstay_frontend::auth::AuditEvent;
use serde::Serialize;

/// An owned copy of an audit event.
#[derive(Clone, Debug)]
pub struct Entry {
    pub at: Timestamp,
    pub address: Option<SocketAddr>,
    /// How often the same happened since the line before it.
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
    outcome: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    repeated: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Entry {
    pub fn of(event: &AuditEvent<'_>) -> Self {
        let (outcome, reason) = match (event.refusal, event.failure) {
            (Some(reason), _) => ("refused", reason),
            (None, Some(reason)) => ("failed", reason),
            (None, None) => ("done", ""),
        };
        // A call that was allowed without a caller was anonymous.
        let nobody = if outcome == "refused" { "" } else { "anybody" };
        let what = Details {
            caller: event
                .caller
                .map(|caller| caller.name.clone())
                .unwrap_or_default(),
            how: event.caller.map_or(nobody, |caller| caller.kind.name()),
            key_id: event
                .caller
                .map(|caller| caller.key_id.clone())
                .unwrap_or_default(),
            method: event.method.to_owned(),
            namespace: event.namespace.to_owned(),
            subject: event.subject.to_owned(),
            change: event.change.to_owned(),
            workflow_id: event.workflow_id.to_owned(),
            run_id: event.run_id.to_owned(),
            outcome,
            reason: reason.to_owned(),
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

    pub fn is_refusal(&self) -> bool {
        self.what.outcome == "refused"
    }

    /// Where it came from, whichever connection it was.
    pub fn host(&self) -> Option<std::net::IpAddr> {
        self.address.map(|address| address.ip())
    }

    /// The line, with its end.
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
            outcome: what.outcome,
            reason: &what.reason,
            repeated: self.repeated,
        };
        // Texts and numbers alone always have a form in JSON.
        serde_json::to_string(&line).unwrap_or_default() + "\n"
    }
}

/// A line with all keys.
#[cfg(test)]
pub fn example() -> String {
    let word = || "a".to_owned();
    let what = Details {
        caller: word(),
        how: "key",
        key_id: word(),
        method: word(),
        namespace: word(),
        subject: word(),
        change: word(),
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
