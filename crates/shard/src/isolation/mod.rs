//! Fault isolation: an entry that cannot be applied costs one workflow, not the shard. `docs/internals/fault-isolation.md` has the design.
//!
//! - `discard`: an entry that panics or meets a record that does not decode changes nothing, and replicas agree on that through the log.
//! - `suspended`: entities wait while that agreement is pending, while they are set aside, and while their namespace is held.
//! - `purge`: rows are removed without the engine, for workflows that it cannot terminate or delete.

mod discard;
mod entities;
mod holds;
mod purge;
mod suspended;

pub use discard::{Discard, confirmed_by};
pub use purge::takes_force;
pub use suspended::{SuspendedEntities, is_background, is_deferred};

pub(crate) use discard::{confirm, discards, guard};
pub(crate) use purge::{find, rows_below};
pub(crate) use suspended::{DEFERRED, admit, finish};
