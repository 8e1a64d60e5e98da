//! One module for each top-level command, with its flags. `server` and `config` are in `crate::serve` and
//! `crate::config` instead, since `doctor` and `cluster dev` use them.

pub mod archival;
pub mod auth;
pub mod backup;
pub mod bench;
pub mod certs;
pub mod cluster;
mod confirmation;
pub mod data;
pub mod doctor;
pub mod health;
pub mod migrate;
pub mod namespace;
pub mod nexus;
pub mod query;
pub mod replay;
pub mod stand_in;
pub mod standby;
mod supervised;
pub mod task_queue;
pub mod test;
pub mod view;
pub mod workflow;
