//! Audit events, and the trait of the log that receives them. The frontend emits one for each call, and the node one
//! for each denial that it decides later, outside any call.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use mainstay_base::Timestamp;

use crate::Caller;

/// The class of a method, by which the audit level selects events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MethodKind {
    /// Read-only.
    Read,
    /// A worker polls for a task, responds to one, or heartbeats.
    Work,
    /// Changes data in a namespace, as starts and signals do.
    Write,
    /// Destructive or administrative: stops or resumes work, deletes, resets, runs a batch, or changes namespaces,
    /// keys, sessions, the routing of tasks to worker versions, or the cluster.
    Change,
}

/// Named values of an audit event. They never hold payloads or secrets.
pub type AuditValues = BTreeMap<&'static str, String>;

/// A duration in the largest unit that divides it, such as `30d` or `90m`. Empty for zero, which means "not set".
#[must_use]
pub fn duration_text(seconds: u64) -> String {
    if seconds == 0 {
        return String::new();
    }

    let (size, unit) = [(86_400, 'd'), (3_600, 'h'), (60, 'm')]
        .into_iter()
        .find(|(size, _)| seconds.is_multiple_of(*size))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

/// What a call did, beyond its method and its subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditDetails {
    /// Whether the caller only asked what would happen.
    pub is_dry_run: bool,
    /// Arguments and results of the call, such as the filter of a batch job.
    pub facts: AuditValues,
    /// The old values of the settings that the call changed. A setting that had no value is missing.
    pub before: AuditValues,
    /// The new values of those settings. A setting that was removed is missing.
    pub after: AuditValues,
}

/// One call, successful or not, for the audit log.
#[derive(Clone, Copy, Debug)]
pub struct AuditEvent<'a> {
    /// When the call ended.
    pub at: Timestamp,
    /// `None` if the call was anonymous or authentication failed.
    pub caller: Option<&'a Caller>,
    /// The client's address, if known.
    pub address: Option<SocketAddr>,
    /// The method, such as `StartWorkflowExecution`.
    pub method: &'a str,
    /// The class of the method.
    pub kind: MethodKind,
    /// The target namespace, or empty.
    pub namespace: &'a str,
    /// Another target: an API key, a cluster member, a shard, a worker deployment or a user; or empty.
    pub subject: &'a str,
    /// What is done to the subject, if the method does not say it; or empty.
    pub change: &'a str,
    /// Arguments, and old and new values.
    pub details: Option<&'a AuditDetails>,
    /// The workflow, or empty.
    pub workflow_id: &'a str,
    /// The run, or empty.
    pub run_id: &'a str,
    /// Why authentication or authorization failed, if it did.
    pub refusal: Option<&'a str>,
    /// Any other error, as returned to the caller.
    pub failure: Option<&'a str>,
    /// Whether the client went away, or its deadline passed, before the call ended. It may still have taken effect.
    pub is_abandoned: bool,
}

impl<'a> AuditEvent<'a> {
    /// A successful anonymous call without a target. Other events are made from it with struct update syntax.
    #[must_use]
    pub fn new(at: Timestamp, method: &'a str, kind: MethodKind) -> Self {
        Self {
            at,
            caller: None,
            address: None,
            method,
            kind,
            namespace: "",
            subject: "",
            change: "",
            details: None,
            workflow_id: "",
            run_id: "",
            refusal: None,
            failure: None,
            is_abandoned: false,
        }
    }
}

/// Something that the server refused to do for a workflow, an operation or the holder of a token. It has no
/// authenticated caller. Fields that do not apply stay empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Denial<'a> {
    /// What was attempted, named like a method: `ScheduleNexusOperation`.
    pub method: &'a str,
    /// The name of the namespace that attempted it.
    pub namespace: &'a str,
    /// The workflow that attempted it.
    pub workflow_id: &'a str,
    /// The run of that workflow.
    pub run_id: &'a str,
    /// What it was aimed at, such as an endpoint. Never a token, or more of a URL than its origin.
    pub subject: &'a str,
    /// Why it was refused.
    pub reason: &'a str,
    /// The client's address, if the attempt came over the network.
    pub address: Option<SocketAddr>,
}

impl<'a> Denial<'a> {
    /// The audit event of this denial. Every audit level records it.
    #[must_use]
    pub fn event(&self, at: Timestamp) -> AuditEvent<'a> {
        AuditEvent {
            address: self.address,
            namespace: self.namespace,
            subject: self.subject,
            workflow_id: self.workflow_id,
            run_id: self.run_id,
            refusal: Some(self.reason),
            ..AuditEvent::new(at, self.method, MethodKind::Write)
        }
    }
}

/// Receives an audit event for every call, and decides which to keep.
pub trait AuditSink: Send + Sync + 'static {
    /// Records an event. Must not block.
    fn record(&self, event: &AuditEvent<'_>);

    /// Why events cannot be written now, if so. Administrative changes then fail closed, while workflows continue.
    fn write_error(&self) -> Option<String> {
        None
    }
}

impl fmt::Debug for dyn AuditSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditSink")
    }
}
