//! One run of the simulator: it plays a scenario to its end on a thread of its own, and returns the outcome.
//!
//! Each run has its own thread because the standard library's hash keys, and the trace and settings here, are per
//! thread. A panic of any task ends the run and is its result; so does a run that makes no progress in real time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Once;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use madsim::runtime::Runtime;
use madsim::task::NodeId;
use mainstay_base::{Timestamp, knob};

use crate::net::{self, Conditions};
use crate::trace::{self, Trace};
use crate::watchdog;
use crate::{delays, marks, script, tasks};

/// The beginning of the panic message when a node stops itself. A node built with `restart_on_panic_matching(FATAL)`
/// then dies and starts again after some seconds, as under a supervisor. Any other panic is a failure of the run.
pub const FATAL: &str = "the node stopped itself";

/// A node that stopped itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fatal {
    /// The node.
    pub node: NodeId,
    /// Why it stopped.
    pub reason: String,
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed from which every random decision follows.
    pub seed: u64,
    /// The network while no fault is active.
    pub network: Conditions,
    /// Which constants of production code have other values.
    pub knobs: knob::Draw,
    /// The run fails at this simulated time.
    pub limit: Duration,
    /// The timeout of the run in real time, not counting waits for a CPU. It catches code that spins.
    pub patience: Duration,
    /// Whether events are printed as they happen.
    pub print: bool,
    /// Whether the trace records the messages on the network.
    pub messages: bool,
}

impl Settings {
    /// The default settings for a seed: a network without loss, and production's knobs.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            network: Conditions::default(),
            knobs: knob::Draw::default(),
            limit: Duration::from_secs(3600),
            patience: Duration::from_secs(120),
            print: false,
            messages: false,
        }
    }
}

/// The outcome of a run.
#[derive(Clone, Debug)]
pub struct Outcome<T> {
    /// What the scenario returned, or the panic that ended it.
    pub result: Result<T, String>,
    /// The trace of the run. It is empty if the run timed out in real time.
    pub trace: Trace,
    /// Nodes that stopped themselves.
    pub fatals: Vec<Fatal>,
    /// How much simulated time has passed.
    pub simulated: Duration,
    /// The coverage marks that were reached.
    pub marks: marks::Counts,
    /// The knobs that did not have production's value.
    pub knobs: BTreeMap<&'static str, String>,
    /// The delays of tasks, for each place that has spawned one while delays were injected.
    pub delays: Vec<delays::Summary>,
}

/// How the clocks of a node differ from true time.
#[derive(Clone, Copy, Debug, Default)]
struct Clock {
    /// The wall clock's distance from true time.
    offset_nanos: i64,
    /// How much faster the wall clock and the monotonic clock run, in parts per million.
    drift_ppm: i64,
}

/// The clocks and disk faults of the run on this thread, and what has stopped it or its nodes.
#[derive(Debug, Default)]
struct World {
    clocks: BTreeMap<NodeId, Clock>,
    disk_delays: BTreeMap<NodeId, Range<Duration>>,
    fatals: Vec<Fatal>,
    /// The message and location of the first unexpected panic.
    panic: Option<String>,
    /// How many faults make each disk hang.
    hung_disks: BTreeMap<NodeId, u32>,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
}

/// Draws a number in `range` from the run's seed, or from its [script] on the machine that follows one.
///
/// # Panics
/// If the range is empty.
#[must_use]
pub fn draw(range: Range<u64>) -> u64 {
    assert!(!range.is_empty(), "nothing to draw from");
    range.start + script::next().unwrap_or_else(madsim::rand::random) % (range.end - range.start)
}

/// Draws a number in `range` from the run's seed, never from a script.
///
/// Use it where the number of draws depends on how tasks interleave, as with a backoff: such draws would shift a
/// script.
#[must_use]
pub fn jitter(range: Range<u64>) -> u64 {
    range.start + madsim::rand::random::<u64>() % (range.end - range.start)
}

/// Draws a duration in `range` from the run's seed, as [`jitter`] does.
#[must_use]
pub fn draw_span(range: &Range<Duration>) -> Duration {
    Duration::from_nanos(jitter(
        range.start.as_nanos() as u64..range.end.as_nanos() as u64,
    ))
}

/// Sets the offset of a node's wall clock from true time, and the drift of its wall clock and its monotonic clock.
///
/// The drift must not change while the node runs, since it applies to all time since the start of the run.
pub fn set_clock(node: NodeId, offset_nanos: i64, drift_ppm: i64) {
    WORLD.with_borrow_mut(|world| {
        world.clocks.insert(
            node,
            Clock {
                offset_nanos,
                drift_ppm,
            },
        )
    });
}

/// Returns the nodes that have stopped themselves so far.
#[must_use]
pub fn fatals() -> Vec<Fatal> {
    WORLD.with_borrow(|world| world.fatals.clone())
}

/// Sets the latency of a node's disk. A stall is modelled as a high latency.
pub fn set_disk_delay(node: NodeId, delay: Range<Duration>) {
    WORLD.with_borrow_mut(|world| world.disk_delays.insert(node, delay));
}

/// Begins or ends a hang of a node's disk, during which no write or sync returns. Hangs may overlap.
pub fn hang_disk(node: NodeId, hangs: bool) {
    WORLD.with_borrow_mut(|world| {
        let faults = world.hung_disks.entry(node).or_default();
        *faults = if hangs {
            *faults + 1
        } else {
            faults.saturating_sub(1)
        };
    });
}

/// Whether the disk of the current node hangs.
pub(crate) fn is_disk_hung() -> bool {
    let node = madsim::plugin::node();
    WORLD.with_borrow(|world| {
        world
            .hung_disks
            .get(&node)
            .is_some_and(|faults| *faults > 0)
    })
}

/// Whether madsim's own code runs, on behalf of no node.
pub(crate) fn is_between_tasks() -> bool {
    if madsim::runtime::Handle::try_current().is_err() {
        return false;
    }

    // madsim reveals this only by panicking when it is asked for the current node.
    let has_panicked = WORLD.with_borrow(|world| world.panic.is_some());
    let is_between = std::panic::catch_unwind(madsim::plugin::node).is_err();

    // The panic hook has recorded that panic as the run's failure, which it is not.
    if is_between && !has_panicked {
        WORLD.with_borrow_mut(|world| world.panic = None);
    }

    is_between
}

/// Returns the clock of the current node.
fn clock() -> Clock {
    let node = madsim::plugin::node();
    WORLD
        .with_borrow(|world| world.clocks.get(&node).copied())
        .unwrap_or_default()
}

pub(crate) fn drift_ppm() -> i64 {
    clock().drift_ppm
}

/// Reads the wall clock of the current node, with its offset and drift.
pub(crate) fn wall_clock() -> Timestamp {
    let clock = clock();
    let time = madsim::time::TimeHandle::current();
    let drift = time.elapsed().as_nanos() as i128 * i128::from(clock.drift_ppm) / 1_000_000;

    // madsim draws the start time from the seed. A scripted run starts at a fixed time instead.
    let seeded_time = || {
        time.now_time()
            .duration_since(std::time::SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
    };
    let since_epoch = script::epoch().map_or_else(seeded_time, |epoch| epoch + time.elapsed());

    Timestamp::from_nanos(
        (since_epoch.as_nanos() as i128 + i128::from(clock.offset_nanos) + drift) as i64,
    )
}

/// Draws the latency of one operation on the current node's disk.
pub(crate) fn disk_delay() -> Duration {
    let node = madsim::plugin::node();
    let usual = Duration::from_micros(200)..Duration::from_millis(2);
    let range = WORLD
        .with_borrow(|world| world.disk_delays.get(&node).cloned())
        .unwrap_or(usual);
    draw_span(&range)
}

/// Ends the current node's process with a panic that begins with [`FATAL`], and records the reason.
pub(crate) fn fatal(reason: &str) -> ! {
    let node = madsim::plugin::node();
    trace::event(format!("node {node} stops itself: {reason}"));
    WORLD.with_borrow_mut(|world| {
        world.fatals.push(Fatal {
            node,
            reason: reason.into(),
        })
    });

    panic!("{FATAL}: {reason}")
}

/// Installs a panic hook that records a run's first panic for its outcome. Other threads keep the previous hook.
fn watch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if madsim::runtime::Handle::try_current().is_err() {
                return previous_hook(info);
            }

            let text = info.payload_as_str().unwrap_or("no message");
            let place = info.location().map(ToString::to_string).unwrap_or_default();

            // A node that stops itself and a failpoint panic on purpose.
            if text.starts_with(FATAL) || text == mainstay_base::failpoint::PANIC {
                return;
            }

            // The first panic is the cause; those of tasks dropped because of it are not.
            let _ = WORLD.try_with(|world| {
                if let Ok(mut world) = world.try_borrow_mut() {
                    world.panic.get_or_insert(format!("{text} ({place})"));
                }
            });
        }));
    });
}

/// Runs a scenario in a world and on a thread of its own, and blocks until it ends or times out.
pub fn run<T, F, S>(settings: &Settings, scenario: S) -> Outcome<T>
where
    T: Send + 'static,
    F: Future<Output = T>,
    S: FnOnce() -> F + Send + 'static,
{
    watch_panics();

    let (outcome_sender, outcome_receiver) = channel();
    let (statistics_sender, statistics_receiver) = channel();
    let thread_settings = settings.clone();
    let thread = std::thread::spawn(move || {
        let _ = statistics_sender.send(crate::platform::thread_statistics_path());
        let _ = outcome_sender.send(run_here(&thread_settings, scenario));
    });

    let statistics_path = statistics_receiver.recv().ok().flatten();
    match watchdog::receive(
        &outcome_receiver,
        settings.patience,
        statistics_path.as_deref(),
    ) {
        Ok(outcome) => {
            let _ = thread.join();
            outcome
        }
        // The thread goes on: only the end of the process can stop it.
        Err(RecvTimeoutError::Timeout) => {
            lost_run(format!("no end after {:?} of real time", settings.patience))
        }
        Err(RecvTimeoutError::Disconnected) => lost_run("the run's thread died".into()),
    }
}

/// The outcome of a run whose thread has reported nothing.
fn lost_run<T>(reason: String) -> Outcome<T> {
    Outcome {
        result: Err(reason),
        trace: Trace {
            hash: 0,
            bytes: 0,
            events: Vec::new(),
            messages: Vec::new(),
        },
        fatals: Vec::new(),
        simulated: Duration::ZERO,
        marks: marks::Counts::new(),
        knobs: BTreeMap::new(),
        delays: Vec::new(),
    }
}

/// Runs a scenario on the calling thread, and collects its outcome from the thread's state.
fn run_here<T, F: Future<Output = T>>(
    settings: &Settings,
    scenario: impl FnOnce() -> F,
) -> Outcome<T> {
    net::reset(settings.network.clone());
    knob::set(settings.knobs);
    marks::begin();
    trace::begin(settings.print, settings.messages);
    WORLD.set(World::default());

    let mut runtime = Runtime::with_seed_and_config(settings.seed, madsim::Config::default());
    runtime.add_simulator::<net::Kernel>();
    runtime.set_time_limit(settings.limit);

    let run = || {
        runtime.block_on(async {
            let answer = scenario().await;
            (answer, trace::now())
        })
    };
    let ended = metrics::with_local_recorder(&crate::metrics::Recorder, || {
        std::panic::catch_unwind(AssertUnwindSafe(run))
    });

    let trace = trace::end();
    let marks = marks::end();
    let knobs = knob::changed();
    let delays = delays::end();

    // The remaining tasks are dropped inside the runtime, since the destructors of sockets and timers need it.
    let clean = || runtime.block_on(async { tasks::end_all() });
    let _panicked = std::panic::catch_unwind(AssertUnwindSafe(clean));
    net::reset(Conditions::default());
    let world = WORLD.take();

    let (result, simulated) = match ended {
        Ok((answer, simulated)) => (Ok(answer), simulated),
        Err(_) => {
            // The runtime is leaked, since its tasks may panic again when they are dropped.
            std::mem::forget(runtime);

            let simulated = trace.events.last().map_or(Duration::ZERO, |event| event.at);
            let reason = world
                .panic
                .unwrap_or_else(|| "a panic without a message".into());
            (Err(reason), simulated)
        }
    };

    Outcome {
        result,
        trace,
        fatals: world.fatals,
        simulated,
        marks,
        knobs,
        delays,
    }
}
