//! Reads, queries and updates of one entity, at the leader of its shard.

pub(crate) mod calls;
pub(crate) mod history;
pub(crate) mod query;
pub(crate) mod run_waits;
pub(crate) mod speculative_tasks;
pub(crate) mod update;
pub(crate) mod update_with_start;
