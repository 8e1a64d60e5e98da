//! Standalone activities, which clients start without a workflow.
//!
//! An activity id is an entity with one row for each of its runs. A closed run is kept for the namespace's retention period. There is no history.
//!
//! The attempts are handled by `tasks::activities`, as those of a workflow's activity are. This module stores the record, closes it, and
//! describes it.
//!
//! (Rules: docs/internals/activities.md.)

pub(crate) mod callbacks;
pub(crate) mod operations;
mod run;
mod shown;
pub(crate) mod start;
pub(crate) mod stops;
pub(crate) mod timers;
pub(crate) mod worker;

pub(crate) use run::has_run;
pub use run::{read, row};
pub use shown::{DescribeOptions, description, list_info};
