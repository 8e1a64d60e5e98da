//! Offers spilled tasks as their windows get room, and tells the owners of queues how many are left.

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
/// How many tasks of each class are offered at each report if their queue may no longer spill.
const RELEASED_MAX: usize = 4_096;

/// Refills windows, reports spilled tasks and classifies overflows, until the node stops.
///
/// A leader offers only the first tasks of a long backlog, its *window*. The others are *spilled*: only their sequences
/// stay in memory. Each class of tasks (priority, fairness key and version) has a window, and an *overflow* has the
/// tasks for whose class there is no room yet.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let windows = &node.state().task_windows;
    // None while nothing is spilled, so that a queue that begins to spill is reported at once.
    let mut next_report = None;

    while !node.is_stopped() {
        for refill in windows.refills() {
            offer(&node, refill);
        }

        if next_report.is_none_or(|at| at <= R::Instant::now()) {
            let is_spilling = report(&node);
            next_report = is_spilling.then(|| R::Instant::now() + REPORT_EVERY.get());
        }

        let mut classified = 0;
        for tasks in windows.unclassified() {
            classified += classify(&node, tasks);
        }
        let may_have_more = classified >= CLASSIFIED_MAX;
        if may_have_more {
            node.sleep(CLASSIFY_PAUSE.get()).await;
            continue;
        }

        let until = next_report.unwrap_or_else(|| R::Instant::now() + IDLE_FOR.get());
        let _woken = node.within(until, windows.changed.notified()).await;
    }
}

/// Tells the owners of queues how many tasks are spilled. Returns whether any are.
fn report<R: Runtime>(node: &Node<R>) -> bool {
    let state = node.state();
    let mut is_spilling = false;

    for report in state.task_windows.reports() {
        // A ramp may have begun since these tasks were spilled.
        if !state.may_spill(&report.queue) {
            let released = state
                .task_windows
                .release(report.group, &report.queue, RELEASED_MAX);
            offer(node, released);
        }

        is_spilling |= !report.classes.is_empty();
        state.dispatch.report_spilled(report, node.now());
    }
    is_spilling
}

/// Reads the rows of tasks that have entered their window, and offers them.
fn offer<R: Runtime>(node: &Node<R>, tasks: Sequences) {
    for sequence in tasks.sequences {
        let Some(row) = read(node, tasks.group, &tasks.queue, sequence) else {
            continue;
        };
        sometimes!("matching: spilled task offered from its row");
        node.state()
            .dispatch
            .offer_row(tasks.group, row, node.now());
    }
}

/// Moves tasks from an overflow to their classes, up to the first that must stay. Returns how many have moved.
///
/// A class is the tasks of one priority, fairness key and version. An overflow has the tasks for whose class there was
/// no room.
fn classify<R: Runtime>(node: &Node<R>, tasks: Sequences) -> usize {
    let Sequences {
        group,
        queue,
        sequences,
    } = tasks;
    let mut classified = 0;

    for sequence in sequences {
        let Some(row) = read(node, group, &queue, sequence) else {
            continue;
        };
        // `None` means that there is still no room for its class, or that the task no longer waits to be offered.
        let Some(is_offered) = node.state().task_windows.classify(group, &queue, &row) else {
            break;
        };

        if is_offered {
            node.state().dispatch.offer_row(group, row, node.now());
        }
        classified += 1;
    }
    classified
}

/// Reads the row of a task that a queue's window knows by its sequence. `None` if the row cannot be read or is gone. If
/// it is certainly gone, the task is removed from the window.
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
