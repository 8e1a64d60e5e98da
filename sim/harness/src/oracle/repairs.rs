//! The tools for damaged data, tried on a copy of a sound shard at whatever entry its node died.
//!
//! A salvage changes no row. `mainstay data check` notices a lost row, and names the entity of a damaged one.
//! Removing an entity, offline or by force, leaves nothing of it and all of the others.
//!
//! The evidence is the shard's rows before and after each tool. A salvage may fail if it has said so beforehand, a
//! fenced shard may refuse a removal, and a repair may drop the leftover queue settings of a deleted namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{Command, Entry, command::Op};
use mainstay_api::record::{VisibilityRecord, fence_record::Phase};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{EntityKind, Prng, features, sometimes};
use mainstay_engine::EntityKey;
use mainstay_shard::{ListSpace, Shard, kind_of_row};
use mainstay_storage::{MemoryState, StateBatch, StateStore, StateView, StorageError};
use prost::Message;

use super::io_errors::{self, Defect, DefectiveState};
use super::readers;
use crate::violation::{Invariant, ensure, violated};

/// Only one shard in so many is checked, since each check reads all rows several times.
const ONE_IN: u64 = 4;
const LISTS: [ListSpace; 6] = [
    ListSpace::Open,
    ListSpace::Closed,
    ListSpace::Schedules,
    ListSpace::Batches,
    ListSpace::NexusOperations,
    ListSpace::Activities,
];
/// Kinds of rows without which a workflow hangs, or is shown wrongly.
const NEEDED: [&str; 4] = [
    "a task",
    "a timer",
    "a part of a history",
    "an entry of a list",
];

type Checked<T = ()> = Result<T, StorageError>;

/// Now and then tries the repair tools on a copy of a sound shard, at random rows and entities. The copy is made by a
/// salvage, which copies all readable rows into a new store.
///
/// The choices are seeded by the shard's time, so that they leave the run's random numbers alone.
pub(super) fn check(group: u32, shard: &Shard) -> Checked {
    let mut prng = Prng::new(shard.now()?.unsigned_abs().into());
    // A shard is skipped while it has discarded an entry that failed in apply, and the leader has not confirmed that.
    if prng.below(ONE_IN) != 0 || !shard.discards()?.unconfirmed.is_empty() {
        return Ok(());
    }

    let state: Arc<dyn StateStore> = Arc::new(MemoryState::default());
    shard.salvage(&state)?;
    let copy = Shard::new(group, state);
    ensure_same(Invariant::RepairsAreExact, "a salvage", shard, &copy)?;

    let rows = raw_rows(shard)?;
    let kinds = by_kind(&rows);
    // A rare kind of row is drawn as often as a common one.
    let mut draw_row = |among: &dyn Fn(&str) -> bool| {
        let keys = pick(
            &mut prng,
            kinds.iter().filter(|((kind, _), _)| among(kind)).collect(),
        )?
        .1;
        pick(&mut prng, keys.clone())
    };
    // `NEEDED` are the kinds of rows without which a workflow hangs, or is shown wrongly.
    if let Some(key) = draw_row(&|kind| NEEDED.contains(&kind)) {
        check_loss(group, &copy, key)?;
    }
    if let Some(key) = draw_row(&|_| true) {
        check_damage(group, &copy, key)?;
    }

    if prng.below(ONE_IN) == 0 {
        check_io_errors(group, &copy, &mut prng)?;
    }
    readers::check(group, &copy, &mut prng)?;

    for space in LISTS {
        if let Some(row) = pick(&mut prng, listed(&copy, space)?) {
            check_removal(&copy, space, &row, &mut prng)?;
        }
    }

    let alarms = copy.audit(&mut |_| {}).problems;
    ensure(alarms.is_empty(), Invariant::RepairsAreExact, || {
        format!("after removals: {alarms:?}")
    });
    Ok(())
}

/// By defect: the kinds of rows in which `mainstay data check` does not notice it.
pub(crate) type Unnoticed = BTreeMap<&'static str, BTreeSet<&'static str>>;

/// Loses, garbles and damages the first and the last row of each kind, each time in a copy, and audits the copy. A
/// garbled row has wrong bytes, and a damaged one cannot be read. Returns the kinds for which the audit finds nothing.
pub(crate) fn check_each_kind_of_row(group: u32, shard: &Shard) -> Checked<Unnoticed> {
    // An export of a running node's state would write its dirty rows past its cache.
    let rows = raw_rows(shard)?;
    let store = state_with(rows.clone())?;
    let shard = &Shard::new(group, Arc::clone(&store) as _);
    let kinds = by_kind(&rows);

    let mut unnoticed = Unnoticed::new();
    for (kind, key) in kinds
        .iter()
        .flat_map(|((kind, _), keys)| ends(keys).map(move |key| (kind, key)))
    {
        check_damage(group, shard, key)?;

        let mut loss = StateBatch::new();
        loss.delete(&key[..]);
        let mut garbage = StateBatch::new();
        garbage.put(&key[..], vec![u8::MAX; 3]);
        let damage = (Defect::Row(key.clone()), StateBatch::new());
        for (what, (defect, change)) in [
            ("lost", (Defect::None, loss)),
            ("garbled", (Defect::None, garbage)),
            ("damaged", damage),
        ] {
            let state = DefectiveState::over(&*store, defect);
            state.write(change)?;
            let copy = Shard::new(group, state);

            let unnoticed_kinds = unnoticed.entry(what).or_default();
            if copy.audit(&mut |_| {}).problems.is_empty() {
                unnoticed_kinds.insert(*kind);
            }
        }
    }
    Ok(unnoticed)
}

/// Returns the first and the last element, or the only one.
fn ends<T: Copy>(all: &[T]) -> impl Iterator<Item = T> {
    all.first()
        .into_iter()
        .chain(all.last().filter(|_| all.len() > 1))
        .copied()
}

/// Groups keys by the kind of their row and the byte after their group.
fn by_kind(rows: &BTreeMap<Bytes, Bytes>) -> BTreeMap<(&'static str, u8), Vec<&Bytes>> {
    let mut kinds: BTreeMap<_, Vec<&Bytes>> = BTreeMap::new();
    for key in rows.keys() {
        kinds
            .entry((kind_of_row(key), key[4]))
            .or_default()
            .push(key);
    }
    kinds
}

/// Draws one element, unless there is none.
fn pick<T>(prng: &mut Prng, mut all: Vec<T>) -> Option<T> {
    (!all.is_empty()).then(|| all.swap_remove(prng.below(all.len() as u64) as usize))
}

/// Builds a state in memory with these rows.
pub(crate) fn state_with(
    rows: impl IntoIterator<Item = (impl Into<Vec<u8>>, Bytes)>,
) -> Checked<Arc<MemoryState>> {
    let mut batch = StateBatch::new();
    for (key, value) in rows {
        batch.put(key, value);
    }

    let state = Arc::<MemoryState>::default();
    state.write(batch).map(|()| state)
}

/// Returns all keys and values of a shard.
fn raw_rows(shard: &Shard) -> Checked<BTreeMap<Bytes, Bytes>> {
    let (store, from, to, _) = shard.range();
    let mut rows = BTreeMap::new();
    store.scan(&from, &to, &mut |key, value| {
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
            .is_none()
    })?;
    Ok(rows)
}

/// Checks that two shards have the same rows, and reports the first difference. `what` names what has made the copy.
pub(super) fn ensure_same(
    invariant: Invariant,
    what: &str,
    original: &Shard,
    copy: &Shard,
) -> Checked {
    if original.digest()? == copy.digest()? {
        return Ok(());
    }

    let rows = raw_rows(original)?;
    let copied = raw_rows(copy)?;
    let changed = rows
        .keys()
        .chain(copied.keys())
        .find(|key| rows.get(*key) != copied.get(*key));
    violated(
        invariant,
        format!(
            "{what} changes {:?}",
            changed.map(|key| (kind_of_row(key), key, rows.get(key), copied.get(key)))
        ),
    )
}

/// Deletes a row in a copy of a sound shard. `mainstay data check` must notice that.
fn check_loss(group: u32, sound: &Shard, key: &Bytes) -> Checked {
    let store = DefectiveState::over(&*sound.range().0, Defect::None);
    let value = store.get(key)?;
    let mut loss = StateBatch::new();
    loss.delete(&key[..]);
    store.write(loss)?;

    sometimes!("repair: lost row is looked for");
    let problems = Shard::new(group, store).audit(&mut |_| {}).problems;
    ensure(!problems.is_empty(), Invariant::RepairsAreExact, || {
        format!(
            "data check does not miss {}: {key:?} = {value:?}",
            kind_of_row(key)
        )
    });
    Ok(())
}

/// Makes the row `key` unreadable, and takes the steps of `mainstay data repair`: it salvages the readable rows into a
/// new store, and drops the entity that the audit names. Nothing else may be lost.
fn check_damage(group: u32, sound: &Shard, key: &Bytes) -> Checked {
    let shard = Shard::new(
        group,
        DefectiveState::over(&*sound.range().0, Defect::Row(key.clone())),
    );
    let state: Arc<dyn StateStore> = Arc::new(MemoryState::default());
    let what = kind_of_row(key);
    let salvaged = shard.salvage(&state);

    ensure(
        !shard.is_whole() && shard.can_be_salvaged() == salvaged.is_ok(),
        Invariant::RepairsAreExact,
        || format!("{what} is damaged, and against the forecast its salvage gives {salvaged:?}"),
    );
    if salvaged.is_err() {
        return Ok(());
    }

    let repaired = Shard::new(group, state);
    let mut expected = items(sound)?;
    let mut named = shard.audit(&mut |_| {}).damaged;
    named.extend(
        shard
            .damaged_queue_settings()?
            .into_iter()
            .map(|namespace_id| (namespace_id, String::new())),
    );
    for (namespace_id, workflow_id) in named.clone() {
        sometimes!("repair: damaged entity dropped");
        let entity = EntityKey {
            namespace_id,
            workflow_id,
        };
        repaired.drop_entity(&entity)?;
        expected.retain(|item| item.entity != entity);
    }

    let remaining = items(&repaired)?;

    // Below level 4 the settings of task queues outlive their namespace, and nothing reads them.
    let mut namespaces = BTreeSet::new();
    sound.namespaces(&mut |namespace| namespaces.insert(namespace.id))?;
    let was_old =
        crate::fault::recent::any_since(std::time::Duration::ZERO, |fault| fault == "old-level");
    let is_leftover = |entity: &EntityKey| {
        let is_leftover =
            was_old && entity.workflow_id.is_empty() && !namespaces.contains(&entity.namespace_id);
        sometimes!(
            is_leftover,
            "excuse: a repair drops the queue settings of a deleted namespace"
        );
        is_leftover
    };

    let changed = remaining
        .symmetric_difference(&expected)
        .find(|item| !is_leftover(&item.entity))
        .map(Item::name);
    ensure(
        changed.is_none() && named.len() <= 1,
        Invariant::RepairsAreExact,
        || {
            format!(
                "{what} is damaged ({key:?}); the repair names {named:?} and changes {changed:?}"
            )
        },
    );
    Ok(())
}

/// Tries one random repair tool under I/O errors.
fn check_io_errors(group: u32, shard: &Shard, prng: &mut Prng) -> Checked {
    let state = shard.range().0;
    let tool = prng.below(4);
    let entity = pick(
        prng,
        items(shard)?.into_iter().map(|item| item.entity).collect(),
    );

    io_errors::check(&format!("repair tool {tool}"), &*state, prng, &|state| {
        let shard = Shard::new(group, state);
        match (tool, &entity) {
            (0, _) => shard.rebuild_lists(),
            (1, _) => shard.salvage(&(Arc::new(MemoryState::default()) as Arc<dyn StateStore>)),
            (2, Some(entity)) => shard.drop_entity(entity).map(|()| 0),
            _ => {
                let mut audit = shard.audit(&mut |_| {});
                audit
                    .problems
                    .pop()
                    .map_or(Ok(audit.rows), |(_, text)| Err(StorageError::Io(text)))
            }
        }
    });
    Ok(())
}

/// Returns the rows of one list in all namespaces, each with the id of its entity as its workflow id.
fn listed(shard: &Shard, space: ListSpace) -> Checked<Vec<VisibilityRecord>> {
    let mut namespaces = BTreeSet::new();
    shard.namespaces(&mut |namespace| namespaces.insert(namespace.id))?;

    let mut rows = Vec::new();
    for namespace_id in namespaces {
        shard.list(&namespace_id, space, None, &mut |mut row| {
            if space == ListSpace::Batches {
                row.workflow_id = EntityKind::BatchJob.entity_id(&row.workflow_id);
            }
            rows.push(row);
            true
        })?;
    }
    Ok(rows)
}

/// A row, task, timer or list row of an entity.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    entity: EntityKey,
    /// Empty if it belongs to the entity as a whole.
    run_id: String,
    kind: String,
    value: Vec<u8>,
}

impl Item {
    /// Identifies the item in a message.
    fn name(&self) -> (&EntityKey, &str, &str) {
        (&self.entity, &self.run_id, &self.kind)
    }
}

/// Returns the rows, tasks, timers and list rows of a shard, each with its entity, for comparisons before and after a
/// repair.
fn items(shard: &Shard) -> Checked<BTreeSet<Item>> {
    let mut all = BTreeSet::new();
    let mut add = |kind: &str, value, namespace_id, workflow_id, run_id| {
        let entity = EntityKey {
            namespace_id,
            workflow_id,
        };
        all.insert(Item {
            entity,
            run_id,
            kind: kind.to_owned(),
            value,
        });
        true
    };

    shard.rows(&mut |entity, row, value| {
        let run_id = row.run.map(|run| run.to_string()).unwrap_or_default();
        add(
            &format!("{:?} {:?}", row.table, row.id),
            value.to_vec(),
            entity.namespace_id,
            entity.workflow_id,
            run_id,
        );
    })?;
    shard.tasks(&mut |row| {
        add(
            "task",
            row.encode_to_vec(),
            row.namespace_id,
            row.workflow_id,
            row.run_id,
        )
    })?;
    shard.timers_from(i64::MIN, &mut |row| {
        add(
            "timer",
            row.encode_to_vec(),
            row.namespace_id,
            row.workflow_id,
            row.run_id,
        )
    })?;

    for space in LISTS {
        for row in listed(shard, space)? {
            add(
                &format!("{space:?} list"),
                row.encode_to_vec(),
                row.namespace_id,
                row.workflow_id,
                row.run_id,
            );
        }
    }
    Ok(all)
}

/// Returns a command that ends a listed run by force.
fn forced(space: ListSpace, row: &VisibilityRecord, prng: &mut Prng) -> Op {
    let run_id = row.run_id.clone();
    let workflow_execution = Some(WorkflowExecution {
        workflow_id: row.workflow_id.clone(),
        run_id: run_id.clone(),
    });
    match space {
        ListSpace::Open if prng.below(2) == 0 => {
            Op::Terminate(api::TerminateWorkflowExecutionRequest {
                workflow_execution,
                ..Default::default()
            })
        }
        ListSpace::Open | ListSpace::Closed => Op::Delete(api::DeleteWorkflowExecutionRequest {
            workflow_execution,
            ..Default::default()
        }),
        ListSpace::Schedules => Op::DeleteSchedule(Default::default()),
        ListSpace::Batches => Op::EraseEntity(Default::default()),
        ListSpace::NexusOperations => {
            Op::DeleteNexusOperation(api::DeleteNexusOperationExecutionRequest {
                run_id,
                ..Default::default()
            })
        }
        ListSpace::Activities => {
            Op::DeleteStandaloneActivity(api::DeleteActivityExecutionRequest {
                run_id,
                ..Default::default()
            })
        }
    }
}

/// Removes a listed entity or run, offline or by a forced command. Its items (rows, tasks, timers and list rows) must
/// go, though a terminated run need only leave the list of open runs. Those of other entities and runs must stay.
fn check_removal(
    shard: &Shard,
    space: ListSpace,
    row: &VisibilityRecord,
    prng: &mut Prng,
) -> Checked {
    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let before = items(shard)?;
    let version = shard.level()?;

    let op =
        (version >= features::NARROW_FORCE && prng.below(3) != 0).then(|| forced(space, row, prng));
    let mut refusal = None;
    if op.is_some() {
        sometimes!("repair: entity ended by force");
        let EntityKey {
            namespace_id,
            workflow_id,
        } = entity.clone();
        let command = Some(Command {
            namespace_id,
            workflow_id,
            op: op.clone(),
            force: true,
            ..Command::default()
        });
        let entry = Entry {
            version,
            command,
            ..Entry::default()
        }
        .encode_to_vec()
        .into();
        // The entry is not in the log, so it gets an index beyond those of a simulation.
        let index = u64::from(u32::MAX) + space as u64;
        refusal = shard
            .apply(&[(index, entry)], Bytes::new())?
            .pop()
            .and_then(|outcome| outcome.reply.err());
    } else {
        shard.drop_entity(&entity)?;
    }

    // A fence stops a cluster's changes before its standby takes over. The refusal must then have changed nothing.
    if refusal
        .as_ref()
        .is_some_and(|refusal| refusal.to_string().contains("this cluster is fenced"))
    {
        let is_right = shard.fence()?.phase() != Phase::Open && items(shard)? == before;
        ensure(is_right, Invariant::RepairsAreExact, || {
            format!("{op:?} on {entity:?} is refused: {refusal:?}")
        });
        sometimes!("excuse: a fenced shard refuses a forced removal");
        return Ok(());
    }

    // A drop removes the whole entity, and so does the removal of a schedule or a batch job. Others concern one run.
    let is_whole = op.is_none() || matches!(space, ListSpace::Schedules | ListSpace::Batches);
    let is_meant = |item: &Item| item.entity == entity && (is_whole || item.run_id == row.run_id);
    // A terminated run only leaves the list of open runs.
    let must_go = |item: &&Item| {
        is_meant(item) && (!matches!(op, Some(Op::Terminate(_))) || item.kind == "Open list")
    };
    // The entity's own rows may change with its run.
    let must_stay =
        |item: &&Item| !is_meant(item) && (item.entity != entity || !item.run_id.is_empty());

    let after = items(shard)?;
    let remaining = after.iter().find(must_go).map(Item::name);
    let lost = before.difference(&after).find(must_stay).map(Item::name);
    ensure(
        remaining.is_none() && lost.is_none(),
        Invariant::RepairsAreExact,
        || {
            format!(
                "removing {entity:?} by {op:?} leaves {remaining:?} and loses {lost:?}; refusal: {refusal:?}"
            )
        },
    );
    Ok(())
}
