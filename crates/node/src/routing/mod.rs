//! Brings calls and commands to the nodes that carry them out: the leaders of groups, and the owners of task queues.

pub(crate) mod admission;
pub(crate) mod command_entry;
pub(crate) mod command_gate;
mod deleted_activities;
mod discarded;
pub(crate) mod full_disks;
pub(crate) mod leader_calls;
pub(crate) mod limits;
pub(crate) mod metadata;
pub(crate) mod propose;
pub(crate) mod queue_calls;
pub(crate) mod reads;
pub(crate) mod reserved_polls;
pub(crate) mod version_facts;
