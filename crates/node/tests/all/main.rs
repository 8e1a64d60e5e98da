//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.

#![allow(clippy::disallowed_methods, reason = "these tests run on tokio itself")]

mod access;
mod cluster;
mod deployments;
mod faulty;
mod first_light;
mod forming;
mod history_pages;
mod moves;
mod namespaces;
mod overload;
mod queries;
mod repetitions;
mod shutdown;
mod splits;
mod update_with_start;
