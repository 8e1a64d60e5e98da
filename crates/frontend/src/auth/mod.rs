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
mod audit;
mod authenticate;
mod authorize;
mod bearer;
#[cfg(test)]
mod bench;
mod cache;
mod changes;
mod policy;
mod rate_limiter;
mod redact;
mod request;
mod revocation;
mod settings;
mod subject;
mod targets;

use std::fmt;
use std::sync::Arc;

use http::Extensions;
pub use mainstay_access::audit::{AuditDetails, AuditEvent, AuditSink, Denial, MethodKind};
use mainstay_access::{Authenticator, Caller, CallerKind};

pub(crate) use authenticate::{AuthState, named_namespace};
pub(crate) use authorize::CallOrigin;
pub(crate) use bearer::{invalidity, with_current_grants};
pub(crate) use cache::ConnectionCache;
pub(crate) use policy::Policy;
pub(crate) use request::valid_for;
pub(crate) use subject::{SharedSubject, Subject};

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

/// The caller of an authenticated request. An anonymous one has all rights.
pub(crate) fn caller_of(extensions: &Extensions) -> Arc<Caller> {
    let authenticated = extensions.get::<Arc<Caller>>().cloned();
    authenticated.unwrap_or_else(|| Arc::new(Caller::admin(CallerKind::Anonymous, "anybody")))
}
