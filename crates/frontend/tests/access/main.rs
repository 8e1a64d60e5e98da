//! Access control of the frontend, with a fake node.

#![allow(clippy::disallowed_methods, reason = "these tests run on tokio itself")]
#![allow(clippy::unwrap_used)]

#[path = "../fake/mod.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod fake;

mod admin;
mod ask;
mod auth;
mod every_method;
mod limits;
