//! Records that every node keeps in memory. All are written by the protocol of [`crate::routing::metadata`].

pub(crate) mod access;
mod declaration;
pub(crate) mod declared;
pub(crate) mod deployments;
pub(crate) mod endpoints;
pub(crate) mod held_messages;
pub(crate) mod namespaces;
