//! Activities: started by a poll, closed by their worker, by a client, or by one of four time-outs; retried by policy.
//!
//! What an attempt goes through is the same with and without a workflow: `attempts` offers and starts it, `endings` decides what follows
//! it, and `claims` has what it holds meanwhile. The record's [`Home`] stores it and closes it: `in_workflow` here, or
//! `crate::standalone_activity`.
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
