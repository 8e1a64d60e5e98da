//! What a queue's owner knows of the tasks that leaders have not offered yet: how many there are. Backlog counts include them.

use std::collections::BTreeMap;

use mainstay_api::peer::offer::What;
use mainstay_api::peer::{Offer, Spilled, spilled::Count};
use mainstay_api::record::TaskRow;
use mainstay_base::{Duration, Knob, Timestamp};
use mainstay_matching::{QueueInfo, QueueKey, VersionKey};

use crate::state::matching::matched_task::MatchedTask;
use crate::state::matching::{Dispatch, versions};
use crate::state::task_windows::SpillReport;
use crate::{lock, peer_messages};

/// How long a report counts. Leaders repeat their reports, so an older one is from a leader that is gone, or was meant for an
/// earlier owner.
const VALID_FOR: Knob<Duration> = Knob::new(
    "state matching spilled: valid for",
    Duration::from_secs(5),
    &[Duration::from_secs(2)],
);
/// The window of the moving average of growth, in seconds. It equals that of the queue's add rate, to which the growth is added.
const GROWTH_WINDOW_S: f64 = 30.0;

/// The last report of one shard's leader about one queue.
struct Report {
    counts: Vec<Count>,
    at: Timestamp,
    /// Tasks per second, as a moving average.
    growth: f64,
}

/// The last reports, by queue and group.
#[derive(Default)]
pub(super) struct SpilledTasks(BTreeMap<QueueKey, BTreeMap<u32, Report>>);

fn total(counts: &[Count]) -> u64 {
    counts
        .iter()
        .fold(0, |sum, count| sum.saturating_add(count.tasks))
}

impl SpilledTasks {
    /// Stores a leader's report of its spilled tasks, which it keeps in their rows and has not offered yet. Also
    /// updates a moving average of their growth, in tasks per second.
    pub(super) fn reported(
        &mut self,
        queue: QueueKey,
        group: u32,
        Spilled { counts }: Spilled,
        now: Timestamp,
    ) {
        let reports = self.0.entry(queue).or_default();
        let growth = reports.get(&group).map_or(0.0, |last| {
            let elapsed_s = (now - last.at).as_nanos() as f64 / 1e9;
            let decay = (1.0 - elapsed_s / GROWTH_WINDOW_S).clamp(0.0, 1.0);
            let added = total(&counts) as f64 - total(&last.counts) as f64;
            last.growth * decay + added / GROWTH_WINDOW_S
        });
        reports.insert(
            group,
            Report {
                counts,
                at: now,
                growth,
            },
        );
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        for reports in self.0.values_mut() {
            reports.retain(|_, report| now - report.at < VALID_FOR.get());
        }
        self.0.retain(|_, reports| !reports.is_empty());
    }

    /// The reports about a queue that are still valid.
    fn of(&self, queue: &QueueKey, now: Timestamp) -> impl Iterator<Item = &Report> {
        self.0
            .get(queue)
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter(move |report| now - report.at < VALID_FOR.get())
    }

    pub(super) fn count(&self, queue: &QueueKey, now: Timestamp) -> usize {
        self.of(queue, now)
            .map(|report| total(&report.counts) as usize)
            .sum()
    }

    /// Adds a queue's spilled tasks to `info`, which describes its offered ones. With a `version`, only those for its workers count.
    ///
    /// Spilled tasks are those that their leaders keep in their rows and have not offered yet.
    pub(super) fn add_to(
        &self,
        mut info: QueueInfo,
        queue: &QueueKey,
        version: Option<VersionKey>,
        now: Timestamp,
    ) -> QueueInfo {
        for report in self.of(queue, now) {
            for count in &report.counts {
                if version.is_some_and(|version| version != count.version) {
                    continue;
                }

                let tasks = i64::try_from(count.tasks).unwrap_or(0);
                info.backlog_count += tasks;
                // Growth is known only for the whole report, so each count gets its share.
                info.add_rate +=
                    report.growth * count.tasks as f64 / total(&report.counts).max(1) as f64;

                let levels = &mut info.backlog_by_priority;
                match levels
                    .iter_mut()
                    .find(|(priority, ..)| *priority == count.priority)
                {
                    Some((_, backlog, _)) => *backlog += tasks,
                    // Reports have no ages, so a priority with only spilled tasks gets the age zero.
                    None => levels.push((count.priority, tasks, Duration::ZERO)),
                }
            }
        }

        // The growth of a shrinking backlog is negative.
        info.add_rate = info.add_rate.max(0.0);
        info
    }
}

impl Dispatch {
    /// Tells a queue's owner how many tasks a leader has spilled, that is, not offered yet, by priority and version.
    pub(crate) fn report_spilled(&self, report: SpillReport, now: Timestamp) {
        let SpillReport {
            group,
            queue,
            classes,
        } = report;

        let mut sums: BTreeMap<(i32, VersionKey), u64> = BTreeMap::new();
        for (priority, versioning, tasks) in classes {
            // All tasks of a class go to the same version, so a stand-in is routed for them.
            let stand_in = MatchedTask::Row {
                group,
                row: TaskRow {
                    versioning,
                    ..TaskRow::default()
                },
            };
            // The stand-in is not sticky. Version 0 is that of unversioned workers.
            let version = versions::choose(&self.deployments, &queue, &stand_in, false)
                .map_or(0, |choice| choice.version);
            *sums.entry((self.priority(priority), version)).or_default() += tasks as u64;
        }
        let counts = sums
            .into_iter()
            .map(|((priority, version), tasks)| Count {
                priority,
                version,
                tasks,
            })
            .collect();
        let spilled = Spilled { counts };

        let mut inner = lock(&self.inner);
        if inner.clustered && !inner.owners.is_mine(&queue) {
            let offer = Offer {
                group,
                what: Some(What::Spilled(spilled)),
                queue: Some(peer_messages::queue(&queue)),
            };
            self.outbox.push(inner.owners.of(&queue), offer);
        } else {
            inner
                .spilled
                .reported(QueueKey::clone(&queue), group, spilled, now);
        }
    }

    /// Whether a queue's tasks are split between two versions by their workflow ids. A window could then fill with tasks for the version
    /// that has no workers.
    pub(crate) fn is_ramping(&self, queue: &QueueKey) -> bool {
        self.deployments.exist_in(&queue.namespace_id)
            && self
                .deployments
                .routing(&queue.namespace_id, &queue.name, versions::type_of(queue))
                .ramping
                .is_some()
    }
}
