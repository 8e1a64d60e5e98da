//! Authentication, authorization, rate limits and audit events for every call.
//!
//! A transport that has already authenticated its caller (the admin socket, a web session) puts an `Arc<Caller>` into
//! the request's extensions; one with an mTLS client certificate puts an `Arc<Certificate>` there. A transport other
//! than our gRPC connections adds the client's `SocketAddr`. Clients cannot set extensions.
//!
//! Every call passes two checks. `authenticate` identifies the caller before the request is decoded. `authorize`
//! compares the caller's roles with what the method needs once it is decoded. While authentication is not required, a
//! request without credentials has no caller and may do everything.

mod anonymous;
mod authenticate;
mod authorize;
mod bearer;
#[cfg(test)]
mod bench;
mod cache;
mod policy;
mod rate_limiter;
mod request;
mod revocation;
mod subject;
mod targets;

use std::fmt;
use std::sync::Arc;

use http::Extensions;
use mainstay_access::{Authenticator, Caller, CallerKind};
use mainstay_base::Timestamp;

pub(crate) use authenticate::{AuthState, named_namespace};
pub(crate) use authorize::CallOrigin;
pub(crate) use bearer::invalidity;
pub(crate) use cache::ConnectionCache;
pub(crate) use policy::Policy;
pub(crate) use request::valid_for;
pub(crate) use subject::Subject;

/// How a node authenticates and audits calls.
#[derive(Clone, Default)]
pub struct AuthConfig {
    /// Whether authentication is required regardless of the cluster's setting.
    pub is_required: bool,
    /// Verifies JWTs and maps client certificates to roles. `None` without an identity provider or rules.
    pub authenticator: Option<Arc<dyn Authenticator>>,
    /// The audit log, if there is one.
    pub audit: Option<Arc<dyn AuditSink>>,
}

impl fmt::Debug for AuthConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers")
            .field("are_asked", &self.is_required)
            .finish_non_exhaustive()
    }
}

/// The class of a method, by which the audit level selects events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MethodKind {
    /// Read-only.
    Read,
    /// A worker polls for a task, responds to one, or heartbeats.
    Work,
    /// Changes data in a namespace, as starts and signals do.
    Write,
    /// Destructive or administrative: terminates, deletes, resets, runs a batch, or changes namespaces, keys, sessions,
    /// the routing of tasks to worker versions, or the cluster.
    Change,
}

/// One call, successful or not, for the audit log.
#[derive(Clone, Copy, Debug)]
pub struct AuditEvent<'a> {
    /// When the call ended.
    pub at: Timestamp,
    /// `None` if the call was anonymous or authentication failed.
    pub caller: Option<&'a Caller>,
    /// The client's address, if known.
    pub address: Option<std::net::SocketAddr>,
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
    /// The workflow, or empty.
    pub workflow_id: &'a str,
    /// The run, or empty.
    pub run_id: &'a str,
    /// Why authentication or authorization failed, if it did.
    pub refusal: Option<&'a str>,
    /// Any other error, as returned to the caller.
    pub failure: Option<&'a str>,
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

/// The caller of an authenticated request. An anonymous one has all rights.
pub(crate) fn caller_of(extensions: &Extensions) -> Arc<Caller> {
    let known = extensions.get::<Arc<Caller>>().cloned();
    known.unwrap_or_else(|| Arc::new(Caller::admin(CallerKind::Anonymous, "anybody")))
}
