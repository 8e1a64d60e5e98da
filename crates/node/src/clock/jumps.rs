//! Clock jump detection for a node that has no other clock to compare with.
//!
//! Such a node cannot tell downtime from a wrong clock. It must serve after either, so timers fire. Deleting cannot be undone, so it waits
//! for a grace period, counted in uptime and kept across restarts, in which an operator or NTP can correct the clock.

use mainstay_base::Knob;
use std::fmt::Debug;
use std::sync::Mutex;
use std::time::Duration;

use super::nanos;
use crate::lock;

/// The grace period after a jump, in uptime. During it, nothing is deleted that became due in the jump or since.
pub const RETENTION_GRACE: Duration = Duration::from_hours(24);
/// A step of the clock beyond this is a jump. It is below the smallest offset of a time zone.
const JUMP_MIN: Duration = Duration::from_mins(15);
/// How often the history is saved while the clock runs normally.
pub(crate) const SAVE_EVERY: Knob<Duration> = Knob::new(
    "clock jumps: save every",
    Duration::from_mins(5),
    &[Duration::from_secs(5)],
);
/// The most jumps that are remembered. It bounds the history of a machine that runs for minutes a day.
const JUMPS_MAX: usize = 64;

const _: () = assert!(
    SAVE_EVERY.production().as_secs() < JUMP_MIN.as_secs(),
    "a quick restart would look like a jump"
);

/// What a node remembers about its wall clock from one start to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockHistory {
    /// The last reading, in nanoseconds since 1970; 0 if there was none.
    pub last_ns: i64,
    /// Forward jumps whose grace period is not over, oldest first.
    pub jumps: Vec<ClockJump>,
}

/// A forward jump of the wall clock, or downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockJump {
    /// The last reading before the jump.
    pub from_ns: i64,
    /// The node's uptime since the jump.
    pub uptime: Duration,
}

/// Durable storage for a [`ClockHistory`]. Its methods may block.
pub trait ClockHistoryStore: Debug + Send + Sync {
    /// Returns the history that was saved last, or the default if there is none or it is unreadable.
    fn load(&self) -> ClockHistory;

    /// Persists the history. It is durable when this returns.
    ///
    /// # Errors
    /// If it could not be written.
    fn save(&self, history: &ClockHistory) -> std::io::Result<()>;
}

/// The in-memory store.
impl ClockHistoryStore for Mutex<ClockHistory> {
    fn load(&self) -> ClockHistory {
        lock(self).clone()
    }

    fn save(&self, history: &ClockHistory) -> std::io::Result<()> {
        lock(self).clone_from(history);
        Ok(())
    }
}

/// How a reading of the clock relates to the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockStep {
    /// The clock has run as expected, or its forward jump needs no grace period.
    Normal,
    /// The clock has jumped ahead by this many nanoseconds, and a grace period has begun.
    Forward(i64),
    /// The clock was set back by more than [`JUMP_MIN`].
    Backward,
}

impl ClockHistory {
    /// Records the wall clock's reading `ns`, which was taken `elapsed` of uptime after the previous one, and returns
    /// whether the clock has jumped. A forward jump is remembered for a grace period, in which deletions go by the time
    /// before it. One that other nodes can confirm counts as normal.
    ///
    /// `is_unverified` tells whether no other node can confirm the reading. It is called only for a forward jump.
    pub(crate) fn observe(
        &mut self,
        ns: i64,
        elapsed: Duration,
        is_unverified: impl FnOnce() -> bool,
    ) -> ClockStep {
        let from_ns = std::mem::replace(&mut self.last_ns, ns);

        // Forget a jump when its grace period is over, or when the clock is back where it would be without the jump.
        self.jumps.retain_mut(|jump| {
            jump.uptime = jump.uptime.saturating_add(elapsed);
            let is_undone = ns
                <= jump
                    .from_ns
                    .saturating_add(nanos(jump.uptime.saturating_add(JUMP_MIN)));
            jump.uptime < RETENTION_GRACE && !is_undone
        });

        // The step is the part of the clock's movement that the uptime does not explain.
        let step_ns = ns.saturating_sub(from_ns).saturating_sub(nanos(elapsed));
        if step_ns < -nanos(JUMP_MIN) {
            return ClockStep::Backward;
        }
        // A `from_ns` of 0 means that there was no earlier reading.
        if from_ns == 0 || step_ns <= nanos(JUMP_MIN) || !is_unverified() {
            return ClockStep::Normal;
        }

        // A full history merges this jump with the newest one. That can only make deletion later.
        let merged = if self.jumps.len() >= JUMPS_MAX {
            self.jumps.pop()
        } else {
            None
        };
        let from_ns = merged.map_or(from_ns, |newest| newest.from_ns.min(from_ns));
        self.jumps.push(ClockJump {
            from_ns,
            uptime: Duration::ZERO,
        });
        ClockStep::Forward(step_ns)
    }

    /// The latest time that is known to have passed: the reading before the earliest jump, or else the last reading.
    pub(crate) fn trusted_ns(&self) -> i64 {
        self.jumps
            .iter()
            .map(|jump| jump.from_ns)
            .fold(self.last_ns, i64::min)
    }

    /// The message for operators while a grace period lasts.
    pub(crate) fn remark(&self) -> Option<String> {
        let left = RETENTION_GRACE.saturating_sub(self.jumps.last()?.uptime);
        Some(format!(
            "retention is paused for {} more hours of uptime: the node was off, or its clock jumped ahead. If the clock is right, there \
             is nothing to do; if not, set it before histories are deleted early",
            left.as_secs().div_ceil(3_600)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000_000;
    const START: i64 = 1_000 * HOUR;

    fn history() -> ClockHistory {
        ClockHistory {
            last_ns: START,
            jumps: Vec::new(),
        }
    }

    fn run(history: &mut ClockHistory, hours: u64) {
        let elapsed = Duration::from_hours(hours);
        assert_eq!(
            history.observe(history.last_ns + nanos(elapsed), elapsed, || true),
            ClockStep::Normal
        );
    }

    fn jump(history: &mut ClockHistory, hours: i64) -> ClockStep {
        history.observe(history.last_ns + hours * HOUR, Duration::ZERO, || true)
    }

    #[test]
    fn time_after_a_jump_is_trusted_when_the_grace_period_is_over() {
        let mut history = history();
        assert_eq!(jump(&mut history, 60), ClockStep::Forward(60 * HOUR));
        run(&mut history, 23);
        assert_eq!(history.trusted_ns(), START);
        assert!(
            history
                .remark()
                .is_some_and(|remark| remark.contains("for 1 more hours"))
        );
        run(&mut history, 1);
        assert_eq!(
            (history.trusted_ns(), history.remark()),
            (START + 84 * HOUR, None)
        );
    }

    #[test]
    fn a_corrected_clock_ends_the_grace_period() {
        let mut history = history();
        jump(&mut history, 60);
        run(&mut history, 2);
        assert_eq!(jump(&mut history, -30), ClockStep::Backward);
        assert_eq!(history.trusted_ns(), START, "it is still ahead");
        jump(&mut history, -30);
        assert_eq!(
            (history.trusted_ns(), history.remark()),
            (START + 2 * HOUR, None)
        );
    }

    #[test]
    fn a_machine_that_is_off_every_night_deletes_some_days_late() {
        let mut history = history();
        for _ in 0..30 {
            jump(&mut history, 16);
            run(&mut history, 8);
        }
        assert_eq!(history.last_ns - history.trusted_ns(), 48 * HOUR);
    }

    #[test]
    fn the_history_is_bounded_and_still_gives_each_jump_its_grace_period() {
        let mut history = history();
        (0..200).for_each(|_| _ = jump(&mut history, 1));
        assert_eq!(
            (history.jumps.len(), history.trusted_ns()),
            (JUMPS_MAX, START)
        );

        // A later jump is merged with the newest, and does not end the grace period of that one with the older ones'.
        run(&mut history, 1);
        jump(&mut history, 1);
        run(&mut history, 23);
        let before_merged_jumps = START + (JUMPS_MAX as i64 - 1) * HOUR;
        assert_eq!(history.trusted_ns(), before_merged_jumps);
    }

    #[test]
    fn neither_a_first_start_nor_a_confirmed_time_is_a_jump() {
        assert_eq!(
            ClockHistory::default().observe(START, Duration::ZERO, || true),
            ClockStep::Normal
        );
        let mut history = history();
        assert_eq!(
            history.observe(START + 60 * HOUR, Duration::ZERO, || false),
            ClockStep::Normal
        );
        assert_eq!(history.trusted_ns(), START + 60 * HOUR);
    }
}
