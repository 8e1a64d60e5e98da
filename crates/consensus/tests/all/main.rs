//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.
//!
//! Tests in which seconds have to pass are in `sim/consensus`, in simulated time.

#![allow(clippy::disallowed_methods, reason = "these tests run on tokio itself")]

#[path = "../common/mod.rs"]
mod common;

mod cluster;
mod crash;
mod dormant;
mod group;
mod peers;
mod proven_peers;
mod quarantine;
mod salvage;
mod write_barrier;
