//! What a run waits for: workflow tasks, activities and timers. Also the retry policy.

pub(crate) mod activities;
pub(crate) mod activity_operations;
pub(crate) mod activity_options;
pub(crate) mod measured;
pub(crate) mod retry;
pub mod speculative;
pub(crate) mod timers;
pub(crate) mod worker_build;
pub(crate) mod workflow_task;
