//! The entries that failed in apply on this node since it started, for operators and for the oracles of tests.

use std::sync::{Arc, Mutex};

use crate::lock;

/// How many different reasons are kept.
const REASONS_MAX: usize = 16;

/// Why entries were discarded, and how often. All clones share it.
#[derive(Clone, Debug, Default)]
pub struct DiscardLog(Arc<Mutex<Vec<(String, u64)>>>);

impl DiscardLog {
    /// Counts a discard, and makes its reason the latest. If the log is full, the oldest reason is dropped.
    pub(crate) fn add(&self, reason: &str) {
        let mut reasons = lock(&self.0);
        let known = reasons.iter().position(|(known, _)| known == reason);
        let count = known.map_or(0, |at| reasons.remove(at).1);

        if reasons.len() == REASONS_MAX {
            reasons.remove(0);
        }
        reasons.push((reason.to_owned(), count + 1));
    }

    /// The latest different reasons with their counts, oldest first.
    #[must_use]
    pub fn reasons(&self) -> Vec<(String, u64)> {
        lock(&self.0).clone()
    }

    /// The message for operators if any entry was discarded.
    pub(crate) fn remark(&self) -> Option<String> {
        let reasons = lock(&self.0);
        let (last, _) = reasons.last()?;
        let count: u64 = reasons.iter().map(|(_, count)| count).sum();
        Some(format!(
            "commands that failed and were discarded since the start: {count}; the last for {last:?}"
        ))
    }
}
