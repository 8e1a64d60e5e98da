//! Work of a node that no caller waits for.

pub(crate) mod batch_size;
pub(crate) mod batches;
pub(crate) mod clock_history;
pub(crate) mod delete_namespace;
pub(crate) mod discards;
pub(crate) mod drainage;
pub(crate) mod flush;
pub(crate) mod lost_workers;
pub(crate) mod outbox;
pub(crate) mod permits;
pub(crate) mod scheduling_lag;
pub(crate) mod task_windows;
pub(crate) mod test_clock;
pub(crate) mod timers;
