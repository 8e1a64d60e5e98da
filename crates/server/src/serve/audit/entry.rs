//! One line of the audit log.

use std::net::SocketAddr;

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339_millis;
use mainstay_frontend::callers::Deed;
use serde::Serialize;

/// What is kept of a deed.
#[derive(Clone, Debug)]
pub struct Entry {
    pub at: Timestamp,
    pub address: Option<SocketAddr>,
    /// How often the same happened since the line before it.
    pub repeated: u64,
    pub what: What,
}

/// What makes two refusals the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct What {
    caller: String,
    how: &'static str,
    key_id: String,
    method: String,
    namespace: String,
    subject: String,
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
    pub fn of(deed: &Deed<'_>) -> Self {
        let (outcome, reason) = match (deed.refusal, deed.failure) {
            (Some(reason), _) => ("refused", reason),
            (None, Some(reason)) => ("failed", reason),
            (None, None) => ("done", ""),
        };
        // Whoever did something without a caller was asked for no credentials.
        let nobody = if outcome == "refused" { "" } else { "anybody" };
        let what = What {
            caller: deed.caller.map(|caller| caller.name.clone()).unwrap_or_default(),
            how: deed.caller.map_or(nobody, |caller| caller.kind.name()),
            key_id: deed.caller.map(|caller| caller.key_id.clone()).unwrap_or_default(),
            method: deed.method.to_owned(),
            namespace: deed.namespace.to_owned(),
            subject: deed.subject.to_owned(),
            workflow_id: deed.workflow_id.to_owned(),
            run_id: deed.run_id.to_owned(),
            outcome,
            reason: reason.to_owned(),
        };
        Self { at: deed.at, address: deed.address, repeated: 0, what }
    }

    /// Says that some deeds are missing.
    pub fn lost(count: u64, now: Timestamp) -> Self {
        let reason = format!("{count} audit events could not be written, and are missing here");
        Self { at: now, address: None, repeated: 0, what: What { outcome: "lost", reason, ..What::default() } }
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
    let what = What {
        caller: word(),
        how: "key",
        key_id: word(),
        method: word(),
        namespace: word(),
        subject: word(),
        workflow_id: word(),
        run_id: word(),
        outcome: "refused",
        reason: word(),
    };
    let at = Timestamp::from_nanos(0);
    Entry { at, address: Some(([127, 0, 0, 1], 1).into()), repeated: 1, what }.line("a")
}
