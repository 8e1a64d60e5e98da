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

/// Leaders repeat their reports. One that is this old is of a leader that is gone, or for an earlier owner.
const VALID_FOR: Knob<Duration> = Knob::new(
    "state matching spilled: valid for",
    Duration::from_secs(5),
    &[Duration::from_secs(2)],
);
/// As long as the window of the rates that the growth is added to.
const GROWTH_WINDOW_S: f64 = 30.0;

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
    pub(super) fn reported(
        &mut self,
        queue: QueueKey,
        group: u32,
        Spilled { counts }: Spilled,
        now: Timestamp,
    ) {
        let reports = self.0.entry(queue).or_default();
        let growth = reports.get(&group).map_or(0.0, |last| {
            let kept =
                (1.0 - (now - last.at).as_nanos() as f64 / 1e9 / GROWTH_WINDOW_S).clamp(0.0, 1.0);
            last.growth * kept
                + (total(&counts) as f64 - total(&last.counts) as f64) / GROWTH_WINDOW_S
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
        self.0
            .values_mut()
            .for_each(|reports| reports.retain(|_, report| now - report.at < VALID_FOR.get()));
        self.0.retain(|_, reports| !reports.is_empty());
    }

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

    /// Adds them to what the offered tasks show: all, or those for one version's workers.
    pub(super) fn add_to(
        &self,
        mut info: QueueInfo,
        queue: &QueueKey,
        version: Option<VersionKey>,
        now: Timestamp,
    ) -> QueueInfo {
        for report in self.of(queue, now) {
            for count in report
                .counts
                .iter()
                .filter(|count| version.is_none_or(|version| version == count.version))
            {
                let tasks = i64::try_from(count.tasks).unwrap_or(0);
                let priority = count.priority;
                info.backlog_count += tasks;
                info.add_rate +=
                    report.growth * count.tasks as f64 / total(&report.counts).max(1) as f64;
                match info
                    .backlog_by_priority
                    .iter_mut()
                    .find(|(known, ..)| *known == priority)
                {
                    Some((_, known, _)) => *known += tasks,
                    None => info
                        .backlog_by_priority
                        .push((priority, tasks, Duration::ZERO)),
                }
            }
        }
        QueueInfo {
            add_rate: info.add_rate.max(0.0),
            ..info
        }
    }
}

impl Dispatch {
    /// Tells a queue's owner of a leader's spilled tasks.
    pub(crate) fn report_spilled(
        &self,
        SpillReport {
            group,
            queue,
            classes,
        }: SpillReport,
        now: Timestamp,
    ) {
        let mut sums: BTreeMap<(i32, VersionKey), u64> = BTreeMap::new();
        for (priority, versioning, tasks) in classes {
            let task = MatchedTask::Row {
                group,
                row: TaskRow {
                    versioning,
                    ..TaskRow::default()
                },
            };
            let version = versions::choose(&self.deployments, &queue, &task, false)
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
        let mut inner = lock(&self.inner);
        if inner.clustered && !inner.owners.is_mine(&queue) {
            let what = Some(What::Spilled(Spilled { counts }));
            self.outbox.push(
                inner.owners.of(&queue),
                Offer {
                    group,
                    what,
                    queue: Some(peer_messages::queue(&queue)),
                },
            );
        } else {
            inner
                .spilled
                .reported(QueueKey::clone(&queue), group, Spilled { counts }, now);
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
