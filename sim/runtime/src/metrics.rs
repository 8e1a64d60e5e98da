//! Records the metrics of each simulated process, and counts the work that no metric shows.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata,
    SharedString, Unit,
};

use crate::{NodeId, world};

/// What a series has recorded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// The value of a counter or a gauge, or the sum of a histogram.
    pub value: f64,
    /// The number of a histogram's samples.
    pub count: f64,
    /// The lowest value or sample, or 0.
    pub min: f64,
    /// The highest value or sample, or 0.
    pub max: f64,
}

/// One counter, gauge or histogram with one set of labels.
#[derive(Default)]
struct Series(Mutex<Reading>);

/// The series of one process.
type Process = BTreeMap<Key, Arc<Series>>;

thread_local! {
    /// The processes of each machine, in the order of their starts. The last one is the current one.
    static PROCESSES: RefCell<BTreeMap<NodeId, Vec<Process>>> = RefCell::default();
    pub(crate) static TASK_POLLS: Cell<u64> = const { Cell::new(0) };
    pub(crate) static DISK_OPERATIONS: Cell<u64> = const { Cell::new(0) };
}

/// Gives the calling machine an empty set of metrics, for a new process.
pub fn begin_process() {
    PROCESSES.with_borrow_mut(|processes| {
        processes
            .entry(madsim::plugin::node())
            .or_default()
            .push(Process::new())
    });
}

/// How often the tasks of all machines were polled.
#[must_use]
pub fn task_polls() -> u64 {
    TASK_POLLS.get()
}

/// Reads, writes and syncs that have reached any disk.
#[must_use]
pub fn disk_operations() -> u64 {
    DISK_OPERATIONS.get()
}

/// The readings of a set of series at one moment.
pub struct Scrape(pub Vec<(Key, Reading)>);

impl Scrape {
    /// Scrapes the processes that these machines run now.
    #[must_use]
    pub fn of(machines: &[NodeId]) -> Self {
        PROCESSES.with_borrow(|processes| {
            Self::read(
                machines
                    .iter()
                    .filter_map(|machine| processes.get(machine)?.last()),
            )
        })
    }

    /// Scrapes every process since the run began.
    #[must_use]
    pub fn of_run() -> Self {
        PROCESSES.with_borrow(|processes| Self::read(processes.values().flatten()))
    }

    fn read<'a>(processes: impl Iterator<Item = &'a Process>) -> Self {
        Self(
            processes
                .flatten()
                .map(|(key, series)| (key.clone(), *lock(&series.0)))
                .collect(),
        )
    }

    /// Adds up the series that match `name,label=value,…`. With `#` before its name, a histogram gives its count.
    ///
    /// Returns `None` if no series matches.
    #[must_use]
    pub fn get(&self, selector: &str) -> Option<f64> {
        let (name, labels) = selector.split_once(',').unwrap_or((selector, ""));
        let (name, is_count) = name
            .strip_prefix('#')
            .map_or((name, false), |name| (name, true));
        let labels: Vec<_> = labels
            .split(',')
            .filter_map(|label| label.split_once('='))
            .collect();

        let has_labels = |key: &Key| {
            labels.iter().all(|label| {
                key.labels()
                    .any(|actual| (actual.key(), actual.value()) == *label)
            })
        };
        let selected = self
            .0
            .iter()
            .filter(|(key, _)| key.name() == name && has_labels(key));
        selected
            .map(|(_, reading)| {
                if is_count {
                    reading.count
                } else {
                    reading.value
                }
            })
            .reduce(|sum, value| sum + value)
    }

    /// As [`Self::get`], for selectors that are joined by ` + `. A missing series counts as 0.
    #[must_use]
    pub fn sum(&self, selectors: &str) -> f64 {
        selectors
            .split(" + ")
            .filter_map(|selector| self.get(selector))
            .sum()
    }
}

impl Series {
    fn change(&self, change: impl FnOnce(f64) -> f64) {
        let reading = &mut *lock(&self.0);
        reading.value = change(reading.value);
        reading.min = reading.min.min(reading.value);
        reading.max = reading.max.max(reading.value);
    }
}

impl CounterFn for Series {
    fn increment(&self, by: u64) {
        self.change(|value| value + by as f64);
    }

    fn absolute(&self, value: u64) {
        self.change(|_| value as f64);
    }
}

impl GaugeFn for Series {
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

impl HistogramFn for Series {
    fn record(&self, sample: f64) {
        let reading = &mut *lock(&self.0);
        *reading = Reading {
            value: reading.value + sample,
            count: reading.count + 1.0,
            min: reading.min.min(sample),
            max: reading.max.max(sample),
        };
    }
}

/// Records each metric for the process whose task reports it.
pub(crate) struct Recorder;

/// Returns the current process's series for a key. Outside a process it returns a detached one, which is never read.
fn series(key: &Key) -> Arc<Series> {
    if madsim::runtime::Handle::try_current().is_err() || world::is_between_tasks() {
        return Arc::default();
    }

    PROCESSES.with_borrow_mut(|machines| {
        let process = machines
            .get_mut(&madsim::plugin::node())
            .and_then(|processes| processes.last_mut());
        process
            .map(|process| Arc::clone(process.entry(key.clone()).or_default()))
            .unwrap_or_default()
    })
}

impl metrics::Recorder for Recorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(series(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(series(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(series(key))
    }
}
