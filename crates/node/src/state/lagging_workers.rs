//! Workers that have begun more workflows than they keep up with.
//!
//! SDKs poll their sticky queue and the common one about equally often, though a workflow has one task in the common queue and many in the
//! sticky one. With a backlog they therefore begin workflows faster than they finish them, until sticky tasks time out and every history is read
//! again. So a worker whose own tasks wait is given new workflows a little later. To the worker, the common queue is empty for that moment.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mainstay_base::{Duration, Knob, Timestamp};

use crate::lock;

/// Sticky tasks may wait for so long: far from their usual time-out, and enough of them that the worker never runs out of work.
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
    /// A worker got a task of its sticky queue, which had waited for so long.
    pub(crate) fn took(&self, worker: Worker<'_>, waited: Duration, now: Timestamp) {
        if waited <= TOLERATED.get() {
            return;
        }
        // A pause shows in waits only later. With all of the excess it would swing between too long and none.
        let pause = Duration::from_nanos((waited.as_nanos() - TOLERATED.get().as_nanos()) / 4)
            .min(PAUSE_MAX.get());
        let mut all = lock(&self.0);
        if all.insert(worker.map(str::to_owned), now + pause).is_none() {
            all.retain(|_, until| *until > now);
        }
    }

    /// How long a poll of the common queue waits before it gets in line.
    pub(crate) fn pause(&self, worker: Worker<'_>, now: Timestamp) -> Option<std::time::Duration> {
        let mut all = lock(&self.0);
        // One at a time, so that no poll goes through all of them.
        if let Some(first) = all.first_entry().filter(|first| *first.get() <= now) {
            first.remove();
        }
        if all.is_empty() {
            return None;
        }
        let left = *all.get(&worker.map(str::to_owned))? - now;
        u64::try_from(left.as_nanos())
            .ok()
            .map(std::time::Duration::from_nanos)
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
