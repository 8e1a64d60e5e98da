//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.

#![allow(clippy::unwrap_used)]

#[path = "../support/mod.rs"]
mod support;

mod bounded;
mod close_rules;
mod golden;
mod ids;
mod imports;
mod limits;
mod orders;
mod principals;
mod property;
mod reserved;
mod schedules;
mod task_heartbeats;
mod transient;
mod wide_tree;
