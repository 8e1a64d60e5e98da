//! What the leader of a shard does without a caller: it takes over, fires timers, delivers messages and confirms discards.

pub(crate) mod batch_size;
pub(crate) mod cache_check;
pub(crate) mod discards;
pub(crate) mod loader;
pub(crate) mod outbox;
mod row_scan;
pub(crate) mod takeover;
pub(crate) mod test_clock;
mod timer_gathering;
mod timer_scan;
pub(crate) mod timers;
mod verdict_alarm;
