//! The frontend with a fake node. One binary, since each would compile the whole frontend for that node.

#![allow(clippy::disallowed_methods, reason = "these tests run on tokio itself")]
#![allow(clippy::unwrap_used)]

#[path = "../fake/mod.rs"]
mod fake;

mod admin;
mod ask;
mod auth;
mod every_method;
mod limits;
mod serve;
mod suspensions;
