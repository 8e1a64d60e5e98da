//! Fault isolation: an entry that cannot be applied costs one workflow, not the shard. `docs/internals/fault-isolation.md` has the design.
//!
//! - `discard`: an entry that panics or meets a record that does not decode changes nothing, and replicas agree on that through the log.
//! - `isolated`: entities wait while that agreement is pending, and while they are set aside.
//! - `purge`: rows are removed without the engine, for workflows that it cannot terminate or delete.

mod discard;
mod entities;
mod holds;
mod isolated;
mod purge;

pub use discard::{Discard, confirmed_by};
pub use isolated::{IsolatedEntities, is_background, is_deferred};
pub use purge::takes_force;

pub(crate) use discard::{confirm, discards, guard};
pub(crate) use isolated::{DEFERRED, admit, finish};
pub(crate) use purge::{find, rows_below};
