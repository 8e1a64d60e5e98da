//! Adaptive concurrency limit for new work. It shrinks when commands take over twice their unloaded latency, and needs
//! no setting.
//!
//! The unloaded latency is that of a command with no other in flight: what disk, network and CPU need for it. If half
//! of the other commands, mostly responses of workers, take much longer, the server is busy. New work then gets a share
//! of the commands in flight. The share is small while tasks wait for workers, since a new workflow would only wait
//! too.
//!
//! While workers are far behind, a limit is not enough. They send only so many responses at a time, and in bursts. So
//! the server stops looking slow as soon as new work is held back, and even a limit of one admits many commands between
//! two bursts. New work then gets only the [spare CPU](super::lag), and is paced: a permit is reused no more often than
//! other commands would use it.

use mainstay_base::{Duration, Knob, Timestamp};

/// A command is slow if it takes longer than this queueing delay plus a multiple of the unloaded latency.
const QUEUEING_MAX: Knob<Duration> = Knob::new(
    "state admission window: queueing max",
    Duration::from_millis(5),
    &[Duration::from_millis(10)],
);
const SLOW_FACTOR: i64 = 2;
/// The length of a sample, after which the window changes, and the fewest completions that make it significant.
const SAMPLE_PERIOD: Knob<Duration> = Knob::new(
    "state admission window: sample period",
    Duration::from_millis(200),
    &[Duration::from_millis(100)],
);
const COMPLETIONS_MIN: u32 = 4;
/// A busy server admits one new command for so many others: while tasks wait for workers, and while workers wait for
/// tasks. A workflow of a few activities takes about as many commands.
const OTHERS_WHILE_TASKS_WAIT: f64 = 16.0;
const OTHERS: f64 = 1.0;
/// The smallest window, so that sustained load never starves new work.
const SIZE_MIN: f64 = 1.0;
/// The same while new work is paced: one permit, which is used for a fraction of the time.
const SIZE_MIN_PACED: f64 = 0.25;
/// The window before the server's capacity is known, and the largest one, which only a long round trip to other nodes
/// needs.
const SIZE_INITIAL: Knob<f64> = Knob::new("admission: initial window", 256.0, &[2.0, 8.0]);
const SIZE_MAX: f64 = 4_096.0;
const GROWTH: f64 = 1.5;
const BACKOFF: f64 = 0.7;
/// While workers are behind, the window shrinks faster than it grows: a few samples in which the CPU seems idle must
/// not admit a flood.
const BACKOFF_WHILE_BEHIND: f64 = 0.5;

/// The current concurrency limit for new work.
#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    pace: Option<Duration>,
    /// The moving average of the latency of commands that were alone in flight.
    unloaded_latency: Option<Duration>,
    pub(super) is_cpu_saturated: bool,
    sample: Sample,
}

/// The measurements since the window last changed.
#[derive(Debug, Default)]
struct Sample {
    since: Timestamp,
    new_work: Latencies,
    others: Latencies,
    /// The most new commands that were in flight at once.
    peak: usize,
}

/// Completed commands: their number, how many of them were slow, and the sum of their latencies.
#[derive(Debug, Default)]
struct Latencies {
    count: u32,
    slow: u32,
    total_ns: i64,
}

impl Latencies {
    /// Whether at least half of a significant number of commands were slow.
    fn are_slow(&self) -> bool {
        self.count >= COMPLETIONS_MIN && 2 * self.slow >= self.count
    }

    /// The mean latency in nanoseconds.
    fn average(&self) -> Option<f64> {
        (self.count > 0).then(|| self.total_ns as f64 / f64::from(self.count))
    }
}

/// A command that completed successfully.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) latency: Duration,
    pub(crate) is_new_work: bool,
    /// Whether no other command was in flight when it began.
    pub(crate) was_alone: bool,
}

/// Whether workers have enough to do without new work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workers {
    /// No task waits for them.
    Wait,
    /// Tasks wait, or they are of queues without pollers.
    HaveTasks,
    /// The tasks that they take have waited for long.
    AreBehind,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            size: SIZE_INITIAL.get(),
            pace: None,
            unloaded_latency: None,
            is_cpu_saturated: false,
            sample: Sample::default(),
        }
    }
}

impl Window {
    pub(super) fn size(&self) -> usize {
        self.size.max(1.0) as usize
    }

    /// The minimum time for which a new command holds its permit.
    pub(super) fn pace(&self) -> Option<Duration> {
        self.pace
    }

    /// The window as a fraction of its initial size, if the server is busy; otherwise 1.
    pub(super) fn share(&self) -> f64 {
        (self.size / SIZE_INITIAL.get()).min(1.0)
    }

    /// Records that so many new commands are in flight.
    pub(super) fn record_in_flight(&mut self, in_flight: usize) {
        self.sample.peak = self.sample.peak.max(in_flight);
    }

    /// Adds a command's latency to the sample, and adjusts the window when the sample is complete. Only then is `workers` called.
    pub(super) fn record_completion(
        &mut self,
        completion: Completion,
        now: Timestamp,
        workers: impl FnOnce() -> Workers,
    ) {
        let latency = completion.latency;
        // A command that had no other in flight shows the unloaded latency, which is kept as a moving average.
        if completion.was_alone {
            let average = self.unloaded_latency.map_or(latency.as_nanos(), |before| {
                (7 * before.as_nanos() + latency.as_nanos()) / 8
            });
            self.unloaded_latency = Some(Duration::from_nanos(average));
        }

        let is_slow = latency > self.slow_from();
        let latencies = if completion.is_new_work {
            &mut self.sample.new_work
        } else {
            &mut self.sample.others
        };
        latencies.count += 1;
        latencies.slow += u32::from(is_slow);
        latencies.total_ns = latencies.total_ns.saturating_add(latency.as_nanos());

        if now - self.sample.since >= SAMPLE_PERIOD.get() {
            self.adjust(now, workers());
            self.sample = Sample {
                since: now,
                ..Sample::default()
            };
        }
    }

    /// The latency above which a command is slow: it must have queued somewhere.
    fn slow_from(&self) -> Duration {
        let unloaded = self.unloaded_latency.unwrap_or_default();
        Duration::from_nanos(QUEUEING_MAX.get().as_nanos() + SLOW_FACTOR * unloaded.as_nanos())
    }

    /// Sets the size and the pace from the sample that ends now.
    fn adjust(&mut self, now: Timestamp, workers: Workers) {
        self.size = self.next_size(now, workers);
        debug_assert!(
            (SIZE_MIN_PACED..=SIZE_MAX).contains(&self.size),
            "the window stays within its bounds"
        );
        self.pace = self.next_pace(workers);

        if self.size < SIZE_INITIAL.get() {
            tracing::debug!(
                component = "admission",
                size = self.size,
                pace = ?self.pace,
                ?workers,
                slow_from = ?self.slow_from(),
                is_cpu_saturated = self.is_cpu_saturated,
                new_work = ?self.sample.new_work,
                others = ?self.sample.others,
                "new work is limited"
            );
        }
    }

    /// The next size of the window, which limits the new commands in flight, from the sample that ends now. `others`
    /// are the commands that are no new work, and `peak` is the most new commands that were in flight at once.
    /// `workers` tells whether workers wait for tasks or fall behind.
    fn next_size(&self, now: Timestamp, workers: Workers) -> f64 {
        let Sample {
            new_work,
            others,
            peak,
            since,
        } = &self.sample;
        let peak = *peak as f64;
        let are_behind = workers == Workers::AreBehind;

        // In a small window new work is also paced: each command holds its permit for a minimum time. Pacing begins and
        // ends step by step, so the lower bound moves gradually between `SIZE_MIN_PACED` and `SIZE_MIN`.
        let used_size = self.size.min(peak.max(SIZE_MIN));
        let backed_off = (used_size * BACKOFF_WHILE_BEHIND).max(SIZE_MIN_PACED);
        let next_step = if are_behind {
            backed_off
        } else {
            self.size * GROWTH
        };
        let lower_bound = SIZE_MIN.min(next_step);

        // By Little's law, the sum of the latencies over the elapsed time is the mean number of commands in flight.
        let elapsed_ns = (now - *since).as_nanos() as f64;
        let others_in_flight = others.total_ns as f64 / elapsed_ns;
        let others_per_new_command = if workers == Workers::Wait {
            OTHERS
        } else {
            OTHERS_WHILE_TASKS_WAIT
        };
        // On a busy server, new work gets only this many commands in flight.
        let share = others_in_flight / others_per_new_command;

        let was_full = peak + 1.0 > self.size;
        if others.are_slow() {
            share.clamp(lower_bound, SIZE_MAX)
        } else if are_behind && self.is_cpu_saturated {
            share.clamp(backed_off, SIZE_MAX)
        } else if new_work.are_slow() {
            // New work waits for new work. Others would have to wait behind it.
            (self.size.min(peak) * BACKOFF).max(lower_bound)
        } else if self.size < SIZE_INITIAL.get() {
            (self.size * GROWTH).min(SIZE_INITIAL.get())
        } else if was_full {
            (self.size * GROWTH).min(SIZE_MAX)
        } else {
            // An unused window decays: the capacity has to be probed again.
            self.size.min(2.0 * peak).max(SIZE_INITIAL.get())
        }
    }

    /// The pace for the size that was just set: the least time for which a new command holds its permit. `None` if new
    /// work is not paced.
    fn next_pace(&self, workers: Workers) -> Option<Duration> {
        let paced_below = if workers == Workers::AreBehind {
            SIZE_INITIAL.get()
        } else {
            SIZE_MIN
        };
        let is_paced = self.size < paced_below;
        if !is_paced {
            return None;
        }

        // There may be no other commands here, if the workers are busy with the tasks of other leaders.
        let Sample {
            new_work, others, ..
        } = &self.sample;
        let mean_latency = others.average().or(new_work.average()).unwrap_or_default();

        // The number of permits is whole, so the fraction of the size stretches or shortens the time for which each is held.
        let pace_ns = mean_latency * self.size() as f64 / self.size;
        Some(Duration::from_nanos(pace_ns as i64).min(SAMPLE_PERIOD.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::admission::lag::Lag;

    /// A model of a server that executes so many commands a second, serially. Each has a minimum latency, for disk and
    /// network.
    struct Server {
        per_second: f64,
        alone: f64,
        now: Timestamp,
        window: Window,
        lag: Lag,
        workers: Workers,
        /// The latency of a new command, as a fraction of that of another.
        new_part: f64,
        /// The fraction of its CPU that it needs as a follower.
        follows: f64,
    }

    impl Server {
        fn new(per_second: f64, alone: f64) -> Self {
            let mut server = Self {
                per_second,
                alone,
                now: Timestamp::from_nanos(1 << 60),
                lag: Lag::default(),
                window: Window::default(),
                workers: Workers::Wait,
                new_part: 1.0,
                follows: 0.0,
            };
            server.complete(1, alone, false, true);
            server
        }

        fn complete(&mut self, count: usize, seconds: f64, is_new_work: bool, was_alone: bool) {
            let latency = Duration::from_nanos((seconds * 1e9) as i64);
            for _ in 0..count {
                let completion = Completion {
                    latency,
                    is_new_work,
                    was_alone,
                };
                self.window
                    .record_completion(completion, self.now, || self.workers);
            }
        }

        /// Runs for some seconds with as many new commands in flight as the window allows, but at most `wanted`, and
        /// `others` commands beside them. Returns how many of each complete.
        fn run_for(&mut self, seconds: f64, wanted: usize, others: usize) -> (f64, f64) {
            const STEP: f64 = 0.01;
            let (mut new_done, mut others_done) = (0.0, 0.0);
            for _ in 0..(seconds / STEP).round() as usize {
                let in_flight = self.window.size().min(wanted);
                self.window.record_in_flight(in_flight);
                let takes = self
                    .alone
                    .max((in_flight + others) as f64 / self.per_second);
                let before = (new_done as usize, others_done as usize);
                let new_takes = takes * self.new_part;
                let pace = self
                    .window
                    .pace()
                    .map_or(0.0, |pace| pace.as_nanos() as f64 / 1e9);
                let (new_rate, others_rate) = (
                    in_flight as f64 / new_takes.max(pace),
                    others as f64 / takes,
                );
                new_done += new_rate * STEP;
                others_done += others_rate * STEP;
                let is_full = self.follows + (new_rate + others_rate) / self.per_second > 0.9;
                self.lag
                    .record(Duration::from_millis(if is_full { 5 } else { 1 }));
                self.window.is_cpu_saturated = self.lag.is_cpu_saturated();
                self.now = self.now + Duration::from_nanos((STEP * 1e9) as i64);
                self.complete(new_done as usize - before.0, new_takes, true, false);
                self.complete(others_done as usize - before.1, takes, false, false);
            }
            (new_done, others_done)
        }

        /// The same, as rates per second.
        fn run(&mut self, seconds: usize, wanted: usize, others: usize) -> (usize, usize) {
            let (new_done, others_done) = self.run_for(seconds as f64, wanted, others);
            (new_done as usize / seconds, others_done as usize / seconds)
        }
    }

    #[test]
    fn load_within_capacity_is_admitted() {
        for (per_second, alone) in [
            (200.0, 0.002),
            (2_000.0, 0.002),
            (50_000.0, 0.001),
            (2_000.0, 0.15),
        ] {
            let mut server = Server::new(per_second, alone);
            server.workers = Workers::HaveTasks;
            let others = (per_second * 0.002) as usize;
            server.run(30, others, others);
            assert!(
                server.window.size() >= 256,
                "{per_second} a second, {alone} s"
            );
        }
        let mut far = Server::new(50_000.0, 0.1);
        far.run(10, 5_000, 0);
        assert_eq!(
            far.window.size(),
            4_096,
            "a long round trip needs many commands in flight"
        );
        far.run(1, 10, 0);
        assert_eq!(far.window.size(), 256, "it may be needed no more");
    }

    #[test]
    fn starts_alone_may_take_the_whole_server() {
        let mut server = Server::new(2_000.0, 0.002);
        server.workers = Workers::HaveTasks;
        let (started, _) = server.run(30, 5_000, 0);
        assert!(started > 1_800, "{started}");
        assert!(
            server.window.size() < 60,
            "a response that came now would not wait for long"
        );
    }

    #[test]
    fn responses_of_workers_come_first_while_tasks_wait() {
        for (per_second, alone) in [(400.0, 0.01), (2_000.0, 0.002), (20_000.0, 0.001)] {
            let mut server = Server::new(per_second, alone);
            // As many as take a while together, whatever the server is.
            let others = (per_second * 0.04) as usize;
            let (new, responses) = server.run(30, 5_000, others);
            assert!(
                new > responses / 2,
                "workers need tasks: {new} and {responses}"
            );
            server.workers = Workers::HaveTasks;
            server.run(2, 5_000, others);
            let (new, responses) = server.run(30, 5_000, others);
            assert!(
                responses as f64 > 0.9 * per_second,
                "{responses} of {per_second}"
            );
            assert!(new > responses / 30, "{new} and {responses}");
        }
    }

    #[test]
    fn a_busy_server_completes_as_much_as_ever() {
        // Each client starts a workflow when its last one has ended. That takes eight further commands of forty
        // workers.
        for clients in [64.0, 512.0, 2_048.0] {
            let mut server = Server::new(2_000.0, 0.002);
            let (mut open, mut ended) = (0.0_f64, 0.0);
            for _ in 0..6_000 {
                server.workers = match open {
                    ..=40.0 => Workers::Wait,
                    ..=150.0 => Workers::HaveTasks,
                    _ => Workers::AreBehind,
                };
                let (started, responded) =
                    server.run_for(0.01, (clients - open) as usize, open.min(40.0) as usize);
                ended += responded / 8.0;
                open = (open + started - responded / 8.0).clamp(0.0, clients);
            }
            assert!(
                ended / 60.0 > 0.95 * 2_000.0 / 9.0,
                "{clients} clients: {} a second",
                ended / 60.0
            );
        }
    }

    #[test]
    fn a_saturated_server_that_is_seldom_slow_starts_no_more_than_it_completes() {
        // Fourteen responses in flight saturate it. They are slow only with three new commands beside them.
        let mut server = Server::new(2_000.0, 0.0016);
        server.workers = Workers::AreBehind;
        server.run(2, 5_000, 14);
        let (new, responses) = server.run(30, 5_000, 14);
        assert!(new < responses / 12, "{new} and {responses}");
    }

    #[test]
    fn starts_that_slip_through_between_responses_are_paced() {
        let mut server = Server::new(600.0, 0.001);
        (server.workers, server.new_part) = (Workers::AreBehind, 0.25);
        server.run(2, 5_000, 6);
        let (new, responses) = server.run(30, 5_000, 6);
        assert!(
            (responses / 18..responses / 14).contains(&new),
            "{new} and {responses}"
        );
        server.workers = Workers::HaveTasks;
        server.run(1, 5_000, 6);
        assert_eq!(server.window.pace(), None, "workers have caught up");
    }

    #[test]
    fn a_node_that_is_saturated_as_a_follower_admits_few_starts() {
        // Its own commands are never slow, and none of them is of a worker.
        let mut server = Server::new(2_000.0, 0.02);
        (server.workers, server.follows) = (Workers::AreBehind, 0.95);
        server.run(3, 5_000, 0);
        let (new, _) = server.run(30, 5_000, 0);
        assert!((10..15).contains(&new), "{new}");
    }

    #[test]
    fn starts_get_the_capacity_that_slow_workers_leave() {
        let mut server = Server::new(10_000.0, 0.002);
        server.workers = Workers::AreBehind;
        server.run(1, 10, 1);
        assert_eq!(server.window.pace(), None, "half of what it can do");
        let (new, _) = server.run(30, 5_000, 1);
        assert!(new > 4_000, "{new}");
    }

    #[test]
    fn a_stall_does_not_pace_a_server_with_spare_capacity() {
        let mut server = Server::new(20_000.0, 0.002);
        server.workers = Workers::AreBehind;
        server.run(1, 2, 2);
        server.now = server.now + Duration::from_millis(200);
        server.complete(400, 0.02, false, false);
        let (new, _) = server.run(1, 2, 2);
        assert!(new > 600, "{new} of 1,000");
    }

    #[test]
    fn work_that_was_limited_needlessly_is_soon_admitted_again() {
        // Each signal causes two other commands. The tasks that wait are of a queue with too few workers.
        let mut server = Server::new(20_000.0, 0.01);
        server.workers = Workers::AreBehind;
        server.run(5, 20, 40);
        server.now = server.now + Duration::from_millis(200);
        server.complete(1_200, 0.03, false, false);
        server.run_for(0.2, 1, 2);
        let sizes = [(); 14].map(|()| {
            server.run_for(0.2, 20, 2 * server.window.size().min(20));
            server.window.size()
        });
        assert!(
            sizes[0] < 20 && sizes[6..].iter().all(|size| *size >= 20),
            "{sizes:?}"
        );
    }

    #[test]
    fn a_short_disk_stall_is_soon_forgotten() {
        let mut server = Server::new(2_000.0, 0.005);
        server.run(1, 5, 5);
        server.now = server.now + Duration::from_secs(2);
        server.complete(100, 2.0, false, false);
        server.run(5, 5, 5);
        assert_eq!(server.window.size(), 256);
    }

    #[test]
    fn a_small_sample_is_ignored() {
        let mut server = Server::new(2_000.0, 0.002);
        for _ in 0..20 {
            server.now = server.now + Duration::from_secs(1);
            server.complete(3, 0.5, false, false);
        }
        assert_eq!(server.window.size(), 256);
    }
}
