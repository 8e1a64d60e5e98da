//! The recorder: every metric with its buckets and its help, rendered as Prometheus text.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use crate::registry::{Kind, METRICS, Metric};

/// A handle of the process's recorder.
#[derive(Clone)]
pub struct Recorder {
    handle: PrometheusHandle,
    is_unprintable: fn(char) -> bool,
}

/// Makes a recorder, and makes it the process's. To be called once, before anything makes handles.
/// `is_unprintable` says which characters of labels are shown by their number.
///
/// # Errors
/// If there is one already.
pub fn install(is_unprintable: fn(char) -> bool) -> Result<Recorder, String> {
    let recorder = builder()
        .map_err(|error| error.to_string())?
        .build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(recorder).map_err(|error| error.to_string())?;
    METRICS.iter().for_each(describe);
    Ok(Recorder {
        handle,
        is_unprintable,
    })
}

fn builder() -> Result<PrometheusBuilder, BuildError> {
    let mut builder = PrometheusBuilder::new();
    for metric in METRICS {
        if let Some(buckets) = metric.kind.buckets() {
            builder =
                builder.set_buckets_for_metric(Matcher::Full(metric.name.to_owned()), buckets)?;
        }
    }
    Ok(builder)
}

fn describe(metric: &Metric) {
    let (name, help) = (metric.name, metric.help);
    match metric.kind {
        Kind::Counter => describe_counter!(name, Unit::Count, help),
        Kind::Gauge => describe_gauge!(name, Unit::Count, help),
        Kind::Seconds | Kind::Sizes | Kind::Counts => describe_histogram!(name, Unit::Count, help),
    }
}

impl Recorder {
    /// All metrics as Prometheus text.
    #[must_use]
    pub fn render(&self) -> String {
        let page = self.handle.render();
        // Line ends in labels are escaped already.
        let is_escaped = |c: char| c != '\n' && (self.is_unprintable)(c);
        if !page.contains(is_escaped) {
            return page;
        }
        let mut shown = String::with_capacity(page.len());
        for c in page.chars() {
            if is_escaped(c) {
                // The format knows no such escapes, so their backslash is escaped in turn.
                shown.push('\\');
                shown.extend(c.escape_default());
            } else {
                shown.push(c);
            }
        }
        shown
    }

    /// Sorts new samples into the buckets of their histograms. Call it every few seconds: otherwise samples pile up while nobody scrapes.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }
}
