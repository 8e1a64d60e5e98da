//! How much new work is let in at a time. Nobody sets this: it follows from how long other commands take, which are mostly answers of workers.
//!
//! A command that is alone takes what disks, network and processors need for it. If half of the others take much longer than that, the server is busy.
//! Then new work gets a share of it, by how many of the commands under way may be new. The share is small while tasks wait for workers: what is started
//! then would wait, too.
//!
//! While workers are far behind, that is not enough. They send only so many answers at a time, and in bursts. So the server stops looking slow as soon
//! as new work is held back, and even one new command at a time gets through many times between two bursts. Then new work gets only what
//! the [processors have left](super::lag), and it is paced: a place in the window is used no more often than other commands would use it.

use mainstay_base::{Duration, Timestamp};

use crate::state::admission::lag::Lag;

/// So long may commands wait for each other, besides taking twice as long as one that is alone.
const WAIT_MAX: Duration = Duration::from_millis(5);
const TIMES_ALONE: i64 = 2;
/// How often the window changes, and the fewest answers in that time from which anything can be said.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const ANSWERS_MIN: u32 = 4;
/// A busy server takes on one new command for so many others: while tasks wait for workers, and while workers wait for tasks. A workflow of a few
/// activities takes about as many.
const OTHERS_WHILE_TASKS_WAIT: f64 = 16.0;
const OTHERS: f64 = 1.0;
/// However busy the server is, so much new work is always under way. So nothing that goes on for ever keeps it out.
const LEAST: f64 = 1.0;
/// The same while it is paced: one place, which is used a part of the time.
const LEAST_PACED: f64 = 0.25;
/// As much as is let in before it is known whether the server can bear it, and the most there ever is. Only a long way to other nodes needs that.
const USUAL: f64 = 256.0;
const MOST: f64 = 4_096.0;
const GROW_TO: f64 = 1.5;
const SHRINK_TO: f64 = 0.7;
/// While workers are behind it shrinks faster than it grows: a few looks at processors that seem to have room must not let a flood in.
const GIVE_WAY_TO: f64 = 0.5;

/// The most new work that may be under way, as it is now.
#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    pace: Option<Duration>,
    /// What a command takes that is alone: the average of the last ones.
    alone: Option<Duration>,
    lag: Lag,
    look: Look,
}

/// What was seen since the window changed.
#[derive(Debug, Default)]
struct Look {
    since: Timestamp,
    new_work: Seen,
    others: Seen,
    /// The most new work that was under way.
    reached: usize,
}

/// Commands that were answered: how many, how many of them were slow, and what all took together.
#[derive(Debug, Default)]
struct Seen {
    answers: u32,
    slow: u32,
    took: i64,
}

impl Seen {
    fn are_slow(&self) -> bool {
        self.answers >= ANSWERS_MIN && 2 * self.slow >= self.answers
    }

    /// The nanoseconds that one took.
    fn average(&self) -> Option<f64> {
        (self.answers > 0).then(|| self.took as f64 / f64::from(self.answers))
    }
}

/// A command that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answered {
    pub(crate) took: Duration,
    pub(crate) is_new_work: bool,
    /// Whether no other command was under way when it began.
    pub(crate) was_alone: bool,
}

/// Whether workers have enough to do without new work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workers {
    /// No task waits for them.
    Wait,
    /// Tasks wait, or they are of queues that nobody polls.
    HaveTasks,
    /// The tasks that they take have waited for long.
    AreBehind,
}

impl Default for Window {
    fn default() -> Self {
        Self { size: USUAL, pace: None, alone: None, lag: Lag::default(), look: Look::default() }
    }
}

impl Window {
    pub(super) fn size(&self) -> usize {
        self.size.max(1.0) as usize
    }

    /// How long a new command keeps its place at least.
    pub(super) fn pace(&self) -> Option<Duration> {
        self.pace
    }

    /// Which part of the usual there may be, if the server is busy; otherwise 1.
    pub(super) fn share(&self) -> f64 {
        (self.size / USUAL).min(1.0)
    }

    /// So much new work is under way.
    pub(super) fn reached(&mut self, under_way: usize) {
        self.look.reached = self.look.reached.max(under_way);
    }

    /// A task has run so long after it was due.
    pub(super) fn woke(&mut self, after: Duration) {
        self.lag.woke(after);
    }

    pub(super) fn answered(&mut self, answered: Answered, now: Timestamp, workers: impl FnOnce() -> Workers) {
        let Answered { took, is_new_work, was_alone } = answered;
        if was_alone {
            let average = self.alone.map_or(took.as_nanos(), |alone| (7 * alone.as_nanos() + took.as_nanos()) / 8);
            self.alone = Some(Duration::from_nanos(average));
        }
        let is_slow = took > self.slow_from();
        let seen = if is_new_work { &mut self.look.new_work } else { &mut self.look.others };
        seen.answers += 1;
        seen.slow += u32::from(is_slow);
        seen.took = seen.took.saturating_add(took.as_nanos());
        if now - self.look.since >= LOOK_EVERY {
            self.change(now, workers());
            self.look = Look { since: now, ..Look::default() };
        }
    }

    /// What takes longer has waited.
    fn slow_from(&self) -> Duration {
        let alone = self.alone.unwrap_or_default();
        Duration::from_nanos(WAIT_MAX.as_nanos() + TIMES_ALONE * alone.as_nanos())
    }

    fn change(&mut self, now: Timestamp, workers: Workers) {
        let Look { new_work, others, reached, since } = &self.look;
        let (reached, passed) = (*reached as f64, (now - *since).as_nanos() as f64);
        let are_behind = workers == Workers::AreBehind;
        let given_way = (self.size.min(reached.max(LEAST)) * GIVE_WAY_TO).max(LEAST_PACED);
        // Pacing begins and ends step by step.
        let least = LEAST.min(if are_behind { given_way } else { self.size * GROW_TO });
        let others_under_way = others.took as f64 / passed;
        let share = others_under_way / if workers == Workers::Wait { OTHERS } else { OTHERS_WHILE_TASKS_WAIT };
        self.size = if others.are_slow() {
            share.clamp(least, MOST)
        } else if are_behind && self.lag.are_processors_full() {
            share.clamp(given_way, MOST)
        } else if new_work.are_slow() {
            // New work waits for new work. Others would have to wait behind it.
            (self.size.min(reached) * SHRINK_TO).max(least)
        } else if self.size < USUAL {
            (self.size * GROW_TO).min(USUAL)
        } else if reached + 1.0 > self.size {
            (self.size * GROW_TO).min(MOST)
        } else {
            // What is not used must be tried anew.
            self.size.min(2.0 * reached).max(USUAL)
        };
        let is_paced = self.size < if are_behind { USUAL } else { LEAST };
        self.pace = is_paced.then(|| {
            // Workers may be busy with the tasks of other leaders.
            let one_takes = others.average().or(new_work.average()).unwrap_or_default();
            Duration::from_nanos((one_takes * self.size() as f64 / self.size) as i64).min(LOOK_EVERY)
        });
        if self.size < USUAL {
            let (size, pace, slow_from) = (self.size, self.pace, self.slow_from());
            tracing::debug!(
                component = "admission",
                size,
                ?pace,
                ?workers,
                ?slow_from,
                lag = ?self.lag,
                ?new_work,
                ?others,
                "new work is limited"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that does so many commands a second, one after the other. Each takes at least some time, for disks and the network.
    struct Server {
        per_second: f64,
        alone: f64,
        now: Timestamp,
        window: Window,
        workers: Workers,
        /// Which part of the time of another command a new one takes.
        new_part: f64,
        /// Which part of its processors it needs for the shards that other nodes lead.
        follows: f64,
    }

    impl Server {
        fn new(per_second: f64, alone: f64) -> Self {
            let mut server = Self {
                per_second,
                alone,
                now: Timestamp::from_nanos(1 << 60),
                window: Window::default(),
                workers: Workers::Wait,
                new_part: 1.0,
                follows: 0.0,
            };
            server.answer(1, alone, false, true);
            server
        }

        fn answer(&mut self, count: usize, seconds: f64, is_new_work: bool, was_alone: bool) {
            let took = Duration::from_nanos((seconds * 1e9) as i64);
            for _ in 0..count {
                let answered = Answered { took, is_new_work, was_alone };
                self.window.answered(answered, self.now, || self.workers);
            }
        }

        /// Lets some seconds pass in which as much new work is under way as may be, but at most `wanted`, and `others` commands beside it. Answers
        /// how many new ones and others are done.
        fn run_for(&mut self, seconds: f64, wanted: usize, others: usize) -> (f64, f64) {
            const STEP: f64 = 0.01;
            let (mut new_done, mut others_done) = (0.0, 0.0);
            for _ in 0..(seconds / STEP).round() as usize {
                let under_way = self.window.size().min(wanted);
                self.window.reached(under_way);
                let takes = self.alone.max((under_way + others) as f64 / self.per_second);
                let before = (new_done as usize, others_done as usize);
                let new_takes = takes * self.new_part;
                let pace = self.window.pace().map_or(0.0, |pace| pace.as_nanos() as f64 / 1e9);
                let (new_rate, others_rate) = (under_way as f64 / new_takes.max(pace), others as f64 / takes);
                new_done += new_rate * STEP;
                others_done += others_rate * STEP;
                let is_full = self.follows + (new_rate + others_rate) / self.per_second > 0.9;
                self.window.woke(Duration::from_millis(if is_full { 5 } else { 1 }));
                self.now = self.now + Duration::from_nanos((STEP * 1e9) as i64);
                self.answer(new_done as usize - before.0, new_takes, true, false);
                self.answer(others_done as usize - before.1, takes, false, false);
            }
            (new_done, others_done)
        }

        /// The same, in a second.
        fn run(&mut self, seconds: usize, wanted: usize, others: usize) -> (usize, usize) {
            let (new_done, others_done) = self.run_for(seconds as f64, wanted, others);
            (new_done as usize / seconds, others_done as usize / seconds)
        }
    }

    #[test]
    fn what_a_server_can_bear_is_let_in() {
        for (per_second, alone) in [(200.0, 0.002), (2_000.0, 0.002), (50_000.0, 0.001), (2_000.0, 0.15)] {
            let mut server = Server::new(per_second, alone);
            server.workers = Workers::HaveTasks;
            let others = (per_second * 0.002) as usize;
            server.run(30, others, others);
            assert!(server.window.size() >= 256, "{per_second} a second, {alone} s");
        }
        let mut far = Server::new(50_000.0, 0.1);
        far.run(10, 5_000, 0);
        assert_eq!(far.window.size(), 4_096, "a long way needs much under way");
        far.run(1, 10, 0);
        assert_eq!(far.window.size(), 256, "it may be needed no more");
    }

    #[test]
    fn starts_alone_may_take_the_whole_server() {
        let mut server = Server::new(2_000.0, 0.002);
        server.workers = Workers::HaveTasks;
        let (started, _) = server.run(30, 5_000, 0);
        assert!(started > 1_800, "{started}");
        assert!(server.window.size() < 60, "an answer that came now would not wait for long");
    }

    #[test]
    fn answers_come_first_while_tasks_wait() {
        for (per_second, alone) in [(400.0, 0.01), (2_000.0, 0.002), (20_000.0, 0.001)] {
            let mut server = Server::new(per_second, alone);
            // As many as take a while together, whatever the server is.
            let others = (per_second * 0.04) as usize;
            let (new, answers) = server.run(30, 5_000, others);
            assert!(new > answers / 2, "workers need tasks: {new} and {answers}");
            server.workers = Workers::HaveTasks;
            server.run(2, 5_000, others);
            let (new, answers) = server.run(30, 5_000, others);
            assert!(answers as f64 > 0.9 * per_second, "{answers} of {per_second}");
            assert!(new > answers / 30, "{new} and {answers}");
        }
    }

    #[test]
    fn a_busy_server_completes_as_much_as_ever() {
        // Each client starts a workflow when its last one has ended. That takes eight further commands of forty workers.
        for clients in [64.0, 512.0, 2_048.0] {
            let mut server = Server::new(2_000.0, 0.002);
            let (mut open, mut ended) = (0.0_f64, 0.0);
            for _ in 0..6_000 {
                server.workers = match open {
                    ..=40.0 => Workers::Wait,
                    ..=150.0 => Workers::HaveTasks,
                    _ => Workers::AreBehind,
                };
                let (started, answered) = server.run_for(0.01, (clients - open) as usize, open.min(40.0) as usize);
                ended += answered / 8.0;
                open = (open + started - answered / 8.0).clamp(0.0, clients);
            }
            assert!(ended / 60.0 > 0.95 * 2_000.0 / 9.0, "{clients} clients: {} a second", ended / 60.0);
        }
    }

    #[test]
    fn a_full_server_that_is_seldom_slow_starts_no_more_than_it_completes() {
        // Fourteen answers at a time keep it at work. Only with three new commands beside them are they slow.
        let mut server = Server::new(2_000.0, 0.0016);
        server.workers = Workers::AreBehind;
        server.run(2, 5_000, 14);
        let (new, answers) = server.run(30, 5_000, 14);
        assert!(new < answers / 12, "{new} and {answers}");
    }

    #[test]
    fn starts_that_slip_through_between_answers_are_paced() {
        let mut server = Server::new(600.0, 0.001);
        (server.workers, server.new_part) = (Workers::AreBehind, 0.25);
        server.run(2, 5_000, 6);
        let (new, answers) = server.run(30, 5_000, 6);
        assert!((answers / 18..answers / 14).contains(&new), "{new} and {answers}");
        server.workers = Workers::HaveTasks;
        server.run(1, 5_000, 6);
        assert_eq!(server.window.pace(), None, "workers have caught up");
    }

    #[test]
    fn a_node_that_is_full_as_a_follower_takes_few_starts() {
        // Its own commands are never slow, and none of them is of a worker.
        let mut server = Server::new(2_000.0, 0.02);
        (server.workers, server.follows) = (Workers::AreBehind, 0.95);
        server.run(3, 5_000, 0);
        let (new, _) = server.run(30, 5_000, 0);
        assert!((10..15).contains(&new), "{new}");
    }

    #[test]
    fn starts_get_the_room_that_slow_workers_leave() {
        let mut server = Server::new(10_000.0, 0.002);
        server.workers = Workers::AreBehind;
        server.run(1, 10, 1);
        assert_eq!(server.window.pace(), None, "half of what it can do");
        let (new, _) = server.run(30, 5_000, 1);
        assert!(new > 4_000, "{new}");
    }

    #[test]
    fn a_stall_does_not_pace_a_server_with_room() {
        let mut server = Server::new(20_000.0, 0.002);
        server.workers = Workers::AreBehind;
        server.run(1, 2, 2);
        server.now = server.now + Duration::from_millis(200);
        server.answer(400, 0.02, false, false);
        let (new, _) = server.run(1, 2, 2);
        assert!(new > 600, "{new} of 1,000");
    }

    #[test]
    fn work_that_was_held_back_for_nothing_is_soon_let_in_again() {
        // Each signal causes two other commands. The tasks that wait are of a queue with too few workers.
        let mut server = Server::new(20_000.0, 0.01);
        server.workers = Workers::AreBehind;
        server.run(5, 20, 40);
        server.now = server.now + Duration::from_millis(200);
        server.answer(1_200, 0.03, false, false);
        server.run_for(0.2, 1, 2);
        let sizes = [(); 14].map(|()| {
            server.run_for(0.2, 20, 2 * server.window.size().min(20));
            server.window.size()
        });
        assert!(sizes[0] < 20 && sizes[6..].iter().all(|size| *size >= 20), "{sizes:?}");
    }

    #[test]
    fn a_disk_that_stops_for_a_moment_is_soon_forgotten() {
        let mut server = Server::new(2_000.0, 0.005);
        server.run(1, 5, 5);
        server.now = server.now + Duration::from_secs(2);
        server.answer(100, 2.0, false, false);
        server.run(5, 5, 5);
        assert_eq!(server.window.size(), 256);
    }

    #[test]
    fn few_answers_say_nothing() {
        let mut server = Server::new(2_000.0, 0.002);
        for _ in 0..20 {
            server.now = server.now + Duration::from_secs(1);
            server.answer(3, 0.5, false, false);
        }
        assert_eq!(server.window.size(), 256);
    }
}
