//! The interface for authenticating JWTs and client certificates. It keeps cryptography and identity providers out of
//! the frontend.

use std::future::Future;
use std::pin::Pin;

use mainstay_base::{Certificate, Timestamp};

use crate::Caller;
use crate::rules::Claims;

/// Why authentication failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthError {
    /// The credentials are invalid, expired or unknown. The reason goes to the log, not to the client.
    Rejected(String),
    /// The credentials cannot be verified now, for example before the first JWKS fetch. Clients retry.
    Unavailable(String),
}

/// A pending authentication.
pub type AuthFuture<'a> = Pin<Box<dyn Future<Output = Result<Caller, AuthError>> + Send + 'a>>;

/// Resolves when the epoch advances.
pub type ChangeFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// Maps tokens and client certificates to callers.
pub trait Authenticator: Send + Sync + 'static {
    /// Verifies a bearer token.
    fn token<'a>(&'a self, token: &'a str, now: Timestamp) -> AuthFuture<'a>;

    /// Maps a verified client certificate to a caller. `None` if no rule gives it a role.
    fn certificate(&self, certificate: &Certificate) -> Option<Caller>;

    /// Maps verified claims to a caller.
    ///
    /// # Errors
    /// If the claims have no subject, or the authenticator does not support claims.
    fn caller_from_claims(&self, _: &Claims) -> Result<Caller, AuthError> {
        Err(AuthError::Rejected("there are no rules for claims".into()))
    }

    /// A counter that advances whenever a result may change, as with new rules. Cached results of an earlier epoch
    /// must not be used.
    fn epoch(&self) -> u64;

    /// Resolves when the epoch differs from `epoch`.
    fn changed_since(&self, epoch: u64) -> ChangeFuture<'_>;
}
