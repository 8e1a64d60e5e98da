//! Nexus operations and completion callbacks: the state of the calls that an entity makes to a handler or a URL.
//!
//! The engine makes no call. A call that is due is a task row; the shard's leader makes it after the commit, and proposes its result with the
//! number of the attempt. So a call is made at least once, and at most one result of each attempt counts.
//!
//! (Rules: docs/internals/nexus.md.)

pub(crate) mod attempts;
pub(crate) mod callbacks;
pub(crate) mod describe;
pub(crate) mod in_workflow;
pub(crate) mod notices;
pub(crate) mod operation;
pub mod standalone;
pub(crate) mod token_sources;
pub(crate) mod update_callbacks;
