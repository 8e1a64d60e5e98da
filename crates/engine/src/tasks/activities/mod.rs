//! Activities. A poll starts an attempt, and its worker, a client or one of four timeouts ends it.
//! The retry policy decides whether another attempt follows.
//!
//! Attempts work the same with and without a workflow:
//! - `attempts` dispatches and starts an attempt, and arms its timer.
//! - `claims` has the rows that a running attempt holds.
//! - `endings` decides what follows a failure or a timeout.
//!
//! The activity's [`Home`] stores its record and closes it: `in_workflow` here, or
//! `crate::standalone_activity`. The three modules write index rows, but leave it to the home to
//! store the changed record.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Activities", and docs/internals/activities.md.)

pub(crate) mod attempts;
pub(crate) mod claims;
pub(crate) mod endings;
pub(crate) mod failure_count;
mod in_workflow;
pub(crate) mod inputs;
mod workflow_rules;

pub(crate) use attempts::{
    Home, arm, dispatch, is_backing_off, is_dispatch_paused, merged_priority, remove_rows, withdraw,
};
pub(crate) use in_workflow::*;
