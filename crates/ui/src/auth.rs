//! The auth backend: what logins need from the server, such as API keys, the cluster's access settings and the identity
//! provider.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use mainstay_access::audit::Denial;
use mainstay_access::rules::Claims;
use mainstay_access::{AuthError, Caller};
use mainstay_api::record::{AccessRecord, KeyRecord};
use mainstay_base::Certificate;
use mainstay_login::open_id::OpenId;

/// The method name under which logins appear in the audit log.
pub const LOG_IN: &str = "LogIn";

/// A pending write of the access settings.
pub type StoreFuture<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// The server's side of web authentication.
pub trait AuthBackend: Send + Sync {
    /// Whether users must log in.
    fn requires_auth(&self) -> bool;

    /// Whether browsers reach the pages by HTTPS.
    fn is_encrypted(&self) -> bool;

    /// Whether other machines can reach the pages.
    fn is_reachable(&self) -> bool {
        false
    }

    /// The cluster's access settings: session secrets, session revocations and login links.
    fn settings(&self) -> AccessRecord;

    /// Stores the settings with a compare-and-swap on their revision.
    fn store(&self, settings: AccessRecord) -> StoreFuture<'_>;

    /// An API key, by its id.
    fn key(&self, id: &str) -> Option<Arc<KeyRecord>>;

    /// Whether this node's view of API keys is recent enough to rule out a revocation.
    fn has_fresh_keys(&self) -> bool;

    /// Maps a browser's client certificate to a caller.
    fn certificate(&self, _: &Certificate) -> Option<Caller> {
        None
    }

    /// The OIDC identity provider, if one is configured.
    fn open_id(&self) -> Option<&OpenId> {
        None
    }

    /// Maps the identity provider's verified claims to a caller.
    ///
    /// # Errors
    /// If no rule or permission gives them a role.
    fn caller_from_claims(&self, _: &Claims) -> Result<Caller, AuthError> {
        Err(AuthError::Rejected("there are no rules for claims".into()))
    }

    /// Reports a successful login, for the audit log.
    fn login_succeeded(&self, _: &Caller, _: Option<SocketAddr>) {}

    /// Reports a failed login. The reason goes to the log, not to the user.
    fn login_failed(&self, _: &str, _: Option<SocketAddr>) {}

    /// Reports a request that was denied before any call of the API, for the audit log.
    fn request_denied(&self, _: Option<&Caller>, _: Denial<'_>) {}
}
