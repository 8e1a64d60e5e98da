//! Computes the times at which cron expressions and schedule specs are due.
//!
//! The crate is pure: it has no clock, and uses the bundled time-zone database and never the system's, so that every
//! replica computes the same times. It knows nothing of workflows.
//!
//! A workflow's cron expression ([`CronSchedule`]) and a schedule's spec ([`Spec`]) are two languages with one root: they read day
//! fields and steps differently, as Temporal does.

mod canonical;
mod civil;
mod cron;
pub mod durations;
mod fields;
mod skipping_civil;
mod skipping_cron;
mod span;
mod spec;
mod zones;

pub use canonical::{SpecError, canonical, canonical_at, show_defaults};
pub use cron::{CronError, CronSchedule};
pub use span::parse as parse_span;
pub use spec::{Occurrence, Spec, read_time, rfc3339, rfc3339_millis, rfc3339_nanos};
