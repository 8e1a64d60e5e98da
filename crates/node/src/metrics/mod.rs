//! The metrics of a node, recorded through the `metrics` facade. Without a recorder all of it does nothing, and nothing
//! here is ever read back. The pure crates record nothing: the node counts what they did from their results.
//!
//! Names and labels are Temporal's where the meaning is the same, so that dashboards made for it work; a node plays the
//! roles of Temporal's `history` and `matching` services. Our own names begin with `mainstay_`. The crate `ops` has the
//! list of all of them.
//!
//! Handles are made once for each set of label values and cached ([`HandleCache`]), so that counting costs no formatting.
//! The number of sets is bounded, and all later ones share the label [`OTHER`]. Histograms take most of a scrape, so
//! they have a lower bound of their own ([`Room`]).

mod activities;
mod admission;
mod batches;
mod by_namespace;
mod by_queue;
mod cached;
mod calls;
mod commands;
mod errors;
mod nexus;
mod nexus_handlers;
mod notices;
mod outcomes;
mod queue_limits;
mod queues;
mod service;
mod task_starts;
mod tasks;
mod workflow_tasks;

pub use cached::{HandleCache, OTHER, Room};
pub use errors::{ErrorKind, kind_of};
pub use service::{Operation, Role};

pub(crate) use admission::Admission;
pub(crate) use calls::{Calls, SHARED_NAME};
pub(crate) use commands::{Commands, Reads};
pub(crate) use nexus_handlers::HandlerCall;
pub(crate) use notices::{NoticeCounts, NoticeGauges};
pub(crate) use outcomes::Outcomes;
pub(crate) use queues::Queues;
pub(crate) use tasks::{Tasks, message_operation, timer_operation};

pub use mainstay_api::camel;
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_engine::note::Span;
use metrics::{Counter, counter};

/// The metrics of a node.
pub(crate) struct Meter {
    pub(crate) queue_limits: queue_limits::QueueLimits,
    pub(crate) commands: Commands,
    pub(crate) reads: Reads,
    pub(crate) outcomes: Outcomes,
    pub(crate) tasks: Tasks,
    pub(crate) calls: Calls,
    pub(crate) shards: Shards,
    pub(crate) admission: Admission,
    pub(crate) nexus: nexus::Nexus,
    pub(crate) nexus_handlers: nexus_handlers::NexusHandlers,
    pub(crate) batches: batches::Batches,
}

impl Default for Meter {
    fn default() -> Self {
        Self {
            commands: Commands::default(),
            queue_limits: queue_limits::QueueLimits::default(),
            reads: Reads::new(),
            outcomes: Outcomes::default(),
            tasks: Tasks::default(),
            calls: Calls::default(),
            shards: Shards::new(),
            admission: Admission::default(),
            nexus: nexus::Nexus::default(),
            nexus_handlers: nexus_handlers::NexusHandlers::default(),
            batches: batches::Batches::default(),
        }
    }
}

/// Converts nanoseconds to a duration. `None` if they are negative.
pub(crate) fn span(nanos: i64) -> Option<std::time::Duration> {
    u64::try_from(nanos)
        .ok()
        .map(std::time::Duration::from_nanos)
}

/// The time between two timestamps, as a sample for a histogram. `None` if it is negative.
///
/// It is also `None` if `from_ns` is no real time, since one sample of decades would spoil every mean. A member's clock
/// begins in 1970, and a worker's negative retry delay makes a timer due long ago.
pub(crate) fn latency(from_ns: i64, to_ns: i64) -> Option<std::time::Duration> {
    const YEAR_2001_NS: i64 = 1_000_000_000_000_000_000;
    if from_ns < YEAR_2001_NS {
        return None;
    }
    span(to_ns.saturating_sub(from_ns))
}

/// The [`latency`] of a span that the engine has noted, in seconds.
fn measured(span: Option<Span>) -> Option<f64> {
    let Span { from_ns, to_ns } = span?;
    Some(latency(from_ns, to_ns)?.as_secs_f64())
}

/// A command's name for a label: `ScheduleActivityTask`.
#[must_use]
pub fn command_name(kind: CommandType) -> String {
    camel(kind.as_str_name().trim_start_matches("COMMAND_TYPE_"))
}

/// Counters for changes of leaderships and of the cluster's members, entries that failed, and caches that were wrong.
pub(crate) struct Shards {
    pub(crate) gained: Counter,
    /// Temporal counts a shard that a node loses as closed and as removed, and alerts add up both.
    lost: [Counter; 2],
    pub(crate) members_changed: Counter,
    pub(crate) apply_failures: Counter,
    pub(crate) cache_checks: Counter,
    pub(crate) cache_mismatches: Counter,
    pub(crate) messages_below_mark: Counter,
}

impl Shards {
    fn new() -> Self {
        Self {
            gained: counter!("sharditem_created_count", "service_name" => "history"),
            lost: ["sharditem_removed_count", "shard_closed_count"]
                .map(|name| counter!(name, "service_name" => "history")),
            members_changed: counter!("membership_changed_count", "service_name" => "history"),
            apply_failures: counter!("mainstay_apply_failures_total"),
            cache_checks: counter!("mainstay_leader_cache_checks_total"),
            cache_mismatches: counter!("mainstay_leader_cache_mismatches_total"),
            messages_below_mark: counter!("mainstay_messages_below_mark_total"),
        }
    }

    /// Counts a group that this node no longer leads.
    pub(crate) fn count_lost(&self) {
        for counter in &self.lost {
            counter.increment(1);
        }
    }
}
