//! The state that a group's log is applied to: how entries reach it, how a whole state travels between replicas, and
//! when a replica's state is not trusted.

pub(crate) mod applier;
pub(crate) mod digests;
pub(crate) mod dormant;
pub(crate) mod given;
pub(crate) mod install;
pub(crate) mod machine;
pub(crate) mod quarantine;
pub(crate) mod snapshot;
