//! One binary for all tests of this crate, since each one more would be compiled and linked with everything below it.

#![allow(clippy::disallowed_methods, reason = "these tests run on tokio itself")]

#[path = "../common/cluster.rs"]
#[allow(dead_code, reason = "the tests on the other runtime use the rest")]
mod cluster;
#[path = "../common/faulty.rs"]
#[allow(dead_code, reason = "the tests on the other runtime use the rest")]
mod faulty;
mod host {
    pub use mainstay_node_tokio::{start, start_in};
    pub use mainstay_runtime_tokio::TokioRuntime as Rt;
}

mod command_gate;
mod first_light;
mod forming;
mod history_pages;
mod moves;
mod overload;
mod removal;
mod repetitions;
mod replicas;
mod splits;
mod update_races;
