//! The metrics of this crate. It reports them through the `metrics` facade, never reads them back, and makes each
//! handle once. Without a recorder they cost nothing.

use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};

use crate::Error;

/// The metrics of the log's writer.
pub(crate) struct LogMeter {
    syncs: Counter,
    operations: Counter,
    bytes: Counter,
    batch: Histogram,
    batch_bytes: Histogram,
    latency: Histogram,
}

impl LogMeter {
    pub fn new() -> Self {
        Self {
            syncs: counter!("mainstay_log_fsyncs_total"),
            operations: counter!("mainstay_log_operations_total"),
            bytes: counter!("mainstay_log_written_bytes_total"),
            batch: histogram!("mainstay_log_batch_operations"),
            batch_bytes: histogram!("mainstay_log_batch_bytes"),
            latency: histogram!("mainstay_log_sync_latency_seconds"),
        }
    }

    /// Records a batch that was written and synced.
    pub fn synced(&self, operations: u64, bytes: u64, took: Duration) {
        self.syncs.increment(1);
        self.operations.increment(operations);
        self.bytes.increment(bytes);
        self.batch.record(operations as f64);
        self.batch_bytes.record(bytes as f64);
        self.latency.record(took.as_secs_f64());
    }
}

/// The metrics of a connection's writer.
pub(crate) struct PeerMeter {
    frames: Counter,
    writes: Counter,
    bytes: Counter,
}

impl PeerMeter {
    pub fn new() -> Self {
        Self {
            frames: counter!("mainstay_peer_sent_frames_total"),
            writes: counter!("mainstay_peer_writes_total"),
            bytes: counter!("mainstay_peer_sent_bytes_total"),
        }
    }

    /// Records one write of so many frames.
    pub fn written(&self, frames: u64, bytes: usize) {
        self.frames.increment(frames);
        self.writes.increment(u64::from(frames > 0));
        self.bytes.increment(bytes as u64);
    }
}

/// The metrics of a group's applier.
pub(crate) struct ApplyMeter {
    entries: Counter,
    batch: Histogram,
    latency: Histogram,
}

impl ApplyMeter {
    pub fn new() -> Self {
        Self {
            entries: counter!("mainstay_apply_entries_total"),
            batch: histogram!("mainstay_apply_batch_entries"),
            latency: histogram!("mainstay_apply_latency_seconds"),
        }
    }

    /// Records a batch that was applied.
    pub fn applied(&self, entries: usize, took: Duration) {
        self.entries.increment(entries as u64);
        self.batch.record(entries as f64);
        self.latency.record(took.as_secs_f64());
    }
}

/// The metrics of a group's proposals and elections.
pub(crate) struct GroupMeter {
    proposals: Counter,
    latency: Histogram,
    bytes: Counter,
    pub elections: Counter,
}

/// The counter of appends that a follower has refused because it has committed other entries.
pub(crate) fn divergences() -> Counter {
    counter!("mainstay_raft_divergences_total")
}

impl GroupMeter {
    pub fn new() -> Self {
        // An alert on its increase needs the series before the first one.
        divergences().increment(0);

        Self {
            proposals: counter!("mainstay_raft_proposals_total"),
            latency: histogram!("mainstay_raft_proposal_latency_seconds"),
            bytes: counter!("mainstay_raft_proposed_bytes_total"),
            elections: counter!("mainstay_raft_elections_total"),
        }
    }

    /// Records a proposal that has ended: its latency if it was applied, and otherwise its error.
    pub fn proposed<T>(&self, bytes: usize, took: Duration, outcome: &Result<T, Error>) {
        self.proposals.increment(1);
        self.bytes.increment(bytes as u64);

        match outcome {
            Ok(_) => self.latency.record(took.as_secs_f64()),
            // Errors are rare, so no handle is kept for them.
            Err(error) => {
                counter!("mainstay_raft_proposal_errors_total", "reason" => reason(error))
                    .increment(1)
            }
        }
    }
}

/// The value of the label `reason`. Dashboards depend on these.
fn reason(error: &Error) -> &'static str {
    match error {
        Error::NotLeader { .. } => "not_leader",
        Error::Busy { .. } => "busy",
        Error::TooLarge { .. } => "too_large",
        Error::Unknown => "unknown",
        Error::Stopped => "stopped",
        Error::NoQuorum => "no_quorum",
        Error::Members(_) | Error::Storage(_) | Error::Settings(_) => "other",
    }
}
