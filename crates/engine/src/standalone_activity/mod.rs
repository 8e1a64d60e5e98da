//! Activities that clients start without a workflow. An activity id is an entity with one row for each of its runs, which is kept for the
//! namespace's retention after it has closed. There is no history.
//!
//! Attempts are those of `tasks::activities`. This module stores the record, closes it, and shows it.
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
