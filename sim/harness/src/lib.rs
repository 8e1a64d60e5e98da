//! A Mainstay cluster in a simulated world: nodes, clients and workers over real gRPC bytes, faults, and what must hold
//! afterwards.
//!
//! [`Shape::draw`] draws what a run consists of, [`play()`] plays it. The world itself (network, disks, clocks, one
//! seed) is `mainstay-sim-runtime`.

pub mod client;
mod conventions;
pub mod coverage;
mod descriptors;
mod engine_panic;
pub mod fault;
mod journal;
mod ledger;
mod models;
mod mutants;
mod observations;
mod oracle;
mod play;
pub mod runner;
pub mod scale_out;
mod scenario;
mod scripts;
mod shape;
pub mod usage;
pub mod violation;
mod worker;
mod workload;
mod world;

pub use mutants::Mutant;
pub use play::byte_bounds::ByteLimits;
pub use play::{Kept, Report, play, play_with};
pub use scenario::Scenario;
pub use shape::Shape;
pub use workload::tenants::Tenant;
