//! The HTTP endpoints for operators and their tools: metrics, liveness and readiness.
//!
//! This crate owns the recorder behind the `metrics` facade, the list of all metrics ([`registry`]), and a few routes.
//! It does not know what a node is (the caller implements [`Host`]), nor does it serve connections (the caller passes
//! requests to [`answers`]).

mod absent;
mod labels;
mod metric;
pub mod page;
mod process;
mod recorder;
pub mod registry;
mod serve;

pub use labels::LabelStyle;
pub use process::{measure_heaps, resident_bytes};
pub use recorder::{Recorder, install};
pub use serve::{
    Admission, Check, Host, Readiness, ResponseFuture, Version, answers, keep_up, paths, scrape,
};
