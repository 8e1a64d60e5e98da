//! The oracles: one module for each invariant that is checked from outside, on what the clients, the workers and the
//! disks saw.
//!
//! An oracle reports a violation by panicking, unless it returns a `Result`. Where it excuses something, a coverage
//! mark whose name has `excuse` usually counts how often.

pub mod access;
pub mod acknowledged_effects;
pub(crate) mod attempts;
pub mod availability;
pub mod balance;
pub mod chains;
pub mod children;
pub mod contracts;
pub mod event_grammar;
pub(crate) mod exactly_once;
pub mod external;
mod io_errors;
pub mod jobs;
pub mod linearizable;
pub mod lists_follow_histories;
pub mod log_replay;
pub(crate) mod lost_messages;
pub mod memory;
pub mod metrics;
pub mod never_early;
pub(crate) mod nexus;
mod readers;
pub(crate) mod reconciled;
mod remembered;
pub(crate) mod repairs;
pub mod replicas_agree;
pub mod restore_points;
pub(crate) mod run_limits;
mod runs;
pub mod schedules;
pub(crate) mod server_time;
pub mod slots;
pub(crate) mod split_steps;
pub mod state_follows_history;
pub(crate) mod teams;
pub mod timeliness;
pub mod updates;
pub mod versions;
pub mod voters;

pub use remembered::Remembered;
#[cfg(test)]
pub use runs::Fate;
pub use runs::Run;
