//! When an effect is due, and how a case waits for it without touching anything.

use std::ops::Add;
use std::time::Duration;

use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use serde_json::{Value, json};

use crate::client::is_calm_since;
use crate::client::namespace::{back_off, pick};
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::matches;
use crate::oracle::never_early::TOLERANCE;
use crate::violation::ensure;

/// In a calm cluster a timer is at most four seconds late, and then its task needs a moment.
const LATENESS_MAX: Duration = Duration::from_secs(5);
/// The server ends a poll so long before its deadline, at most.
const POLL_MARGIN: Duration = Duration::from_secs(2);
/// A read that begins so long before a time has ended by then.
const READ_MARGIN: Duration = Duration::from_millis(400);

/// A time of the run that is known to lie between two others, as that at which a call took effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    earliest: Duration,
    latest: Duration,
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self {
            earliest: self.earliest + span,
            latest: self.latest + span,
        }
    }
}

impl Moment {
    pub(super) fn now() -> Self {
        Self {
            earliest: trace::now(),
            latest: trace::now(),
        }
    }

    /// Some time between this moment and now.
    pub(super) fn until_now(self) -> Self {
        Self {
            latest: trace::now(),
            ..self
        }
    }

    /// The moment at which some calls take effect.
    pub(super) async fn of<T>(calls: impl Future<Output = Option<T>>) -> Option<Self> {
        let began = Self::now();
        calls.await?;
        Some(began.until_now())
    }

    /// This moment, or up to so much later.
    pub(super) fn with_jitter(self, jitter: Duration) -> Self {
        Self {
            latest: self.latest + jitter,
            ..self
        }
    }

    /// Ends the case if this moment may have come, as when the calls before a wait were slow.
    pub(super) fn require_ahead(self) -> Option<()> {
        (trace::now() + TOLERANCE < self.earliest).then_some(())
    }

    /// Sleeps until the moment has passed on every node's clock.
    pub(super) async fn pass(self) {
        sleep_until(self.latest + TOLERANCE).await;
    }
}

/// A whole second of the wall clock, as schedules have them.
#[derive(Clone, Copy)]
pub(super) struct WallTime {
    pub(super) second: i64,
    pub(super) moment: Moment,
}

impl WallTime {
    /// The first one that is at least so far from now.
    pub(super) fn after(span: Duration) -> Self {
        let now = Duration::from_nanos(SimRuntime::wall_clock().as_nanos() as u64);
        let time = Duration::from_secs((now + span).as_secs() + 1);
        Self {
            second: time.as_secs() as i64,
            moment: Moment::now() + time.saturating_sub(now),
        }
    }

    /// As JSON has timestamps.
    pub(super) fn text(self) -> String {
        prost_types::Timestamp {
            seconds: self.second,
            nanos: 0,
        }
        .to_string()
    }
}

/// A span before and after a change. They are so far apart that an effect at the one cannot pass for one at the other.
pub(super) struct Move {
    pub(super) old: Duration,
    pub(super) new: Duration,
}

impl Move {
    pub(super) fn draw(is_earlier: bool) -> Self {
        let near = soon();
        if is_earlier {
            let old = Duration::from_secs(pick(&[30, 100, 100_000]));
            Self { old, new: near }
        } else {
            let new = near + Duration::from_millis(draw(2_500..5_000));
            Self { old: near, new }
        }
    }
}

/// A short span that still leaves time for a few calls.
pub(super) fn soon() -> Duration {
    Duration::from_millis(draw(4_000..6_000))
}

/// As JSON has durations.
pub(super) fn text(span: Duration) -> String {
    format!("{:.3}s", span.as_secs_f64())
}

async fn sleep_until(time: Duration) {
    SimRuntime::sleep(time.saturating_sub(trace::now())).await;
}

/// Lets a part of a second pass, so that a change does not always follow the step before it at once.
pub(super) async fn linger() {
    SimRuntime::sleep(Duration::from_millis(pick(&[0, 300, 900]))).await;
}

impl Trial<'_> {
    /// Checks that something is shown from its due time on, and not before. That holds amid faults too: they only defer it until the
    /// cluster is calm again.
    pub(super) async fn expect_sight(&self, sight: &Sight, due: Moment) -> Option<()> {
        sleep_until(due.earliest.saturating_sub(TOLERANCE + READ_MARGIN)).await;

        let mut failures = 0;
        loop {
            let asked_at = trace::now();
            let shown = self.read(sight.method, &sight.request).await;
            let has_happened = matches(&shown, &sight.pattern);

            let is_early = has_happened && trace::now() + TOLERANCE < due.earliest;
            let is_overdue = asked_at > due.latest + LATENESS_MAX
                && is_calm_since(asked_at.saturating_sub(LATENESS_MAX));
            ensure(
                !is_early && (has_happened || !is_overdue),
                self.invariant,
                || {
                    let (pattern, now) = (&sight.pattern, trace::now());
                    self.report(&format!(
                        "{pattern} is due at {due:?}; at {now:?} {} shows {shown}",
                        sight.method
                    ))
                },
            );
            if has_happened {
                return Some(());
            }

            sleep_until(due.latest).await;
            back_off(&mut failures).await;
        }
    }

    /// Checks that a task of this kind comes in the trial's queue at its due time, and returns it.
    pub(super) async fn expect_task(&self, kind: &str, due: Moment) -> Option<Value> {
        self.expect_task_for(kind, json!({"task_queue": self.named()}), due)
            .await
    }

    /// The same for any poll. It waits for the whole time, since a new one would make the queue look at its tasks again.
    pub(super) async fn expect_task_for(
        &self,
        kind: &str,
        poll: Value,
        due: Moment,
    ) -> Option<Value> {
        let method = format!("Poll{kind}TaskQueue");
        let end = due.latest + LATENESS_MAX;

        while trace::now() < end {
            let deadline = end - trace::now() + POLL_MARGIN;
            let answer = self.attempt_within(&method, poll.clone(), deadline).await?;
            let task = answer.unwrap_or_else(|status| self.refused(&method, &status));
            if task["task_token"].is_null() {
                continue;
            }

            let now = trace::now();
            if now + TOLERANCE < due.earliest || now > end {
                return self.fail(&format!(
                    "the {kind} task is due at {due:?}, and comes at {now:?}"
                ));
            }
            return Some(task);
        }
        self.fail(&format!(
            "the {kind} task is due at {due:?}, and does not come"
        ))
    }
}
