//! The [`LeaderCall`](crate::routing::leader_calls::LeaderCall)s about one entity, a file each.

pub(crate) mod answer_query;
mod await_fast_forward;
pub(crate) mod describe;
pub(crate) mod describe_schedule;
pub(crate) mod history;
pub(crate) mod poll_update;
pub(crate) mod query;
mod read_standalone;
pub(crate) mod schedule_times;
pub(crate) mod update;
pub(crate) mod update_with_start;
