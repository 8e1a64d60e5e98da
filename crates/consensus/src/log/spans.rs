//! Tracing spans for the log entries whose proposals are traced: one for the sync of the log, and one for apply.

use openraft::EntryPayload;
use tracing::Span;

use crate::wire::trace::TARGET;
use crate::wire::types::LogEntry;

/// The spans of the proposals of these entries.
fn parents(entries: &[LogEntry]) -> impl Iterator<Item = Span> {
    entries.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(command) => command.1.parent(),
        _ => None,
    })
}

/// Opens the spans for the time from when entries enter the log's queue until they are synced. They end when they are dropped.
pub(crate) fn syncs(entries: &[LogEntry]) -> Vec<Span> {
    let span = |parent| tracing::info_span!(target: TARGET, parent: &parent, "fsync", entries = entries.len());
    parents(entries).map(span).collect()
}

/// Opens the spans for the time in which a batch of committed entries is applied.
pub(crate) fn applies(entries: &[LogEntry]) -> Vec<Span> {
    let span = |parent| tracing::info_span!(target: TARGET, parent: &parent, "apply", entries = entries.len());
    parents(entries).map(span).collect()
}
