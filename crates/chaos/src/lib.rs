//! Fault injection for users' workflows: an interceptor that does to unmodified workers and clients what production may do to them.
//!
//! It makes only calls of the public API, so it cannot bring about a state that a real server would not reach. A [`Plan`] decides about each
//! [`Fault`] by names that are the same in every run of a test (`names`, `workflows`). `server` has the interceptor; `workflow_tasks`,
//! `early_signal`, `activities` and `clients` inject the faults, and `recorder` tells a [`Journal`] what happened.
//!
//! (Rules: docs/internals/testing-workflows.md, "Chaos".)

mod activities;
mod clients;
mod early_signal;
mod fault;
mod journal;
mod names;
mod plan;
mod recorder;
mod server;
mod workflow_tasks;
mod workflows;

pub use fault::{Fault, Kind, ParseError};
pub use journal::{Journal, Note, Site, is_deadlock, is_nondeterminism};
pub use names::{Mask, family, masked, words};
pub use plan::{Faults, Plan, Profile};
pub use server::Chaos;
