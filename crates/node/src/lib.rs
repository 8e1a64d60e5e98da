//! A node: it runs shards on Raft groups, matches tasks with workers, and routes calls to the leaders of shards.
//!
//! A [`Node`] is an object: it gets a runtime and two stores, starts, serves [`Service`], and stops. Nothing about it
//! is global, so several can live in one process, and each can be killed and started again on what its stores kept. The
//! simulator does exactly that. A node knows no gRPC.
//!
//! Each folder uses only those below it:
//!
//! 1. `start`, `shutdown`, `salvage`, `memory_audit`, `outbox_mistakes`
//! 2. `service_impl` and `peer_server`: calls of the frontend and of other nodes
//! 3. `calls`: the dispatch of other nodes' calls
//! 4. `cluster`, `jobs`, `upkeep`
//! 5. `leader`
//! 6. `queues`
//! 7. `backup`, `entities`, `nexus`
//! 8. `lists`, `metadata`
//! 9. `routing`: brings calls and commands to leaders
//! 10. `groups`, `node`: the handle that all of these share
//! 11. `state`: what is in memory. It can be tested without a runtime.

mod backup;
mod calls;
mod clock;
mod cluster;
mod config;
mod damage;
mod discard_log;
mod entities;
mod evidence;
mod feature_level;
mod group_opener;
mod groups;
mod jobs;
mod leader;
mod lists;
mod memory_audit;
mod metadata;
pub mod metrics;
pub mod namespace_record;
mod namespace_registry;
mod nexus;
mod node;
mod outbox_mistakes;
mod peer_messages;
mod peer_server;
mod queues;
mod resources;
mod routing;
mod salvage;
pub mod service;
mod service_impl;
mod shed_results;
mod shutdown;
mod start;
mod state;
mod state_machine;
mod upkeep;

pub use backup::expired_runs::{ExpiredRun, ExpiredRuns};
pub use backup::first_node::FirstNode;
pub use backup::replay::Replay;
pub use backup::surviving_logs::{LeftOutLog, Survivor, range_of};
pub use backup::surviving_replicas::{RecoveryError, Replica, SurvivingReplicas, follow_log};
pub use clock::jumps::{ClockHistory, ClockHistoryStore, ClockJump, RETENTION_GRACE};
pub use cluster::forming::Bootstrap;
pub use cluster::joining::{JoinConfig, JoinError};
pub use cluster::readiness::{NodeReadiness, lost_majority};
pub use cluster::upgrade::LEVEL_RISES_AFTER;
pub use cluster::usable::without_usable_replica;
pub use config::{
    ArchiveNote, ClusterContext, Config, NexusConfig, REPLICAS, Remarks, Scaling, StartError,
    Stores, default_namespace,
};
pub use discard_log::DiscardLog;
pub use evidence::{Checkpoint, EvidenceStore};
pub use feature_level::{FeatureLevel, ReleaseRecord};
pub use leader::test_clock::TestClock;
pub use lists::info as execution_info;
pub use nexus::completions::refusal_of;
pub use node::Node;
pub use queues::fencing_token::with_fencing_token;
pub use resources::Resources;
pub use salvage::salvage_state;
pub use service::Service;
pub use shed_results::ShedResults;
pub use shutdown::DRAIN_TIMEOUT;
pub use state::archival::ArchivalBacklog;
pub use state::audit::MemoryAudit;
pub use state::holds::ArchiveLease;

use mainstay_base::sync::lock;

/// The error for a caller when a read failed. The store's own message goes to the log, not to clients.
fn unreadable(error: impl std::fmt::Display) -> mainstay_engine::Error {
    mainstay_engine::Error::Internal(format!("the shard cannot be read: {error}"))
}
