//! Schedules: each acts as often as it says, at times of its own, once at each, and never before.
//!
//! The evidence is the runs that a schedule has started. The time that an action stands for is in its workflow's id, as
//! `2026-11-26T04:05:06Z`. A schedule that was paused may skip times, and one whose creation was not acknowledged may
//! not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::temporal::history::v1::HistoryEvent;

use super::{Remembered, Run};
use crate::conventions::scheduled_prefix;
use crate::ledger::{Ledger, MadeSchedule};
use crate::violation::{Invariant, ensure};

/// The seconds of a day.
const DAY: i64 = 86_400;

/// Compares every schedule with the runs that it has started. `apart` is the largest skew between two nodes' clocks:
/// one node may trigger an action, and another whose clock is behind may start its run.
///
/// # Panics
/// If it acted otherwise than it says.
pub fn check(ledger: &Ledger, runs: &[Run], apart: Duration) {
    for (id, made) in ledger.promises().schedules.clone() {
        check_actions(&id, made, &times_of(&id, runs, apart));
    }
}

/// Checks the actions of each schedule as [`check`] does, after the loss of a majority. A schedule may have forgotten
/// some actions, and their workflows may be gone.
///
/// `remembered` is what the surviving replicas knew before any repair: the workflows that are left, those whose end was
/// heard, and the schedules with the workflows that they know of. `apart` is the largest skew between two clocks.
///
/// # Panics
/// If it acted twice at one time, or otherwise than the loss explains.
pub fn check_recovered(ledger: &Ledger, runs: &[Run], apart: Duration, remembered: &Remembered) {
    for (id, made) in ledger.promises().schedules.clone() {
        let mut times = times_of(&id, runs, apart);
        let surviving = times_in(&id, &remembered.workflows);

        let Some(known) = remembered.schedules.get(&id) else {
            check_once_each(&id, &times);
            must(times.keys().eq(&surviving), || {
                format!("{id} is lost, left {surviving:?}, and acted at {times:?}")
            });
            continue;
        };

        // An action whose end is remembered counts even if its workflow is lost.
        for time in times_in(&id, &remembered.ended) {
            times.entry(time).or_insert(1);
        }

        // A schedule that has forgotten a pause, or the end of one, acts at other times than before.
        let forgotten = surviving.difference(&times_in(&id, known)).count() as u64;
        if made.paused && forgotten > 0 {
            check_once_each(&id, &times);
            must(
                (made.count..=made.count + forgotten).contains(&(times.len() as u64)),
                || {
                    format!(
                        "{id} is to act {} times, has forgotten {forgotten}, and acted at {times:?}",
                        made.count
                    )
                },
            );
        } else {
            check_actions(&id, made, &times);
        }
    }
}

/// Counts how often a schedule acted at each time, and checks that no action was early.
fn times_of<'a>(id: &str, runs: &'a [Run], apart: Duration) -> BTreeMap<&'a str, usize> {
    let prefix = scheduled_prefix(id);
    let mut times = BTreeMap::new();
    for run in runs {
        if let Some(time) = run.execution.workflow_id.strip_prefix(&prefix) {
            *times.entry(time).or_default() += 1;
            check_not_early(run, time, apart);
        }
    }
    times
}

/// Returns the times of a schedule's actions among these workflow ids.
fn times_in<'a>(id: &str, workflow_ids: &'a BTreeSet<String>) -> BTreeSet<&'a str> {
    let prefix = scheduled_prefix(id);
    workflow_ids
        .iter()
        .filter_map(|workflow_id| workflow_id.strip_prefix(&prefix))
        .collect()
}

fn check_once_each(id: &str, times: &BTreeMap<&str, usize>) {
    must(times.values().all(|count| *count == 1), || {
        format!("{id} acted twice at one time: {times:?}")
    });
}

/// Checks the number of a schedule's actions, and the intervals between them.
fn check_actions(id: &str, made: MadeSchedule, times: &BTreeMap<&str, usize>) {
    check_once_each(id, times);

    let count = times.len() as u64;
    must(
        count == made.count || (count == 0 && !made.acknowledged),
        || {
            format!(
                "{id} is to act {} times and acted {count} times: {times:?}",
                made.count
            )
        },
    );

    let seconds: Vec<i64> = times
        .keys()
        .filter_map(|time| second_of_day(time))
        .collect();
    must(seconds.len() == times.len(), || {
        format!("{id} acted at times that are none: {times:?}")
    });

    let interval = made.interval as i64;
    let is_regular = |pair: &[i64]| {
        let apart = (pair[1] - pair[0]).rem_euclid(DAY);
        apart == interval || (made.paused && apart % interval == 0)
    };
    must(seconds.windows(2).all(is_regular), || {
        format!("{id} acts each {interval} s, and acted at {times:?}")
    });
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::SchedulesActOnce, detail);
}

/// Checks that an action's run begins no earlier than its scheduled `time`, by the servers' own clocks. `apart` is the
/// largest skew between two of them.
fn check_not_early(run: &Run, time: &str, apart: Duration) {
    let began = run
        .events
        .first()
        .and_then(|event: &HistoryEvent| event.event_time.as_ref());
    let (Some(began), Some(due)) = (began, second_of_day(time)) else {
        return;
    };

    // Only times of the day are compared, so an early start looks like one that is nearly a day late.
    let day = i128::from(DAY) * 1_000_000_000;
    let began = i128::from(began.seconds) * 1_000_000_000 + i128::from(began.nanos);
    let late = (began - i128::from(due) * 1_000_000_000 + apart.as_nanos() as i128).rem_euclid(day);
    must(late < day / 2, || {
        format!(
            "{:?} began {} ns early, differences of clocks included",
            run.execution,
            day - late
        )
    });
}

/// The second of the day that a time names.
#[must_use]
pub fn second_of_day(time: &str) -> Option<i64> {
    let clock = time.strip_suffix('Z')?.split_once('T')?.1;
    let mut parts = clock.split(':').map(|part| part.parse::<i64>().ok());
    let (hour, minute, second) = (parts.next()??, parts.next()??, parts.next()??);
    Some(hour * 3600 + minute * 60 + second)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(count: u64) -> MadeSchedule {
        MadeSchedule {
            interval: 2,
            count,
            acknowledged: true,
            paused: false,
        }
    }

    #[test]
    fn each_time_has_one_action() {
        let times =
            |times: &[(&'static str, usize)]| times.iter().copied().collect::<BTreeMap<_, _>>();
        check_actions(
            "s",
            made(2),
            &times(&[("2026-11-26T23:59:58Z", 1), ("2026-11-27T00:00:00Z", 1)]),
        );
        let bad = [
            times(&[("2026-11-26T23:59:58Z", 1), ("2026-11-27T00:00:02Z", 1)]),
            times(&[("2026-11-26T23:59:58Z", 2), ("2026-11-27T00:00:00Z", 1)]),
            times(&[("2026-11-26T23:59:58Z", 1)]),
        ];
        for times in bad {
            assert!(
                std::panic::catch_unwind(|| check_actions("s", made(2), &times)).is_err(),
                "{times:?}"
            );
        }
    }
}
