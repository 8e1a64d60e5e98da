//! The engine's lowest layer: the transaction of a log entry, the state of a run, its rows, events
//! and messages, and what clients see of them.
//!
//! Nothing here depends on the modules above, with one exception: `run` calls `tasks::speculative`,
//! to make a speculative workflow task a normal one before it adds an event (see
//! [`run::Run::add_at`]).

pub mod batch_request_ids;
pub mod close_rules;
pub(crate) mod convert;
pub(crate) mod early_limits;
pub(crate) mod event;
pub(crate) mod field_mask;
pub(crate) mod inherited_version;
pub(crate) mod invariants;
pub(crate) mod outbox;
pub(crate) mod requests;
pub(crate) mod retention;
pub(crate) mod run;
pub(crate) mod run_clock;
pub(crate) mod run_limits;
pub(crate) mod run_timers;
pub mod run_version;
pub(crate) mod search_attribute_limits;
mod search_attribute_value;
pub mod search_attributes;
pub(crate) mod standalone_runs;
pub(crate) mod store;
pub(crate) mod suggest;
pub(crate) mod transaction;
pub(crate) mod updates;
pub(crate) mod version_attributes;
pub(crate) mod versioning;
