//! Preflight check: every node tests whether it could write the archive, so that a missing key is reported before a
//! failover and another node can archive instead.
//!
//! An unreachable store is not a preflight error. It affects all nodes alike, and only the archiver retains the log
//! while it lasts.

use std::time::Duration;

use mainstay_api::record::ArchiveRecord;
use mainstay_runtime::{Instant, Runtime};

use super::Archiver;
use crate::Problem;
use crate::archive::Archive;

/// A period in which the object store denied this node's checks.
///
/// Denied access may affect one node or all. If it is all, the archiver must stay, since only it retains the log. So it
/// is the last to report a denial, and the first to withdraw it.
struct Denial {
    reason: String,
    /// The first and the last denied check, counted from any fixed time.
    first: Duration,
    last: Duration,
}

impl Denial {
    /// Updates the `current` denial, a period in which the store denies access to this node, with the result of a
    /// check. Returns the error to report. `delay` is how long all nodes take to check.
    ///
    /// A reported error lets another node take over as the archiver. If all nodes are denied, the archiver must stay,
    /// since only it retains the log. So it reports a denial `delay` later than the others, and withdraws it `delay`
    /// earlier.
    fn weigh(
        current: &mut Option<Self>,
        problem: Option<Problem>,
        is_archiver: bool,
        now: Duration,
        delay: Duration,
    ) -> Option<String> {
        match problem {
            Some(denied @ Problem::Denied { .. }) => {
                let first = current.as_ref().map_or(now, |denial| denial.first);
                let denial = current.insert(Self {
                    reason: denied.to_string(),
                    first,
                    last: now,
                });
                if is_archiver && now < first + delay {
                    return None;
                }
                Some(denial.reason.clone())
            }
            Some(problem) => Some(problem.to_string()),
            None => {
                current.take_if(|denial| is_archiver || now >= denial.last + delay);
                current.as_ref().map(|denial| denial.reason.clone())
            }
        }
    }
}

/// Checks periodically whether this node could write the archive, and reports each result to the node, forever.
pub async fn watch<R: Runtime>(archiver: &Archiver) {
    let Archiver { node, schedule, .. } = archiver;
    // Until the archive is open, only the leader reports on it, and `backup start` waits for that.
    let current = || node.archive_record().filter(|record| record.is_open);
    let started_at = R::Instant::now();
    let mut denial = None;

    loop {
        let record = current();
        let problem = match &record {
            Some(record) => check(archiver, record).await,
            None => None,
        };

        let now = R::Instant::now() - started_at;
        let delay = schedule.preflight_interval_max();
        if record.is_none() {
            denial = None;
        }
        let is_archiver = node.archive_to_write().is_some();
        let error = Denial::weigh(&mut denial, problem, is_archiver, now, delay);
        let pause = if error.is_some() || denial.is_some() {
            schedule.reopen_after()
        } else {
            schedule.preflight_every
        };
        node.note_archive_preflight_error(error);

        // A change of the settings ends the pause.
        let changed = async {
            while current() == record {
                R::sleep(schedule.poll_every).await;
            }
        };
        let _changed = R::timeout(pause, changed).await;
    }
}

/// Tries to read the archive. Returns only problems that may be specific to this node.
async fn check(archiver: &Archiver, record: &ArchiveRecord) -> Option<Problem> {
    let (store, key) = match archiver.store_and_key(record) {
        Ok(both) => both,
        Err(problem) => return Some(problem),
    };

    let cluster = archiver.node.cluster_id();
    let read = async {
        Archive::find(store, Some(&cluster), key)
            .await?
            .copies()
            .await
    };
    // `NoArchive` means a directory that this machine has for itself, as when a share is not mounted.
    read.await.err().filter(|problem| {
        matches!(
            problem,
            Problem::NoArchive(_) | Problem::OtherKey { .. } | Problem::Denied { .. }
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether an error is reported after each check, given its second and whether it was denied.
    fn reported<const N: usize>(is_archiver: bool, checks: [(u64, bool); N]) -> [bool; N] {
        let mut known = None;
        checks.map(|(second, is_denied)| {
            let found = is_denied.then(|| Problem::Denied {
                path: "s3://b".into(),
                reason: "no".into(),
            });
            let (now, delay) = (Duration::from_secs(second), Duration::from_secs(70));
            Denial::weigh(&mut known, found, is_archiver, now, delay).is_some()
        })
    }

    #[test]
    fn the_archiver_reports_a_denial_last_and_withdraws_it_first() {
        let checks = [
            (0, false),
            (10, true),
            (79, true),
            (80, true),
            (85, false),
            (150, false),
            (155, true),
        ];
        assert_eq!(
            reported(true, checks),
            [false, false, false, true, false, false, false]
        );
        assert_eq!(
            reported(false, checks),
            [false, true, true, true, true, false, true]
        );
    }
}
