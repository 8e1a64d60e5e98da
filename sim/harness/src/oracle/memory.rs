//! A node's memory is a cache of its rows, and nothing stays in it after a call has ended.
//!
//! A forgotten removal changes no response, and a forgotten addition only with a second coincidence. Both show in the
//! evidence, which is each node's audit of its memory against its rows. Calls and entries are in flight meanwhile, so a
//! finding counts only if every audit has it until a timeout.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::{MemoryAudit, SimNode};
use mainstay_sim_runtime::metrics::Scrape;
use mainstay_sim_runtime::{SimRuntime, marks, trace};

use crate::fault::outbox_mistakes;
use crate::violation::{Invariant, ensure};

/// How long a finding may last. It is longer than the long poll of a worker that is gone.
const FINDING_TIMEOUT: Duration = Duration::from_secs(90);
const AUDIT_INTERVAL: Duration = Duration::from_millis(700);

/// The name and the audit of each node that has answered.
type Audits<'a> = [(&'a str, MemoryAudit)];

/// A node corrects a wrong cache or low-water mark by itself, which would hide the mistake from all other oracles.
///
/// # Panics
/// If a node had to, though no mistake was planted.
pub fn check_needed_no_correction() {
    if outbox_mistakes::has_hit_any() {
        return;
    }

    let scrape = Scrape::of_run();
    for metric in [
        "mainstay_leader_cache_mismatches_total",
        "mainstay_messages_below_mark_total",
    ] {
        let count = scrape.sum(metric);
        ensure(count == 0.0, Invariant::MemoryFollowsRows, || {
            format!("{metric} is {count}; `--log error` says why")
        });
    }
}

/// Checks that caches and task queues agree with the rows. Workers may still be at work.
pub async fn check_follows_rows(nodes: &[SimNode], had_faults: bool) {
    check(nodes, Invariant::MemoryFollowsRows, &|audits| {
        differences(audits, had_faults)
    })
    .await;
}

/// Checks that each node's caches agree with its rows. Call it when a node has caught up by a snapshot.
pub async fn check_caches_are_fresh(nodes: &[SimNode]) {
    check(nodes, Invariant::MetadataCachesAreFresh, &|audits| {
        own_differences(audits).collect()
    })
    .await;
}

/// Checks also that nothing is held for calls any more. Call it when all clients and workers have gone.
pub async fn check_is_released(nodes: &[SimNode], had_faults: bool) {
    check(nodes, Invariant::MemoryIsReleased, &|audits| {
        let held = audits.iter().flat_map(|(name, audit)| {
            audit
                .in_use
                .iter()
                .map(move |finding| format!("{name} has {finding}"))
        });
        held.chain(differences(audits, had_faults)).collect()
    })
    .await;
}

/// Returns where the memory of each node differs from its own rows.
fn own_differences<'a>(audits: &'a Audits<'_>) -> impl Iterator<Item = String> + 'a {
    audits.iter().flat_map(|(name, audit)| {
        audit
            .differences
            .iter()
            .map(move |finding| format!("{name}: {finding}"))
    })
}

/// Returns the differences between each node's memory and its rows, and those between the tasks that the leaders of
/// shards have offered for dispatch and the tasks that the owners of task queues hold.
fn differences(audits: &Audits<'_>, had_faults: bool) -> BTreeSet<String> {
    let queued: BTreeSet<_> = audits.iter().flat_map(|(_, audit)| &audit.queued).collect();
    let offered: BTreeSet<_> = audits
        .iter()
        .flat_map(|(_, audit)| &audit.offered)
        .collect();
    let lost = offered
        .difference(&queued)
        .map(|task| format!("task {task:?} is in no queue"));

    // The notice that a task is gone may be lost with its leader, or come before a poll that has ended gives the task
    // back. The task then stays until a poller tries to start it.
    let is_excused = (had_faults && audits.len() > 1)
        || marks::was_reached("matching: task given back unstarted");
    sometimes!(
        is_excused && !queued.is_subset(&offered),
        "excuse: a task that is gone stays in its queue"
    );

    // A leader that drops its cache leaves its tasks in their queues. It then fills its windows anew, in the order of
    // the rows, and may spill a task that it had offered. That task has its row, and is offered again in its turn.
    let was_cache_dropped = || Scrape::of_run().sum("shard_closed_count") > 0.0;
    let is_spilled_anew = |task| {
        let is_spilled = audits.iter().any(|(_, audit)| audit.spilled.contains(task));
        let is_excused = is_spilled && was_cache_dropped();
        sometimes!(is_excused, "rare excuse: a queued task is spilled anew");
        is_excused
    };

    let stale = queued
        .difference(&offered)
        .filter(|task| !is_excused && !is_spilled_anew(**task));
    own_differences(audits)
        .chain(lost)
        .chain(stale.map(|task| format!("task {task:?} is in a queue, and no leader offers it")))
        .collect()
}

/// Audits the nodes' memory repeatedly, until none of the findings of `find` has been in every audit. A finding that
/// lasts until the timeout violates `invariant`.
pub(super) async fn check(
    nodes: &[SimNode],
    invariant: Invariant,
    find: &dyn Fn(&Audits<'_>) -> BTreeSet<String>,
) {
    let began = trace::now();
    let mut lasting: Option<BTreeSet<String>> = None;

    loop {
        let audit = async |node: &SimNode| node.audit_memory().await;
        let up: Vec<&SimNode> = nodes.iter().filter(|node| node.is_up()).collect();
        let audits = join_all(up.iter().copied().map(audit)).await;
        let audits: Vec<_> = up
            .iter()
            .zip(audits)
            .filter_map(|(node, audit)| Some((node.name.as_str(), audit?)))
            .collect();

        let findings = find(&audits);
        let still_there = lasting.map_or_else(|| findings.clone(), |before| &before & &findings);
        if still_there.is_empty() {
            return;
        }

        ensure(trace::now() < began + FINDING_TIMEOUT, invariant, || {
            format!("for {FINDING_TIMEOUT:?}: {still_there:?}")
        });
        lasting = Some(still_there);
        SimRuntime::sleep(AUDIT_INTERVAL).await;
    }
}
