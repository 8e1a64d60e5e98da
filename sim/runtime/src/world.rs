//! One run of the simulator: it plays a scenario to its end on a thread of its own, and answers what came of it.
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

/// What a run is given.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Everything random follows from it.
    pub seed: u64,
    /// The network while no fault is active.
    pub network: Conditions,
    /// Which constants of production code have other values.
    pub knobs: knob::Draw,
    /// The run fails at this simulated time.
    pub limit: Duration,
    /// The run fails after this real time, not counting waits for a CPU: something spins.
    pub patience: Duration,
    /// Show events as they happen.
    pub print: bool,
    /// Keep what travels on the network.
    pub messages: bool,
}

impl Settings {
    /// A quiet network for this seed.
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

/// What came of a run.
#[derive(Clone, Debug)]
pub struct Outcome<T> {
    /// What the scenario answered, or the panic that ended it.
    pub result: Result<T, String>,
    /// All that happened. Empty if the run spun.
    pub trace: Trace,
    /// Nodes that stopped themselves.
    pub fatals: Vec<Fatal>,
    /// Simulated time.
    pub simulated: Duration,
    /// The coverage marks that were reached.
    pub marks: marks::Counts,
    /// The knobs that did not have production's value.
    pub knobs: BTreeMap<&'static str, String>,
    /// The delays of tasks, for each place that has spawned one while delays were injected.
    pub delays: Vec<delays::Summary>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Clock {
    offset_nanos: i64,
    drift_ppm: i64,
}

#[derive(Debug, Default)]
struct World {
    clocks: BTreeMap<NodeId, Clock>,
    disk_delays: BTreeMap<NodeId, Range<Duration>>,
    fatals: Vec<Fatal>,
    panic: Option<String>,
    /// How many faults make each disk hang.
    hung_disks: BTreeMap<NodeId, u32>,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
}

/// A number in `range`, out of the run's seed or its [script].
///
/// # Panics
/// If the range is empty.
#[must_use]
pub fn draw(range: Range<u64>) -> u64 {
    assert!(!range.is_empty(), "nothing to draw from");
    range.start + script::next().unwrap_or_else(madsim::rand::random) % (range.end - range.start)
}

/// A number in `range` that is never out of a script: for what is drawn more or less often as tasks interleave, such as a backoff.
#[must_use]
pub fn jitter(range: Range<u64>) -> u64 {
    range.start + madsim::rand::random::<u64>() % (range.end - range.start)
}

/// A span of time out of the run's seed, in `range`.
#[must_use]
pub fn draw_span(range: &Range<Duration>) -> Duration {
    Duration::from_nanos(jitter(
        range.start.as_nanos() as u64..range.end.as_nanos() as u64,
    ))
}

/// Sets a node's clocks: the wall clock's distance from true time, and the rate of both against it. The rate must not
/// change while the node runs.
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

/// Nodes that stopped themselves so far.
#[must_use]
pub fn fatals() -> Vec<Fatal> {
    WORLD.with_borrow(|world| world.fatals.clone())
}

/// Sets how long a node's disk takes; a stall is a long one.
pub fn set_disk_delay(node: NodeId, delay: Range<Duration>) {
    WORLD.with_borrow_mut(|world| world.disk_delays.insert(node, delay));
}

/// No write or sync of a node's disk returns from now on, or they do again. Hangs may overlap.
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

pub(crate) fn is_disk_hung() -> bool {
    let node = madsim::plugin::node();
    WORLD.with_borrow(|world| {
        world
            .hung_disks
            .get(&node)
            .is_some_and(|faults| *faults > 0)
    })
}

/// Whether madsim's own code runs, on behalf of no node. It tells that only by a panic.
pub(crate) fn is_between_tasks() -> bool {
    if madsim::runtime::Handle::try_current().is_err() {
        return false;
    }
    let has_panicked = WORLD.with_borrow(|world| world.panic.is_some());
    let is_between = std::panic::catch_unwind(madsim::plugin::node).is_err();
    if is_between && !has_panicked {
        WORLD.with_borrow_mut(|world| world.panic = None);
    }
    is_between
}

fn clock() -> Clock {
    let node = madsim::plugin::node();
    WORLD
        .with_borrow(|world| world.clocks.get(&node).copied())
        .unwrap_or_default()
}

pub(crate) fn drift_ppm() -> i64 {
    clock().drift_ppm
}

pub(crate) fn wall_clock() -> Timestamp {
    let clock = clock();
    let time = madsim::time::TimeHandle::current();
    let drift = time.elapsed().as_nanos() as i128 * i128::from(clock.drift_ppm) / 1_000_000;
    let drawn = || {
        time.now_time()
            .duration_since(std::time::SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
    };
    let since_epoch = script::epoch().map_or_else(drawn, |epoch| epoch + time.elapsed());
    Timestamp::from_nanos(
        (since_epoch.as_nanos() as i128 + i128::from(clock.offset_nanos) + drift) as i64,
    )
}

pub(crate) fn disk_delay() -> Duration {
    let node = madsim::plugin::node();
    let usual = Duration::from_micros(200)..Duration::from_millis(2);
    let range = WORLD
        .with_borrow(|world| world.disk_delays.get(&node).cloned())
        .unwrap_or(usual);
    draw_span(&range)
}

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

/// Notes a panic's place for the outcome. Threads outside of runs panic as always.
fn watch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if madsim::runtime::Handle::try_current().is_err() {
                return usual(info);
            }
            let text = info.payload_as_str().unwrap_or("no message");
            let place = info.location().map(ToString::to_string).unwrap_or_default();
            // The first panic is the cause; those of tasks dropped because of it are not.
            let _ = WORLD.try_with(|world| {
                if let Ok(mut world) = world.try_borrow_mut()
                    && !text.starts_with(FATAL)
                    && text != mainstay_base::failpoint::PANIC
                {
                    world.panic.get_or_insert(format!("{text} ({place})"));
                }
            });
        }));
    });
}

/// Runs a scenario in a world of its own.
pub fn run<T, F, S>(settings: &Settings, scenario: S) -> Outcome<T>
where
    T: Send + 'static,
    F: Future<Output = T>,
    S: FnOnce() -> F + Send + 'static,
{
    watch_panics();
    let (sender, receiver) = channel();
    let own = settings.clone();
    let (tell, statistics) = channel();
    let thread = std::thread::spawn(move || {
        let _ = tell.send(crate::platform::own_statistics());
        let _ = sender.send(run_here(&own, scenario));
    });
    let failed = |reason: String| Outcome {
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
    };
    match watchdog::receive(
        &receiver,
        settings.patience,
        statistics.recv().ok().flatten().as_deref(),
    ) {
        Ok(outcome) => {
            let _ = thread.join();
            outcome
        }
        // The thread goes on: only the end of the process can stop it.
        Err(RecvTimeoutError::Timeout) => {
            failed(format!("no end after {:?} of real time", settings.patience))
        }
        Err(RecvTimeoutError::Disconnected) => failed("the run's thread died".into()),
    }
}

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
    let (trace, marks, knobs) = (trace::end(), marks::end(), knob::changed());
    let delays = delays::end();
    // In the world, since sockets and timers that are dropped say so there.
    let clean = || runtime.block_on(async { tasks::end_all() });
    let _panicked = std::panic::catch_unwind(AssertUnwindSafe(clean));
    net::reset(Conditions::default());
    let world = WORLD.take();
    match ended {
        Ok((answer, simulated)) => Outcome {
            result: Ok(answer),
            trace,
            fatals: world.fatals,
            simulated,
            marks,
            knobs,
            delays,
        },
        Err(_) => {
            // Its tasks may panic again when dropped.
            std::mem::forget(runtime);
            let simulated = trace.events.last().map_or(Duration::ZERO, |event| event.at);
            let reason = world
                .panic
                .unwrap_or_else(|| "a panic without a message".into());
            Outcome {
                result: Err(reason),
                trace,
                fatals: world.fatals,
                simulated,
                marks,
                knobs,
                delays,
            }
        }
    }
}
