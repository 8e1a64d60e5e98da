//! Role-based access control (RBAC): callers, roles, the rights that each method needs, and the format of API keys.
//!
//! Nothing here reads a clock, a file or a socket. The frontend authenticates a call and authorizes it with
//! [`Caller::allows`]; API keys are rows of the cluster.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod audit;
mod authenticator;
mod caller;
mod grant;
mod key;
pub mod methods;
mod pattern;
mod role;
pub mod rules;

pub use authenticator::{AuthError, AuthFuture, Authenticator, ChangeFuture};
pub use caller::{Caller, CallerKind};
pub use grant::{Grant, Scope, split_grants};
pub use key::{ApiKey, KeyProblem, hash_of_secret, is_api_key};
pub use methods::Needs;
pub use role::{Rights, Role};
