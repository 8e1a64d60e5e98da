//! The time in the log's entries: the wall clock, but without jumps.
//!
//! An operator or NTP may set the wall clock, and then timers must neither fire an hour early nor stop for an hour. So the time
//! follows the monotonic clock and approaches its target slowly: by half a second per second if the target is
//! ahead, and by a tenth of a second per second if it is behind. It is never earlier than the last entry of a group that this node leads.
//!
//! The target of a single node is its wall clock, which it takes as it is at a start. In a cluster it is the wall clock only while that is
//! near the clocks of the other nodes (`cluster::clock_check`), and their time otherwise.

pub(crate) mod jumps;
pub(crate) mod retention;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_runtime::{Instant, Runtime};
use tokio::sync::Notify;

use crate::lock;

/// While the target is ahead, the clock gains the elapsed time divided by this.
const GAIN_DIVISOR: i64 = 2;
/// While the target is behind, the clock loses the elapsed time divided by this.
const LOSS_DIVISOR: i64 = 10;

/// Two clocks agree if they differ by no more than this. It allows for a slow round trip.
pub(crate) const TOLERANCE_NS: u64 = 2_000_000_000;
/// The time of the log is a problem if it is this far ahead of the clocks.
pub(crate) const AHEAD_MAX_NS: i64 = 60_000_000_000;

/// A function that returns the node's time, for code that is not generic over the runtime.
pub(crate) type Now = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// The clock of a node.
pub(crate) struct Clock<R: Runtime> {
    state: Mutex<State<R>>,
    /// Notified whenever a comparison with the other nodes has set the target.
    checked: Notify,
}

struct State<R: Runtime> {
    /// The last returned time.
    last: Reading<R>,
    source: Source<R>,
    /// How much time a test server has skipped. Retention goes by the wall clock without it.
    skipped_ns: i64,
}

/// Where the clock's target comes from.
enum Source<R: Runtime> {
    /// The wall clock of a single node.
    WallClock,
    /// A member has no target until it has asked the other nodes.
    Unchecked,
    /// The time of the cluster's clocks. The wall clock is the target only while it agrees with this.
    Cluster(Reading<R>),
}

/// A time, and when it was read.
pub(crate) struct Reading<R: Runtime> {
    pub(crate) at: R::Instant,
    pub(crate) ns: i64,
}

impl<R: Runtime> Reading<R> {
    /// The time at the instant `then`, carried on from this reading by the monotonic clock.
    pub(crate) fn ns_at(&self, then: R::Instant) -> i64 {
        self.ns
            .saturating_add(nanos(then.saturating_duration_since(self.at)))
    }
}

impl<R: Runtime> State<R> {
    /// The time that the clock approaches, as of the instant `at`.
    fn target(&self, at: R::Instant) -> i64 {
        let wall_ns = R::wall_clock().as_nanos();
        match &self.source {
            Source::WallClock => wall_ns.saturating_add(self.skipped_ns),
            Source::Unchecked => self.last.ns_at(at),
            Source::Cluster(cluster_time)
                if cluster_time.ns_at(at).abs_diff(wall_ns) > TOLERANCE_NS =>
            {
                cluster_time.ns_at(at)
            }
            Source::Cluster(_) => wall_ns,
        }
    }
}

impl<R: Runtime> Clock<R> {
    /// Creates the clock. On a single node it starts with the wall clock. On a member of a cluster it starts at zero
    /// and is then raised to the time in the logs, since a start at a wrong wall clock could not be taken back.
    pub(crate) fn new(is_member: bool) -> Self {
        let (ns, source) = if is_member {
            (0, Source::Unchecked)
        } else {
            (R::wall_clock().as_nanos(), Source::WallClock)
        };

        Self {
            state: Mutex::new(State {
                last: Reading {
                    at: R::Instant::now(),
                    ns,
                },
                source,
                skipped_ns: 0,
            }),
            checked: Notify::new(),
        }
    }

    /// The current time. It is never earlier than a time that was returned before.
    pub(crate) fn now(&self) -> Timestamp {
        let mut state = lock(&self.state);
        let at = R::Instant::now();
        let ns = step(
            state.last.ns,
            at.saturating_duration_since(state.last.at),
            state.target(at),
        );

        state.last = Reading { at, ns };
        Timestamp::from_nanos(ns)
    }

    /// Makes the cluster's time the target. With `at_once` the clock jumps forward to it instead of approaching it.
    /// Returns the size of that jump in nanoseconds.
    pub(crate) fn set_cluster_time(&self, cluster_time: Reading<R>, at_once: bool) -> i64 {
        let mut state = lock(&self.state);
        state.source = Source::Cluster(cluster_time);

        let at = R::Instant::now();
        let steady_ns = state.last.ns_at(at);
        if at_once {
            state.last = Reading {
                at,
                ns: state.last.ns.max(state.target(at)),
            };
        }

        let step_ns = state.last.ns_at(at).saturating_sub(steady_ns).max(0);
        drop(state);
        self.checked.notify_waiters();
        step_ns
    }

    /// Waits until the clock has a target. Entries must not be stamped with it before.
    pub(crate) async fn until_checked(&self) {
        let checked = self.checked.notified();
        if matches!(lock(&self.state).source, Source::Unchecked) {
            checked.await;
        }
    }

    /// How far the wall clock is from the cluster's time, in nanoseconds.
    pub(crate) fn wall_error_ns(&self) -> u64 {
        match &lock(&self.state).source {
            Source::Cluster(cluster_time) => cluster_time
                .ns_at(R::Instant::now())
                .abs_diff(R::wall_clock().as_nanos()),
            Source::WallClock | Source::Unchecked => 0,
        }
    }

    /// The target without skipped time: the wall clock, or the cluster's time if that differs. `None` until a member
    /// has asked the other nodes.
    pub(crate) fn target_ns(&self) -> Option<i64> {
        let state = lock(&self.state);
        (!matches!(state.source, Source::Unchecked))
            .then(|| state.target(R::Instant::now()) - state.skipped_ns)
    }

    /// How far the time is ahead of its target, in nanoseconds.
    pub(crate) fn ahead_ns(&self) -> i64 {
        self.now()
            .as_nanos()
            .saturating_sub(lock(&self.state).target(R::Instant::now()))
    }

    /// Wraps this clock for code that is not generic over the runtime.
    pub(crate) fn reader(self: &Arc<Self>) -> Now {
        let clock = Arc::clone(self);
        Arc::new(move || clock.now())
    }

    /// Moves the clock of a single node forward to `ns`, and its target too. Returns the step in nanoseconds.
    pub(crate) fn skip_to(&self, ns: i64) -> i64 {
        let step_ns = ns.saturating_sub(self.now().as_nanos()).max(0);
        let mut state = lock(&self.state);
        state.last.ns = state.last.ns.saturating_add(step_ns);
        state.skipped_ns += step_ns;
        step_ns
    }

    /// Moves the clock forward to a time that was found in a log, if that is later. Returns the step in nanoseconds.
    pub(crate) fn at_least(&self, ns: i64) -> i64 {
        let last = &mut lock(&self.state).last;
        let step_ns = ns.saturating_sub(last.ns).max(0);
        last.ns += step_ns;
        step_ns
    }
}

/// A duration in nanoseconds, saturating at `i64::MAX`.
fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}

/// Advances the time `now_ns` by `passed`, and corrects it towards the target `wall_ns` by no more than the allowed
/// gain or loss. The result is never before `now_ns`.
fn step(now_ns: i64, passed: Duration, wall_ns: i64) -> i64 {
    let passed = nanos(passed);
    let steady = now_ns.saturating_add(passed);

    if wall_ns >= steady {
        wall_ns.min(steady.saturating_add(passed / GAIN_DIVISOR))
    } else {
        wall_ns.max(steady.saturating_sub(passed / LOSS_DIVISOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    const HOUR: i64 = 3_600 * SECOND;

    fn after(seconds: u64, now_ns: i64, wall_ns: i64) -> i64 {
        step(now_ns, Duration::from_secs(seconds), wall_ns)
    }

    #[test]
    fn a_wall_clock_that_runs_well_is_told_as_it_is() {
        assert_eq!(after(1, 0, SECOND), SECOND);
        assert_eq!(after(1, 0, SECOND + 7), SECOND + 7);
        assert_eq!(after(1, 0, SECOND - 7), SECOND - 7);
    }

    #[test]
    fn a_jump_is_followed_slowly() {
        assert_eq!(after(1, 0, HOUR), SECOND + SECOND / 2);
        assert_eq!(after(1, 0, -HOUR), SECOND - SECOND / 10);
        assert_eq!(after(0, 5, HOUR), 5);
        assert_eq!(after(0, 5, -HOUR), 5);
    }

    #[test]
    fn it_arrives() {
        assert_eq!(
            after(10_000, 0, HOUR + 10_000 * SECOND),
            HOUR + 10_000 * SECOND
        );
    }
}
