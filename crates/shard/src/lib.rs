//! The deterministic state machine of one shard: entries of its log in, rows of the state store out.
//!
//! It knows keys, the order of entries, the shard's time, and which rows other parts of the server look at (tasks, timers, lists).
//! What a command means is the engine's. It does not know replication, leaders, pollers or clocks: the same entries applied
//! on any store give the same rows, byte for byte.

mod apply;
mod audit;
mod changed_keys;
mod control;
mod cursor;
mod index;
mod isolation;
mod keys;
mod kinds;
mod level;
mod listed;
mod lost_messages;
mod moving;
mod ordered;
mod ordered_scan;
mod outcomes;
mod overlay;
mod pages;
mod reader;
mod reconcile;
mod reconcile_nexus;
mod reconcile_splits;
mod reindex;
mod relatives;
mod serving;
mod slot_digest;
mod slot_usage;

pub use apply::{Effect, EntryOutcome, Shard};
pub use audit::{About, Audit, DAMAGED_MAX};
pub use changed_keys::ChangeTracker;
pub use control::ended_grants::KeysOfDeletedNamespace;
pub use control::fence::describe_fence;
pub use control::members::{live, working};
pub use control::replicas::replicas_of;
pub use control::restored::{last_loss_ns, settled};
pub use control::splits::{Placement, SPLITS_MAX};
pub use cursor::{Cursor, ListPlace, Lists, Section};
pub use index::{ListPosition, ListSpace, message_id};
pub use isolation::{
    Discard, SuspendedEntities, confirmed_by, is_background, is_deferred, takes_force,
};
pub use keys::is_looked_up;
pub use kinds::kind_of_row;
pub use level::fit;
pub use lost_messages::{LocalReplicas, Loss, LostMessage, Remedy, Undecided, find_lost_messages};
pub use moving::{Differences, dropped_for};
pub use ordered::{OrderedPage, OrderedPosition, OrderedRows, PageError, SCANNED_MAX, SORTED_MAX};
pub use outcomes::{KEPT_NS, command_id};
pub use pages::{Page, PageLimit, PagePosition};
pub use reconcile::{Reconciliation, RecoveredShard, reconcile};
pub use reconcile_nexus::{NexusFinding, NexusVerdict, reconcile_nexus};
pub use reconcile_splits::{ReconciledSplits, SplitError, reconcile_splits};
pub use serving::{ServedSlots, slot_of_row, slot_of_task, slot_of_timer};
pub use slot_digest::{DigestGeneration, DigestTicket};

use bytes::Bytes;
use mainstay_api::wire::{NamedMessage, decode_stored};
use mainstay_engine::Fault;
use mainstay_storage::StorageError;

/// The group of namespaces and cluster configuration. All other groups are shards.
pub const METADATA_GROUP: u32 = 0;

/// At most so many members vote in the metadata group; the others only receive its log.
pub const METADATA_VOTERS_MAX: usize = 5;

const _: () = assert!(
    METADATA_VOTERS_MAX % 2 == 1,
    "one voter more than an odd number bears no more failures"
);

/// Converts a store's failure into the engine's error type.
fn fault(error: StorageError) -> Fault {
    Fault(error.to_string())
}

/// The error for stored bytes that do not decode. `what` names the row.
fn corrupt(what: &str, why: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt(format!("{what}: {why}"))
}

/// Decodes a row's value. `what` names the row in the error.
fn decode<M: NamedMessage>(what: &str, value: &[u8]) -> Result<M, StorageError> {
    decode_stored(Bytes::copy_from_slice(value)).map_err(|error| corrupt(what, error))
}

/// Like [`decode`], but a missing row gives the default.
fn decode_or_default<M: NamedMessage>(what: &str, value: Option<Bytes>) -> Result<M, StorageError> {
    value.map_or_else(|| Ok(M::default()), |value| decode(what, &value))
}
