//! Periodic work of a node for its own disk, clock and CPU.

pub(crate) mod clock_history;
pub(crate) mod disk_space;
pub(crate) mod flush;
pub(crate) mod load_samples;
pub(crate) mod scheduling_lag;
