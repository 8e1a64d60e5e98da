//! The [`LeaderCall`](crate::routing::leader_calls::LeaderCall)s about one entity.

pub(crate) mod queries;
mod read_standalone;
pub(crate) mod runs;
pub(crate) mod schedules;
pub(crate) mod updates;
