//! Offers spilled tasks as their windows get room, and tells the owners of queues how many are left.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::record::TaskRow;
use mainstay_base::{Knob, sometimes};
use mainstay_matching::QueueKey;
use mainstay_runtime::{Instant, Runtime};

use crate::groups::{self, UnchangedReplica};
use crate::node::Node;
use crate::state::task_windows::{CLASSIFIED_MAX, Sequences, key_of_task};

const REPORT_EVERY: Knob<Duration> = Knob::near(
    "queues task windows: report every",
    Duration::from_millis(500),
);
const IDLE_FOR: Knob<Duration> = Knob::new(
    "queues task windows: idle for",
    Duration::from_secs(60),
    &[Duration::from_secs(5)],
);
/// Lets other tasks run while a long overflow is read.
const CLASSIFY_PAUSE: Knob<Duration> = Knob::near(
    "queues task windows: classify pause",
    Duration::from_millis(1),
);
/// Tasks of a class that are offered at each report if their queue may no longer spill.
const RELEASED_MAX: usize = 4_096;

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let windows = &node.state().task_windows;
    let mut next_report = None;
    while !node.is_stopped() {
        windows
            .refills()
            .into_iter()
            .for_each(|refill| offer(&node, refill));
        if next_report.is_none_or(|at| at <= R::Instant::now()) {
            let spilling = report(&node);

            next_report = (!spilling.is_empty()).then(|| R::Instant::now() + REPORT_EVERY.get());
        }
        let classified: usize = windows
            .unclassified()
            .into_iter()
            .map(|tasks| classify(&node, tasks))
            .sum();
        if classified >= CLASSIFIED_MAX {
            node.sleep(CLASSIFY_PAUSE.get()).await;
            continue;
        }
        let until = next_report.unwrap_or_else(|| R::Instant::now() + IDLE_FOR.get());
        let _woken = node.within(until, windows.changed.notified()).await;
    }
}

/// Answers the groups that have spilled tasks.
fn report<R: Runtime>(node: &Node<R>) -> BTreeSet<u32> {
    let (state, mut spilling) = (node.state(), BTreeSet::new());
    for report in state.task_windows.reports() {
        if !state.may_spill(&report.queue) {
            offer(
                node,
                state
                    .task_windows
                    .release(report.group, &report.queue, RELEASED_MAX),
            );
        }
        spilling.extend((!report.classes.is_empty()).then_some(report.group));
        state.dispatch.report_spilled(report, node.now());
    }
    spilling
}

fn offer<R: Runtime>(
    node: &Node<R>,
    Sequences {
        group,
        queue,
        sequences,
    }: Sequences,
) {
    for row in sequences
        .into_iter()
        .filter_map(|sequence| read(node, group, &queue, sequence))
    {
        sometimes!("matching: spilled task offered from its row");
        node.state().dispatch.offer_row(group, row, node.now());
    }
}

/// Answers how many tasks have left the overflow.
fn classify<R: Runtime>(
    node: &Node<R>,
    Sequences {
        group,
        queue,
        sequences,
    }: Sequences,
) -> usize {
    let rows = sequences
        .into_iter()
        .filter_map(|sequence| read(node, group, &queue, sequence));
    let classified = rows.map_while(|row| {
        if node.state().task_windows.classify(group, &queue, &row)? {
            node.state().dispatch.offer_row(group, row, node.now());
        }
        Some(())
    });
    classified.count()
}

/// The row of an offered task. Without one the task leaves its window.
fn read<R: Runtime>(
    node: &Node<R>,
    group: u32,
    queue: &QueueKey,
    sequence: u64,
) -> Option<TaskRow> {
    let key = key_of_task(queue, sequence);
    let replica = UnchangedReplica::from_now(node, group);
    let row = node
        .shard(group)
        .ok()?
        .task(&key)
        .inspect_err(|error| groups::cannot_read(node, group, error))
        .ok()?;

    // While a snapshot is installed, rows are missing that still exist. The next load may have added this one by now.
    let was_whole = replica.is_ok_and(|replica| replica.ensure(node).is_ok());
    if row.is_none() && was_whole {
        node.state().task_windows.remove(group, &key);
    }
    row
}
