//! The registry's entry for one metric: its type, its buckets, when it is exported and where its name comes from.

/// The definition of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The name in the Prometheus output.
    pub name: &'static str,
    /// Its type and unit.
    pub kind: Kind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// When a server exports it.
    pub when: When,
    /// The help text, in the Prometheus output and in the documentation.
    pub help: &'static str,
}

/// The type of a metric, and for a histogram its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A count that only rises.
    Counter,
    /// A current value.
    Gauge,
    /// A histogram of times, in seconds.
    Seconds,
    /// A histogram of sizes, in bytes.
    Sizes,
    /// A histogram of numbers of things.
    Counts,
}

/// When a metric is exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// From the start.
    Always,
    /// After the first event that it records.
    Once,
    /// If there are other nodes.
    Cluster,
    /// From the first failure on.
    Fault,
    /// If the server has certificates.
    Certificates,
    /// On a standby.
    Standby,
}

/// Which convention a metric's name follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Temporal's server has a metric of this name.
    Temporal,
    /// It is specific to Mainstay.
    Own,
    /// It is one of Prometheus' standard process metrics.
    Process,
}

const SECONDS_BUCKETS: [f64; 19] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 25.0, 60.0, 300.0,
];
const SIZE_BUCKETS: [f64; 11] = [
    256.0,
    1_024.0,
    4_096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
    268_435_456.0,
];
const COUNT_BUCKETS: [f64; 13] = [
    1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1_000.0, 5_000.0, 10_000.0, 50_000.0,
];

// The default buckets of Temporal's server. An alert that selects a bucket by `le` needs exactly these.
const TEMPORAL_SECONDS_BUCKETS: [f64; 19] = [
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0,
    200.0, 500.0, 1_000.0,
];
const TEMPORAL_SIZE_BUCKETS: [f64; 15] = [
    1_024.0,
    2_048.0,
    4_096.0,
    8_192.0,
    16_384.0,
    32_768.0,
    65_536.0,
    131_072.0,
    262_144.0,
    524_288.0,
    1_048_576.0,
    2_097_152.0,
    4_194_304.0,
    8_388_608.0,
    16_777_216.0,
];
const TEMPORAL_COUNT_BUCKETS: [f64; 16] = [
    1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1_000.0, 2_000.0, 5_000.0, 10_000.0,
    20_000.0, 50_000.0, 100_000.0,
];

impl Kind {
    /// The upper bounds of a histogram's buckets.
    pub(crate) fn buckets(self) -> Option<&'static [f64]> {
        match self {
            Self::Counter | Self::Gauge => None,
            Self::Seconds => Some(&SECONDS_BUCKETS),
            Self::Sizes => Some(&SIZE_BUCKETS),
            Self::Counts => Some(&COUNT_BUCKETS),
        }
    }

    /// The upper bounds that Temporal gives the buckets of such a histogram.
    pub(crate) fn temporal_buckets(self) -> Option<&'static [f64]> {
        match self {
            Self::Counter | Self::Gauge => None,
            Self::Seconds => Some(&TEMPORAL_SECONDS_BUCKETS),
            Self::Sizes => Some(&TEMPORAL_SIZE_BUCKETS),
            Self::Counts => Some(&TEMPORAL_COUNT_BUCKETS),
        }
    }

    /// The text in the documentation's column "type".
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Seconds => "histogram, seconds",
            Self::Sizes => "histogram, bytes",
            Self::Counts => "histogram",
        }
    }
}

impl When {
    /// The text in the documentation's column "exported".
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Once => "when it happens",
            Self::Cluster => "in a cluster",
            Self::Fault => "when something fails",
            Self::Certificates => "with TLS",
            Self::Standby => "on a standby",
        }
    }
}

impl Origin {
    /// Which convention a name follows, by its prefix.
    pub(crate) fn of(name: &str) -> Self {
        match name {
            name if name.starts_with("mainstay_") => Self::Own,
            name if name.starts_with("process_") => Self::Process,
            _ => Self::Temporal,
        }
    }
}

impl Metric {
    /// Which convention the name follows.
    #[must_use]
    pub fn origin(&self) -> Origin {
        Origin::of(self.name)
    }
}

/// Shorthand for an entry of the registry.
pub(crate) const fn metric(
    name: &'static str,
    kind: Kind,
    labels: &'static [&'static str],
    when: When,
    help: &'static str,
) -> Metric {
    Metric {
        name,
        kind,
        labels,
        when,
        help,
    }
}
