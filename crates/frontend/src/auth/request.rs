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
    /// Call this before authentication stores its caller in the extensions, which would look pre-authenticated.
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
    since: Timestamp,
    /// When the credentials expire, if they do.
    pub(super) until: Option<Timestamp>,
}

impl SavedCredentials {
    pub(super) fn new(
        credentials: Credentials<'_>,
        epochs: Epochs,
        (since, until): (Timestamp, Option<Timestamp>),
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
    let saved = extensions.get::<Arc<SavedCredentials>>();
    let end = saved.and_then(|saved| Some((saved.since, saved.until?)));
    end.map_or(Duration::MAX, |(since, until)| span(since, until))
}

/// The time between two instants, or zero if `to` is not later.
pub(super) fn span(from: Timestamp, to: Timestamp) -> Duration {
    Duration::from_nanos(
        u64::try_from(to.as_nanos().saturating_sub(from.as_nanos())).unwrap_or_default(),
    )
}
