//! Work that a run hands to workers, and waits for: workflow tasks, activities, timers, and the policy of retries.

pub(crate) mod activities;
pub(crate) mod activity_operations;
pub(crate) mod activity_options;
pub(crate) mod retry;
pub mod speculative;
pub(crate) mod timers;
pub(crate) mod worker_build;
pub(crate) mod workflow_task;
