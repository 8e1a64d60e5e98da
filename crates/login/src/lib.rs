//! Single sign-on: JWT verification against JWKS, OpenID Connect login, and encrypted session cookies.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod admin_keys;
pub mod authenticator;
pub mod epoch;
pub mod fetch;
pub mod key_sources;
pub mod open_id;
pub mod session;
pub mod tokens;
