//! The Prometheus recorder behind the `metrics` facade, configured with the registry's buckets and help texts.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use crate::labels::{LabelStyle, Styled};
use crate::registry::{Kind, METRICS, Metric, Origin};

/// A handle of the process's recorder.
#[derive(Clone)]
pub struct Recorder {
    handle: PrometheusHandle,
    pub(crate) style: LabelStyle,
    is_unprintable: fn(char) -> bool,
}

/// Creates the recorder and installs it as the global one. Call it once, before any metric handle is created.
/// Characters of labels for which `is_unprintable` holds are rendered as escape sequences.
///
/// # Errors
/// If a global recorder is already installed.
pub fn install(style: LabelStyle, is_unprintable: fn(char) -> bool) -> Result<Recorder, String> {
    let recorder = builder(style)
        .map_err(|error| error.to_string())?
        .build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(Styled::new(recorder, style))
        .map_err(|error| error.to_string())?;

    for metric in METRICS {
        describe(metric);
    }
    Ok(Recorder {
        handle,
        style,
        is_unprintable,
    })
}

/// A builder with the buckets of every histogram in the registry.
fn builder(style: LabelStyle) -> Result<PrometheusBuilder, BuildError> {
    let mut builder = PrometheusBuilder::new();
    for metric in METRICS {
        let buckets = match (style, metric.origin()) {
            (LabelStyle::Temporal, Origin::Temporal) => metric.kind.temporal_buckets(),
            _ => metric.kind.buckets(),
        };
        if let Some(buckets) = buckets {
            builder =
                builder.set_buckets_for_metric(Matcher::Full(metric.name.to_owned()), buckets)?;
        }
    }
    Ok(builder)
}

/// Registers a metric's help text.
fn describe(metric: &Metric) {
    let Metric { name, help, .. } = *metric;
    match metric.kind {
        Kind::Counter => describe_counter!(name, Unit::Count, help),
        Kind::Gauge => describe_gauge!(name, Unit::Count, help),
        Kind::Seconds | Kind::Sizes | Kind::Counts => describe_histogram!(name, Unit::Count, help),
    }
}

/// Adds the series `NAME_count` of each histogram whose own name ends with `_count`. The exporter does not repeat that
/// suffix, and writes the count under the bare name. That series stays, since queries may use it.
fn with_counts(page: &str) -> String {
    let histograms: Vec<_> = METRICS
        .iter()
        .filter(|metric| metric.kind.buckets().is_some() && metric.name.ends_with("_count"))
        .map(|metric| metric.name)
        .collect();

    let mut completed = String::with_capacity(page.len());
    for line in page.split_inclusive('\n') {
        completed.push_str(line);

        let (name, rest) = line.split_at(line.find(['{', ' ']).unwrap_or(0));
        if histograms.contains(&name) {
            completed.extend([name, "_count", rest]);
        }
    }
    completed
}

impl Recorder {
    /// All metrics as Prometheus text.
    #[must_use]
    pub fn render(&self) -> String {
        let page = with_counts(&self.handle.render());

        // The exporter escapes line ends in labels, so those that remain end the lines of the format.
        let needs_escape = |c: char| c != '\n' && (self.is_unprintable)(c);
        if !page.contains(needs_escape) {
            return page;
        }

        let mut escaped = String::with_capacity(page.len());
        for c in page.chars() {
            if needs_escape(c) {
                // The Prometheus format has no such escape sequences, so their backslash is escaped in turn.
                escaped.push('\\');
                escaped.extend(c.escape_default());
            } else {
                escaped.push(c);
            }
        }
        escaped
    }

    /// Sorts new samples into the buckets of their histograms. Call it every few seconds: without scrapes, samples
    /// would pile up.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }
}
