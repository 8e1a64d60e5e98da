//! Writes the labels of series in one of two styles, as their handles are created.
//!
//! Series whose labels become equal get the same handle of the exporter. So counters, histograms and gauges that are
//! incremented add up by themselves, and a sample costs the same in either style. Only gauges that are set need merging.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{
    Counter, Gauge, GaugeFn, Histogram, Key, KeyName, Label, Metadata, Recorder, SharedString, Unit,
};

use crate::metric::Origin;

/// How the values of labels are written in the metrics that have Temporal's names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LabelStyle {
    /// Names are written as they are, and the inner work of shards is not told apart by namespace.
    #[default]
    Mainstay,
    /// As tally, Temporal's default exporter, writes them: with underscores, and with its bounds of buckets.
    Temporal,
}

/// Combines the values of two gauges that have become one.
type Merge = fn(f64, f64) -> f64;

/// The gauges with Temporal's names that are set, and that have names of users in their labels.
const MERGED_GAUGES: [(&str, Merge); 2] = [
    ("approximate_backlog_count", |sum, count| sum + count),
    ("approximate_backlog_age_seconds", f64::max),
];

/// The metrics that have the label `namespace` only in Temporal's style. In the other, a scraper's own label of that
/// name, such as the Kubernetes namespace, is theirs, and queries select by it.
const WITHOUT_NAMESPACE: [&str; 10] = [
    "persistence_requests",
    "persistence_latency",
    "persistence_errors",
    "persistence_error_with_type",
    "task_requests",
    "task_errors",
    "task_attempt",
    "task_latency",
    "task_latency_processing",
    "task_latency_queue",
];

/// A recorder that rewrites labels, and leaves all else to the exporter.
pub(crate) struct Styled<R> {
    exporter: R,
    style: LabelStyle,
    /// By the key that is exported.
    merged: Mutex<BTreeMap<Key, Arc<MergedGauge>>>,
}

impl<R> Styled<R> {
    pub(crate) fn new(exporter: R, style: LabelStyle) -> Self {
        Self {
            exporter,
            style,
            merged: Mutex::default(),
        }
    }

    /// The key under which a series is exported.
    fn exported(&self, key: &Key) -> Key {
        if Origin::of(key.name()) != Origin::Temporal {
            return key.clone();
        }

        let labels = key.labels().filter_map(|label| {
            let value = match self.style {
                LabelStyle::Mainstay => mainstay_value(key, label)?.to_owned(),
                LabelStyle::Temporal => sanitized(temporal_value(key, label)),
            };
            Some(Label::new(label.key().to_owned(), value))
        });
        Key::from_parts(key.name().to_owned(), Vec::from_iter(labels))
    }
}

/// A label's value as every release has written it, so that queries keep their results. `None` leaves the label out.
fn mainstay_value<'a>(key: &Key, label: &'a Label) -> Option<&'a str> {
    let is_request_of_history =
        key.name().starts_with("service_") && value_of(key, "service_name") == Some("history");

    match (label.key(), label.value()) {
        ("namespace", _) if WITHOUT_NAMESPACE.contains(&key.name()) => None,
        ("namespace", _) if is_request_of_history => Some("all"),
        ("operation", "PollWorkflowExecutionHistory") => Some("GetWorkflowExecutionHistory"),
        (_, value) => Some(value),
    }
}

/// A label's value on Temporal, which has other operations in the metrics of task queues.
fn temporal_value<'a>(key: &Key, label: &'a Label) -> &'a str {
    if label.key() != "operation" {
        return label.value();
    }

    match (key.name(), value_of(key, "task_type")) {
        ("poll_success" | "poll_success_sync" | "poll_timeouts", _) => "TaskQueueMgr",
        ("no_poller_tasks", _) => "TaskQueuePartitionManager",
        ("syncmatch_latency", Some("Workflow")) => "AddWorkflowTask",
        ("syncmatch_latency", Some("Activity")) => "AddActivityTask",
        ("asyncmatch_latency", Some("Workflow")) => "PollWorkflowTaskQueue",
        ("asyncmatch_latency", Some("Activity")) => "PollActivityTaskQueue",
        _ => label.value(),
    }
}

/// Replaces each character other than an ASCII letter or digit by one underscore.
fn sanitized(value: &str) -> String {
    value
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
        .collect()
}

/// The value of a series' label of this name.
fn value_of<'a>(key: &'a Key, name: &str) -> Option<&'a str> {
    let label = key.labels().find(|label| label.key() == name)?;
    Some(label.value())
}

/// Locks a map, which no panic can leave half changed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R: Recorder> Recorder for Styled<R> {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.exporter.describe_counter(name, unit, help);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.exporter.describe_gauge(name, unit, help);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.exporter.describe_histogram(name, unit, help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.exporter
            .register_counter(&self.exported(key), metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.exporter
            .register_histogram(&self.exported(key), metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        let exported_key = self.exported(key);
        let exported = self.exporter.register_gauge(&exported_key, metadata);

        let rule = MERGED_GAUGES.iter().find(|(name, _)| *name == key.name());
        let (LabelStyle::Temporal, Some(&(_, merge))) = (self.style, rule) else {
            return exported;
        };

        let mut merged = lock(&self.merged);
        let whole = merged.entry(exported_key).or_insert_with(|| {
            Arc::new(MergedGauge {
                exported,
                merge,
                parts: Mutex::default(),
            })
        });
        Gauge::from_arc(Arc::new(GaugePart {
            whole: Arc::clone(whole),
            key: key.clone(),
        }))
    }
}

/// One exported gauge, and the values of those that it stands for.
struct MergedGauge {
    exported: Gauge,
    merge: Merge,
    parts: Mutex<BTreeMap<Key, f64>>,
}

/// A gauge as the server sets it.
struct GaugePart {
    whole: Arc<MergedGauge>,
    key: Key,
}

impl GaugePart {
    fn change(&self, change: impl FnOnce(f64) -> f64) {
        let mut parts = lock(&self.whole.parts);
        let value = parts.entry(self.key.clone()).or_default();
        *value = change(*value);

        let merged = parts.values().copied().reduce(self.whole.merge);
        self.whole.exported.set(merged.unwrap_or_default());
    }
}

impl GaugeFn for GaugePart {
    fn increment(&self, by: f64) {
        self.change(|value| value + by);
    }

    fn decrement(&self, by: f64) {
        self.change(|value| value - by);
    }

    fn set(&self, value: f64) {
        self.change(|_| value);
    }
}

#[cfg(test)]
mod tests {
    use metrics::{counter, gauge, with_local_recorder};
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;
    use crate::registry::{Kind, METRICS};

    /// The sorted samples that a recorder of this style exports after `record`.
    fn samples(style: LabelStyle, record: impl FnOnce()) -> Vec<String> {
        let exporter = PrometheusBuilder::new().build_recorder();
        let handle = exporter.handle();
        with_local_recorder(&Styled::new(exporter, style), record);

        let page = handle.render();
        let is_sample = |line: &&str| !line.is_empty() && !line.starts_with('#');
        let mut samples: Vec<_> = page.lines().filter(is_sample).map(str::to_owned).collect();
        samples.sort();
        samples
    }

    #[test]
    fn each_other_character_becomes_one_underscore() {
        assert_eq!(sanitized("night-jobs"), "night_jobs");
        assert_eq!(sanitized("a.B::c_9"), "a_B__c_9");
        assert_eq!(sanitized("größe 夜"), "gr__e__");
    }

    #[test]
    fn names_that_become_one_are_merged() {
        let record = || {
            for (queue, value) in [("a-b", 9), ("a_b", 2), ("a.b", 4), ("a-b", 1)] {
                counter!("poll_success", "taskqueue" => queue).increment(1);
                gauge!("approximate_backlog_count", "taskqueue" => queue).set(value);
                gauge!("approximate_backlog_age_seconds", "taskqueue" => queue).set(value);
            }
            gauge!("mainstay_task_queue_paused", "taskqueue" => "a-b").set(1);
        };

        assert_eq!(
            samples(LabelStyle::Temporal, record),
            [
                r#"approximate_backlog_age_seconds{taskqueue="a_b"} 4"#,
                r#"approximate_backlog_count{taskqueue="a_b"} 7"#,
                r#"mainstay_task_queue_paused{taskqueue="a-b"} 1"#,
                r#"poll_success{taskqueue="a_b"} 4"#,
            ]
        );
        assert_eq!(samples(LabelStyle::Mainstay, record).len(), 10);
    }

    #[test]
    fn the_work_of_shards_has_its_namespace_only_in_temporals_style() {
        let record = || {
            for namespace in ["a", "b"] {
                let labels = [("service_name", "history"), ("namespace", namespace)];
                counter!("service_requests", &labels).increment(1);
                counter!("task_errors", &labels).increment(1);
            }
        };

        assert_eq!(
            samples(LabelStyle::Mainstay, record),
            [
                r#"service_requests{service_name="history",namespace="all"} 2"#,
                r#"task_errors{service_name="history"} 2"#,
            ]
        );
        assert_eq!(samples(LabelStyle::Temporal, record).len(), 4);
    }

    #[test]
    fn every_gauge_with_names_of_users_can_be_merged() {
        let named: Vec<_> = METRICS
            .iter()
            .filter(|metric| metric.origin() == Origin::Temporal && metric.kind == Kind::Gauge)
            .filter(|metric| metric.labels.contains(&"namespace"))
            .map(|metric| metric.name)
            .filter(|name| MERGED_GAUGES.iter().all(|(merged, _)| merged != name))
            .collect();

        // This one is only incremented and decremented.
        assert_eq!(named, ["service_pending_requests"]);
    }
}
