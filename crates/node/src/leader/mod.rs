//! What the leader of a shard does without a caller: it takes over, fires timers, delivers messages and confirms discards.

pub(crate) mod batch_size;
pub(crate) mod discards;
pub(crate) mod outbox;
pub(crate) mod takeover;
pub(crate) mod test_clock;
pub(crate) mod timers;
