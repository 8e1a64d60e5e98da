//! The credentials of a request. Long-running calls keep a copy, to be reauthorized when rights change.

use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{Extensions, HeaderValue, Request};
use mainstay_access::Caller;
use mainstay_base::{Certificate, Timestamp};

use super::cache::Epochs;

/// All credentials that came with a request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Credentials<'a> {
    /// A caller that the transport has already authenticated.
    pub(super) preauthenticated: Option<&'a Arc<Caller>>,
    /// The `authorization` header.
    pub(super) authorization: Option<&'a HeaderValue>,
    pub(super) certificate: Option<&'a Arc<Certificate>>,
    /// Whether an API key counts although this node cannot rule out that it was revoked.
    pub(super) may_be_stale: bool,
}

impl<'a> Credentials<'a> {
    /// The credentials of a request. Call this before authentication stores its caller in the
    /// extensions, where it would look pre-authenticated.
    pub(super) fn with<T>(request: &'a Request<T>) -> Self {
        Self {
            preauthenticated: request.extensions().get(),
            authorization: request.headers().get(AUTHORIZATION),
            certificate: request.extensions().get(),
            may_be_stale: false,
        }
    }
}

/// An owned copy of `Credentials` for a long-running call.
#[derive(Debug)]
pub(crate) struct SavedCredentials {
    preauthenticated: Option<Arc<Caller>>,
    authorization: Option<HeaderValue>,
    certificate: Option<Arc<Certificate>>,
    /// The epochs at the time of authentication.
    pub(super) epochs: Epochs,
    /// When the call was authenticated.
    since: Timestamp,
    /// When the credentials expire, if they do.
    pub(super) until: Option<Timestamp>,
}

impl SavedCredentials {
    /// Copies credentials that were authenticated at `since` and expire at `until`.
    pub(super) fn new(
        credentials: Credentials<'_>,
        epochs: Epochs,
        since: Timestamp,
        until: Option<Timestamp>,
    ) -> Self {
        Self {
            preauthenticated: credentials.preauthenticated.cloned(),
            authorization: credentials.authorization.cloned(),
            certificate: credentials.certificate.cloned(),
            epochs,
            since,
            until,
        }
    }

    pub(super) fn credentials(&self) -> Credentials<'_> {
        Credentials {
            preauthenticated: self.preauthenticated.as_ref(),
            authorization: self.authorization.as_ref(),
            certificate: self.certificate.as_ref(),
            may_be_stale: false,
        }
    }
}

/// How long a call may wait before its credentials expire. A long poll then returns empty instead of failing, and the
/// client polls again with fresh credentials.
pub(crate) fn valid_for(extensions: &Extensions) -> Duration {
    let Some(saved) = extensions.get::<Arc<SavedCredentials>>() else {
        return Duration::MAX;
    };
    match saved.until {
        Some(until) => span(saved.since, until),
        None => Duration::MAX,
    }
}

/// The time between two instants, or zero if `to` is not later.
pub(super) fn span(from: Timestamp, to: Timestamp) -> Duration {
    let nanos = to.as_nanos().saturating_sub(from.as_nanos());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or_default())
}
