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
    /// Of a counter or a gauge; the sum of a histogram.
    pub value: f64,
    /// The samples of a histogram.
    pub count: f64,
    /// The lowest value or sample, or 0.
    pub min: f64,
    /// The highest, or 0.
    pub max: f64,
}

#[derive(Default)]
struct Series(Mutex<Reading>);

type Process = BTreeMap<Key, Arc<Series>>;

thread_local! {
    /// The last one of each machine runs.
    static PROCESSES: RefCell<BTreeMap<NodeId, Vec<Process>>> = RefCell::default();
    pub(crate) static TASK_POLLS: Cell<u64> = const { Cell::new(0) };
    pub(crate) static DISK_OPERATIONS: Cell<u64> = const { Cell::new(0) };
}

/// The calling machine's metrics begin anew.
pub fn begin_process() {
    PROCESSES.with_borrow_mut(|all| {
        all.entry(madsim::plugin::node())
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

/// Series at one moment.
pub struct Scrape(pub Vec<(Key, Reading)>);

impl Scrape {
    /// Of the processes that these machines run now.
    #[must_use]
    pub fn of(machines: &[NodeId]) -> Self {
        PROCESSES.with_borrow(|all| {
            Self::read(
                machines
                    .iter()
                    .filter_map(|machine| all.get(machine)?.last()),
            )
        })
    }

    /// Of every process since the run began.
    #[must_use]
    pub fn of_run() -> Self {
        PROCESSES.with_borrow(|all| Self::read(all.values().flatten()))
    }

    fn read<'a>(processes: impl Iterator<Item = &'a Process>) -> Self {
        Self(
            processes
                .flatten()
                .map(|(key, series)| (key.clone(), *lock(&series.0)))
                .collect(),
        )
    }

    /// Adds up the series of `name,label=value,…`. With `#` before its name a histogram gives its count. None if there is no such series.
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
            labels
                .iter()
                .all(|label| key.labels().any(|it| (it.key(), it.value()) == *label))
        };
        let selected = self
            .0
            .iter()
            .filter(|(key, _)| key.name() == name && has_labels(key));
        selected
            .map(|(_, it)| if is_count { it.count } else { it.value })
            .reduce(|sum, value| sum + value)
    }

    /// The same for selectors that are joined by ` + `. A missing series counts as 0.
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
        let it = &mut *lock(&self.0);
        it.value = change(it.value);
        (it.min, it.max) = (it.min.min(it.value), it.max.max(it.value));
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
        let it = &mut *lock(&self.0);
        *it = Reading {
            value: it.value + sample,
            count: it.count + 1.0,
            min: it.min.min(sample),
            max: it.max.max(sample),
        };
    }
}

pub(crate) struct Recorder;

/// Outside a process it is one that nobody reads.
fn series(key: &Key) -> Arc<Series> {
    if madsim::runtime::Handle::try_current().is_err() || world::is_between_tasks() {
        return Arc::default();
    }
    PROCESSES.with_borrow_mut(|all| {
        let process = all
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
