//! Gauges of the close notices that have not reached their targets.

use std::collections::{BTreeMap, BTreeSet};

use metrics::gauge;

use super::OTHER;
use super::by_namespace::NAMESPACES;

/// How many runs of a namespace have such a notice.
#[derive(Clone, Copy, Default)]
pub(crate) struct NoticeCounts {
    pub(crate) pending: i64,
    /// Those of the pending ones that should long have arrived.
    pub(crate) late: i64,
    pub(crate) given_up: i64,
}

/// The labels that were ever reported. A series cannot be removed, so it is set to 0 when its namespace is missing.
#[derive(Default)]
pub(crate) struct NoticeGauges(BTreeSet<String>);

impl NoticeGauges {
    /// Sets the gauges of the namespaces with these names, and resets all others.
    pub(crate) fn report(&mut self, by_namespace: &BTreeMap<String, NoticeCounts>) {
        let mut by_label: BTreeMap<&str, NoticeCounts> = BTreeMap::new();
        for (name, counts) in by_namespace {
            let has_own_label = self.0.len() < NAMESPACES || self.0.contains(name);
            let label = if has_own_label { name.as_str() } else { OTHER };
            self.0.insert(label.to_owned());

            let sum = by_label.entry(label).or_default();
            sum.pending += counts.pending;
            sum.late += counts.late;
            sum.given_up += counts.given_up;
        }

        for label in &self.0 {
            let counts = by_label.get(label.as_str()).copied().unwrap_or_default();
            for (state, count) in [
                ("pending", counts.pending),
                ("late", counts.late),
                ("given_up", counts.given_up),
            ] {
                gauge!("mainstay_close_notices", "namespace" => label.clone(), "state" => state)
                    .set(count as f64);
            }
        }
    }
}
