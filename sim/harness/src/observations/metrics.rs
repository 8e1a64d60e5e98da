//! Counts the metrics of all processes of a run.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_sim_runtime::metrics::Scrape;

use super::{count, note};

/// A counter or gauge is also counted by each value of these labels.
const COUNTED_APART: [&str; 7] = [
    "operation",
    "part",
    "reason",
    "error_type",
    "commandType",
    "action_type",
    "task_type",
];
/// Their values depend on what a fault has happened to hit.
const UNSTEADY: [&str; 3] = ["operation", "error_type", "reason"];

pub(super) fn count_all() {
    let mut labels: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (key, reading) in Scrape::of_run().0 {
        let name = key.name();
        if reading.count > 0.0 {
            count(&format!("samples: {name}"), reading.count as u64);
            count(
                &format!("thousandths: {name}"),
                (1_000.0 * reading.value) as u64,
            );
        } else {
            count(&format!("metric: {name}"), reading.value.ceil() as u64);
            count(
                &format!("below its peak: {name}"),
                (reading.max - reading.value).ceil() as u64,
            );
            for label in key
                .labels()
                .filter(|label| COUNTED_APART.contains(&label.key()))
            {
                count(
                    &format!("metric: {name} {}", label.value()),
                    reading.value.ceil() as u64,
                );
            }
        }
        let is_steady = |label: &str| super::is_lockstep() || !UNSTEADY.contains(&label);
        let shown = key.labels().map(|it| {
            format!(
                "{}={}",
                it.key(),
                if is_steady(it.key()) { it.value() } else { "*" }
            )
        });
        labels.entry(name.into()).or_default().extend(shown);
    }
    // One text for each first word of the names, which keeps the recordings small.
    let mut families: BTreeMap<&str, String> = BTreeMap::new();
    for (name, labels) in &labels {
        *families
            .entry(name.split('_').next().unwrap_or(name))
            .or_default() += &format!(" {name} {labels:?}");
    }
    families
        .values()
        .for_each(|labels| note(&format!("labels of{labels}")));
}
