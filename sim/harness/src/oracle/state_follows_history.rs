//! Mutable state is what its history says, and every task and timer row has an owner.
//!
//! The evidence is a scan of the rows on a disk: at the end, and whenever a node is dead, since a dead node leaves the
//! state at some entry in the middle of everything. Then a missing message is excused if another shard may have it, and
//! shards amid a split or the installation of a snapshot are skipped.
//!
//! The check itself is the engine's own test support, which rebuilds state from history and knows nothing of how the
//! engine works.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstay_api::record::{ChildRecord, EntityMessage, RunDetails, entity_message::Body};
use mainstay_base::Slot;
use mainstay_engine::{EntityKey, MessageId, Store, Table};
use mainstay_shard::{ListSpace, METADATA_GROUP, Placement, Shard};
use mainstay_sim_runtime::Disk;
use mainstay_storage::StateStore;

use self::store::{MemStore, message_id, task_key, timer_key};
use crate::client::NAMESPACE;
use crate::fault::outbox_mistakes;
use crate::violation::{Invariant, ensure};

#[path = "../../../../crates/engine/tests/support/activity_rows.rs"]
mod activity_rows;
#[path = "../../../../crates/engine/tests/support/nexus_rows.rs"]
mod nexus_rows;
#[allow(
    dead_code,
    missing_docs,
    clippy::unwrap_used,
    clippy::collapsible_match
)]
#[path = "../../../../crates/engine/tests/support/rebuild.rs"]
mod rebuild;
#[allow(dead_code, missing_docs, clippy::unwrap_used)]
#[path = "../../../../crates/engine/tests/support/store.rs"]
mod store;

/// The endings of problems that a look at one shard cannot confirm. The message may be in the shard of the parent or of
/// the child, which may be at another position of its log.
const ELSEWHERE: [&str; 2] = [
    "a child waits for its parent, and no message will tell it anything",
    "has ended, and no message tells the run that waits for that",
];

/// Compares the rows of a shard on a disk with the histories there. Returns how many runs the namespace of the main
/// workload has in it.
///
/// # Panics
/// If they differ.
pub fn check(disk: &Disk, group: u32) -> usize {
    let shard = Shard::new(group, disk.state());
    let (store, problems) = load(&shard);

    // A false alarm of `mainstay data check` makes an operator drop a sound workflow.
    let alarms = shard
        .audit(&mut |_| {})
        .problems
        .into_iter()
        .map(|(_, text)| format!("data check: {text}"));
    let problems: Vec<String> = problems
        .into_iter()
        .chain(rebuild::check_all(&store))
        .chain(alarms)
        .collect();
    ensure(problems.is_empty(), Invariant::StateFollowsHistory, || {
        format!("group {group}: {}", problems.join("; "))
    });

    let counted = id_of_namespace(disk, NAMESPACE);
    let entities = store
        .rows
        .keys()
        .filter(|entity| Some(&entity.namespace_id) == counted.as_ref());
    entities.map(|entity| store.runs(entity).len()).sum()
}

/// Looks a namespace up in the metadata group, of which every node has a replica.
fn id_of_namespace(disk: &Disk, name: &str) -> Option<String> {
    let mut id = None;
    let read = Shard::new(METADATA_GROUP, disk.state()).namespaces(&mut |namespace| {
        id = (namespace.name == name).then_some(namespace.id);
        id.is_none()
    });
    read.expect("namespaces can be read");
    id
}

/// Checks the shards that a dead node has left. Those amid a split are skipped, since they have rows that are not
/// theirs, and so are those amid the installation of a snapshot.
///
/// # Panics
/// If they differ, or a message that began a child is not remembered where it was executed, so that another copy of it
/// begins one more.
pub fn check_dead(disk: &Disk, table: &Placement) {
    check_shards(&disk.state(), table);
}

/// Checks all shards as they were at one moment. No shard is ahead of another then, so a missing message is not
/// excused, unless a shard is amid a split.
///
/// # Panics
/// As [`check_dead`], or if a message between a parent and a child is missing.
pub fn check_restore_point(state: &Arc<dyn StateStore>, table: &Placement) {
    let stores = check_shards(state, table);
    if stores.len() < table.shards() as usize {
        // Some shards are amid a split, so the checks of single shards must do.
        return;
    }

    let mut all = MemStore::default();
    for (_, store) in stores.into_values() {
        all.rows.extend(store.rows);
        all.messages.extend(store.messages);
        all.namespaces.extend(store.namespaces);
    }

    // Only the problems that span shards are new here. `check_shards` has checked all others.
    let problems = rebuild::check_all(&all).into_iter();
    let problems: Vec<String> = problems
        .filter(|problem| ELSEWHERE.iter().any(|end| problem.ends_with(end)))
        .collect();
    ensure(
        problems.is_empty(),
        Invariant::ChildrenFollowParents,
        || format!("in a backup: {}", problems.join("; ")),
    );
}

/// Checks one shard's rows against its histories, at any entry of its log, and returns the rows. It returns `None`
/// without a check in the middle of a split. `when` names the moment in messages.
pub(super) fn check_shard(group: u32, shard: &Shard, when: &str) -> Option<MemStore> {
    shard
        .serving()
        .ok()
        .filter(|serving| !serving.is_splitting())?;

    let (store, mut problems) = load(shard);

    // Problems are excused if another shard may have the missing message, or if the simulator has made it get lost.
    let planted = problems_of_planted_losses(&store);
    problems.extend(
        rebuild::check_all(&store)
            .into_iter()
            .filter(|problem| !ELSEWHERE.iter().any(|end| problem.ends_with(end)))
            .filter(|problem| !planted.contains(problem)),
    );
    ensure(problems.is_empty(), Invariant::StateFollowsHistory, || {
        format!("group {group} {when}: {}", problems.join("; "))
    });

    // The tools for damaged data are tried on a sound shard, so that each alarm is due to the damage of that trial.
    if planted.is_empty() {
        let repaired = super::repairs::check(group, shard);
        ensure(repaired.is_ok(), Invariant::RepairsAreExact, || {
            format!("group {group} {when}: {repaired:?}")
        });
    }
    Some(store)
}

/// Returns the problems that are expected because the simulator has made a leader lose the message that starts a child.
/// The parent lacks that message until an operator repairs it, which [`check`] demands at the end.
fn problems_of_planted_losses(store: &MemStore) -> Vec<String> {
    let mut problems = Vec::new();
    if !outbox_mistakes::has_hit_any() {
        return problems;
    }

    for entity in store.rows.keys() {
        let source_slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
        for run in store.runs(entity) {
            let children: Vec<(_, ChildRecord)> = store.records(entity, Table::Child, run);
            for (_, child) in children {
                let start = MessageId {
                    source_slot,
                    sequence: child.sequence,
                };
                if child.run_id.is_empty() && outbox_mistakes::may_have_lost(start) {
                    problems.push(format!(
                        "run {run}: child {} waits for its start, and no message asks for it",
                        child.workflow_id
                    ));
                }
            }
        }
    }
    problems
}

/// Checks each shard, and the starts of children between them. Returns the shards that could be checked.
fn check_shards(
    state: &Arc<dyn StateStore>,
    table: &Placement,
) -> BTreeMap<u32, (Shard, MemStore)> {
    let mut stores = BTreeMap::new();
    for group in 1..=table.shards() {
        let shard = Shard::new(group, Arc::clone(state));
        if !is_being_replaced(state, group)
            && let Some(store) = check_shard(group, &shard, "of a dead node")
        {
            stores.insert(group, (shard, store));
        }
    }

    // A message that is still in an outbox will be delivered again. If it has begun a child, its receiver must know
    // that.
    for message in stores
        .values()
        .flat_map(|(_, store)| store.messages.values())
    {
        let entity = EntityKey {
            namespace_id: message.namespace_id.clone(),
            workflow_id: message.workflow_id.clone(),
        };
        let group = table.group_of(Slot::of(&entity.namespace_id, &entity.workflow_id).get());
        let Some((shard, store)) = stores.get(&group) else {
            continue;
        };

        let id = message_id(message);
        let remembers = |rows: &dyn Store| {
            rows.low_water_mark(id.source_slot)
                .is_ok_and(|floor| floor > id.sequence)
                || rows.outcome(id).is_ok_and(|outcome| outcome.is_some())
        };
        let began = matches!(message.body, Some(Body::StartChild(_)))
            && has_child_of(store, &entity, message);
        ensure(
            !began || shard.read(remembers),
            Invariant::ChildrenFollowParents,
            || {
                format!(
                    "group {group} has begun the child of {message:?}, and does not remember it"
                )
            },
        );
    }
    stores
}

/// Whether a replica is in the middle of installing a snapshot, according to the mark that `consensus` writes. A node
/// that dies then repeats the installation at its next start.
pub(super) fn is_being_replaced(state: &Arc<dyn StateStore>, group: u32) -> bool {
    let mark = [&[0xff; 4][..], &group.to_be_bytes(), &[0; 9]].concat();
    !state.get(&mark).is_ok_and(|mark| mark.is_none())
}

/// Whether a workflow has a run that this message has started as a child.
fn has_child_of(store: &MemStore, entity: &EntityKey, message: &EntityMessage) -> bool {
    store.runs(entity).into_iter().any(|run| {
        let details: Option<RunDetails> = store.record(entity, Table::RunDetails, Some(run), &[]);
        details.is_some_and(|details| {
            details.parent_run_id == message.source_run_id
                && details.parent_initiated_event_id == message.initiated_event_id
        })
    })
}

/// Copies a shard's rows into the store of the engine's test support. It also returns the errors of reading them.
fn load(shard: &Shard) -> (MemStore, Vec<String>) {
    let mut store = MemStore::default();
    let mut problems = Vec::new();
    let read = shard.rows(&mut |entity, row, value| {
        store.rows.entry(entity).or_default().insert(row, value);
    });
    problems.extend(read.err().map(|error| error.to_string()));

    let read = shard.tasks(&mut |row| store.tasks.insert(task_key(&row), row).is_none());
    problems.extend(read.err().map(|error| error.to_string()));

    let read = shard.timers_from(i64::MIN, &mut |row| {
        store.timers.insert(timer_key(&row), row).is_none()
    });
    problems.extend(read.err().map(|error| error.to_string()));

    let read = shard.messages(&mut |message| {
        store
            .messages
            .insert(message_id(&message), message)
            .is_none()
    });
    problems.extend(read.err().map(|error| error.to_string()));

    let read = shard.namespaces(&mut |namespace| {
        store
            .namespaces
            .insert(namespace.id.clone(), namespace)
            .is_none()
    });
    problems.extend(read.err().map(|error| error.to_string()));

    for namespace in store.namespaces.keys().cloned().collect::<Vec<_>>() {
        let read = shard.list(&namespace, ListSpace::Schedules, None, &mut |row| {
            store
                .visibility
                .insert((row.namespace_id.clone(), row.run_id.clone()), row)
                .is_none()
        });
        problems.extend(read.err().map(|error| error.to_string()));
    }
    (store, problems)
}
