//! A Mainstay cluster in a simulated world: nodes, clients and workers over real gRPC bytes, faults, and what must hold
//! afterwards.
//!
//! [`Shape::draw`] draws what a run consists of, [`play()`] plays it. The world itself (network, disks, clocks, one
//! seed) is `mainstay-sim-runtime`.

mod access;
mod activities;
mod archive;
mod backup;
mod channel;
pub mod client;
mod commands;
pub mod coverage;
mod decide;
mod engine_bug;
pub mod fault;
mod journal;
mod ledger;
mod lost_majority;
pub mod minimize;
mod mutant;
mod operation;
mod oracle;
pub mod page;
mod performer;
mod plan;
mod play;
mod progress;
mod recorded_log;
pub mod report;
mod retirement;
mod settle;
mod shape;
mod store_mutant;
mod updates;
mod upgrade;
mod versions;
pub mod violation;
mod wire_mutant;
mod worker;
mod world;

pub use mutant::Mutant;
pub use play::{Kept, Report, play, play_with};
pub use shape::{Scenario, Shape};
