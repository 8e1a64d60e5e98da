//! Raft, by openraft: a node's groups replicate bytes, and each group's [`Machine`] applies what was committed.
//!
//! All groups of a node share one [`Log`], whose writer writes and syncs in batches what they queue. This crate decides
//! how entries are stored and when they are durable. It does not know what they mean, and it reaches the outside only
//! through [`mainstay_runtime::Runtime`]. It reaches the other members of a group through [`Peers`], which the node
//! uses for its own calls, too. A group that is started without peers belongs to a single node for ever.
//!
//! Each folder uses only those before it: `wire` (bytes), `log`, `peer` (connections), `state` (what the log is applied
//! to), `timing` (heartbeats and elections), `group`.

mod config;
mod error;
mod group;
mod leadership;
mod log;
mod metrics;
pub mod offline;
pub mod parsers;
pub mod peer;
mod salvage;
mod scheduling;
mod state;
mod timing;
mod wire;

pub use config::Config;
pub use error::Error;
pub use group::archive::LogPart;
pub use group::compare::Comparison;
pub use group::members::{Members, Positions};
pub use group::purge::{LogLimits, LogPin};
pub use group::write_barrier::WriteBarrier;
pub use group::{Group, Metrics};
pub use leadership::Leadership;
pub use log::{CpuLoad, DiskReserve, Log, LogFigures};
pub use peer::{Handler, PeerError, Peers};
pub use salvage::Salvage;
pub use scheduling::let_others_run;
pub use state::given::begin_with_rows;
pub use state::install::{is_being_replaced, is_dormant_in};
pub use state::machine::{Entry, Machine, StateRange};
pub use state::snapshot::{put_row, read_part, rows};

use bytes::Bytes;
use mainstay_storage::StorageError;

/// Decodes an applied position that a [`Machine`] has stored, and returns the index of the last applied entry.
///
/// # Errors
/// If the position cannot be read.
pub fn applied_index(position: Bytes) -> Result<Option<u64>, StorageError> {
    Ok(wire::codec::read_position(position)?
        .applied
        .map(|applied| applied.index))
}

/// Decodes a stored log entry, and returns the data that it has for the [`Machine`]. None for an entry of Raft itself.
///
/// # Errors
/// If the entry cannot be read.
pub fn data_of_entry(stored: Bytes) -> Result<Option<Bytes>, StorageError> {
    Ok(match wire::codec::read_entry(stored)?.payload {
        wire::types::Payload::Normal(command) => Some(command.0),
        _ => None,
    })
}
