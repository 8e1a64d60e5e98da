//! Worker deployments: which version of the workers' code a task queue's workflows run on.
//!
//! A *deployment* is a name that operators give to what they deploy. A *version* is one build of it. Workers send their
//! version with each poll, so that versions and their task queues become known. Operators choose which version is
//! *current*, and which one *ramps* up to a share of the workflows.
//!
//! This crate knows no rows, clocks or nodes: it takes a deployment's record, a change and a time, and returns the new record.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod change;
mod copy;
mod describe;
mod fingerprint;
mod names;
mod refusal;
mod routing;
mod settings;
mod version;

pub use change::{
    DEPLOYMENTS_MAX, Decision, METADATA_BYTES_MAX, QUEUES_MAX, VERSIONS_MAX, VERSIONS_OF_QUEUE_MAX,
    conflict_token, decide, left_behind, needs_others,
};
pub use copy::{CopyProblem, check_copy, copied_deployment, copied_version};
pub use describe::{deployment_info, deployment_summary, status_of, version_info};
pub use names::{NAME_BYTES_MAX, NameProblem, check_build, check_deployment};
pub use refusal::Refusal;
pub use routing::{QueueRouting, Ramp, has_queue, place_in_ramp, routing_of};
pub use settings::Settings;
pub use version::{UNVERSIONED, Version, old_string};
