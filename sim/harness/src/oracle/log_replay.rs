//! A log that is applied one entry at a time, to a store without caches, gives the rows that its replicas have.
//!
//! Replicas share their mistakes in batches and caches, and so agree with each other. The evidence here is a replica's
//! log and rows on its disk. A group whose log is purged on all nodes cannot be replayed, and is skipped.
//!
//! The replay also shows the states between two batches to the oracles of rows, and injects I/O errors into entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::log::Entry;
use mainstay_api::operations::OpSpec;
use mainstay_base::{Prng, sometimes};
use mainstay_consensus::{StateRange, offline};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Shard, confirmed_by};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Disk, SimRuntime, marks, trace};
use mainstay_storage::{MemoryState, StateStore, StorageError};
use prost::Message;

use super::{io_errors, repairs, replicas_agree, state_follows_history};
use crate::violation::{Invariant, ensure};

/// How often a replay checks the rows on average. Each check reads all rows of the shard.
const ROW_CHECKS: u64 = 3;
/// How long the oracle waits for the installation of a snapshot to end.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of an operation, and how many effects it had. I/O errors are tried once for each such case.
type Case = (&'static str, usize);

/// Checks each replica's log as `mainstay data check` would. Then it replays each group of which some node still has
/// the whole log, and compares the result with that node's rows.
pub async fn check(nodes: &[&SimNode], groups: u32) {
    // A node that has just restarted may still be installing a snapshot, so wait for that to end.
    let installs = |node: &&SimNode| {
        (0..groups).any(|group| state_follows_history::is_being_replaced(&node.disk.state(), group))
    };
    let deadline = trace::now() + INSTALL_TIMEOUT;
    while nodes.iter().any(installs) && trace::now() < deadline {
        SimRuntime::sleep(Duration::from_millis(50)).await;
    }

    let mut tried = BTreeSet::new();
    for group in 0..groups {
        let has_whole_log = |node: &&SimNode| {
            node.disk
                .log()
                .entries(group, 0..1)
                .is_ok_and(|first| !first.is_empty())
        };
        let holders = replicas_agree::holders(group, nodes);
        for node in &holders {
            let problem = offline_problem(&node.disk, group);
            ensure(problem == Ok(None), Invariant::StateFollowsLog, || {
                format!("group {group} of {}: {problem:?}", node.name)
            });
        }

        let Some(node) = holders.into_iter().find(has_whole_log) else {
            continue;
        };

        sometimes!("replay: whole log applied again");
        // `unobserved` keeps the oracle's use of production code from counting as coverage or hitting a breakpoint.
        let replayed = marks::unobserved(|| replay(&node.disk, group, &mut tried));
        ensure(replayed.is_ok(), Invariant::StateFollowsLog, || {
            format!("group {group}: {replayed:?}")
        });
    }
}

/// The commands of a group by their index, from the first of these nodes that has purged none of them.
pub fn whole_log(nodes: &[&SimNode], group: u32) -> Option<BTreeMap<u64, Entry>> {
    nodes.iter().find_map(|node| {
        let mut log = BTreeMap::new();
        let replayed = offline::replay(&*node.disk.log(), group, None, &mut |entries, _| {
            let commands = entries.into_iter().filter_map(|entry| {
                let command = Entry::decode(entry.data?).ok()?;
                Some((entry.index, command))
            });
            log.extend(commands);
            Ok(())
        });
        (replayed.is_ok() && !log.is_empty()).then_some(log)
    })
}

/// What `mainstay data check` would find wrong with a replica's log or state. `None` if it would find nothing.
fn offline_problem(disk: &Disk, group: u32) -> Result<Option<String>, StorageError> {
    let log = disk.log();
    let shard = Shard::new(group, disk.state());
    // `stand` has the log's bounds and its vote.
    let stand = offline::stand(&*log, group)?;
    let applied = offline::applied(shard.applied()?)?;

    let count = offline::read(&*log, group)?;
    let stored = log.entries(group, 0..u64::MAX)?.len() as u64;
    if count != stored || stand.last.max(stand.purged) < applied.index || stand.vote.is_none() {
        return Ok(Some(format!(
            "{count} of {stored} entries are read; {stand:?}, {applied:?}"
        )));
    }

    let (store, from, to, mark) = shard.range();
    let range = StateRange {
        store,
        from,
        to,
        mark,
    };
    Ok(offline::quarantined(group, &range)?.or(offline::unusable_reason(group, &range)?))
}

/// Applies a group's log to an empty state, up to the replica's position, and compares the result with the replica.
///
/// The first entry of each case, an operation with a number of effects, is also tried under I/O errors. `tried`
/// collects those cases.
fn replay(disk: &Disk, group: u32, tried: &mut BTreeSet<Case>) -> Result<(), StorageError> {
    let replica = Shard::new(group, disk.state());
    let Some(position) = replica.applied()? else {
        return Ok(());
    };

    let mut entries = Vec::new();
    let mut is_reached = false;
    offline::replay(&*disk.log(), group, None, &mut |read, after| {
        entries.extend(
            read.into_iter()
                .filter(|_| !is_reached)
                .filter_map(|entry| Some((entry.index, entry.data?))),
        );
        is_reached |= after == position;
        Ok(())
    })?;
    ensure(is_reached, Invariant::StateFollowsLog, || {
        format!("the log of group {group} does not lead to {position:?}")
    });

    // Entries that failed in apply, as a later entry confirms, must be discarded by the replay too.
    let discards: BTreeSet<u64> = entries
        .iter()
        .flat_map(|(_, entry)| confirmed_by(entry))
        .collect();

    let apply = |state: Arc<dyn StateStore>, entries: &[(u64, Bytes)]| {
        let outcomes = Shard::new(group, state)
            .discarding(discards.clone())
            .apply(entries, position.clone())?;
        Ok(Vec::from_iter(
            outcomes
                .into_iter()
                .map(|outcome| (outcome.reply, outcome.effects)),
        ))
    };

    // I/O errors need the state before an entry, but only the entry's outcome tells whether its case is new. So a
    // second state lags behind, and catches up when it is needed.
    let [state, before] = [(); 2].map(|()| Arc::new(MemoryState::default()) as Arc<dyn StateStore>);
    let mut applied_to_before = 0;
    let shard = Shard::new(group, Arc::clone(&state));
    let prng = &mut Prng::new(replica.digest()?.into());

    for (at, (index, encoded)) in entries.iter().enumerate() {
        let entry = &entries[at..=at];
        let effects = apply(Arc::clone(&state), entry)?
            .pop()
            .map_or(0, |(_, effects)| effects.len());

        let op = Entry::decode(encoded.clone())
            .ok()
            .and_then(|entry| entry.command?.op);
        let name = OpSpec::of(op.as_ref()).metric;
        if tried.insert((name, effects)) {
            apply(Arc::clone(&before), &entries[applied_to_before..at])?;
            applied_to_before = at;

            let what = format!("entry {index} of group {group} ({name})");
            // Replies are compared as text, since a NaN in one differs from itself.
            io_errors::check(&what, &*before, prng, &|state| {
                Ok(format!("{:?}", apply(state, entry)?))
            });
        }

        if prng.below(entries.len() as u64) < ROW_CHECKS {
            state_follows_history::check_shard(group, &shard, &format!("at entry {index}"));
        }
    }

    // An empty batch records the final position, even if no entry had a command.
    apply(state, &[])?;
    repairs::ensure_same(
        Invariant::StateFollowsLog,
        &format!("a replay of group {group}"),
        &replica,
        &shard,
    )
}
