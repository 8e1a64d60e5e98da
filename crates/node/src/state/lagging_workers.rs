//! Workers that have begun more workflows than they keep up with.
//!
//! SDKs poll their sticky queue and the common one about equally often, though a workflow has one task in the common queue and many in the
//! sticky one. With a backlog they therefore begin workflows faster than they finish them, until sticky tasks time out and every history is read
//! again. So a worker whose own tasks wait is given new workflows a little later. To the worker, the common queue is empty for that moment.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mainstay_base::{Duration, Knob, Timestamp};

use crate::lock;

/// How long sticky tasks may wait before their worker is slowed. That is far below their usual timeout, and leaves enough of them
/// waiting that the worker never runs out of work.
const TOLERATED: Knob<Duration> = Knob::new(
    "state lagging workers: tolerated",
    Duration::from_millis(250),
    &[Duration::from_millis(50)],
);
/// However far behind a worker is, each of its polls gets new work after this time.
const PAUSE_MAX: Knob<Duration> = Knob::new(
    "state lagging workers: pause max",
    Duration::from_millis(500),
    &[Duration::from_millis(100)],
);

/// A worker's namespace, common queue and identity.
pub(crate) type Worker<'a> = [&'a str; 3];

/// Until when workers get no new workflows. Those that have caught up are soon forgotten.
#[derive(Default)]
pub(crate) struct LaggingWorkers(Mutex<BTreeMap<[String; 3], Timestamp>>);

impl LaggingWorkers {
    /// Notes that a worker got a sticky task that had waited for `waited`. If that is too long, its new workflows are delayed.
    pub(crate) fn took(&self, worker: Worker<'_>, waited: Duration, now: Timestamp) {
        if waited <= TOLERATED.get() {
            return;
        }

        // A pause shows in the waits only later. If it were the whole excess, it would swing between too long and none.
        let excess_ns = waited.as_nanos() - TOLERATED.get().as_nanos();
        let pause = Duration::from_nanos(excess_ns / 4).min(PAUSE_MAX.get());

        let mut paused_until = lock(&self.0);
        let is_new = paused_until
            .insert(worker.map(str::to_owned), now + pause)
            .is_none();
        if is_new {
            paused_until.retain(|_, until| *until > now);
        }
    }

    /// How long a worker's poll of the common queue must wait before it joins the queue, if at all.
    pub(crate) fn pause(&self, worker: Worker<'_>, now: Timestamp) -> Option<std::time::Duration> {
        let mut paused_until = lock(&self.0);

        // Each poll removes one expired entry at most, so that none has to scan the map.
        if let Some(first) = paused_until.first_entry()
            && *first.get() <= now
        {
            first.remove();
        }
        if paused_until.is_empty() {
            return None;
        }

        let left = *paused_until.get(&worker.map(str::to_owned))? - now;
        let left_ns = u64::try_from(left.as_nanos()).ok()?;
        Some(std::time::Duration::from_nanos(left_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_behind_waits_and_not_for_long() {
        let (lagging, slow, other) = (
            LaggingWorkers::default(),
            ["n", "q", "slow"],
            ["n", "q", "other"],
        );
        let at = |ms: i64| Timestamp::from_nanos(ms * 1_000_000);
        let pause = |worker, ms| lagging.pause(worker, at(ms)).map(|pause| pause.as_millis());
        lagging.took(other, TOLERATED.get(), at(0));
        lagging.took(slow, Duration::from_millis(650), at(0));
        assert_eq!(
            [
                pause(slow, 0),
                pause(slow, 60),
                pause(slow, 101),
                pause(other, 0)
            ],
            [Some(100), Some(40), None, None]
        );
        lagging.took(other, Duration::from_secs(60), at(200));
        assert_eq!(pause(other, 200), Some(500));
        assert_eq!(lock(&lagging.0).len(), 1, "who has caught up is forgotten");
        assert_eq!(
            (pause(slow, 701), lock(&lagging.0).len()),
            (None, 0),
            "the last one, too"
        );
    }
}
