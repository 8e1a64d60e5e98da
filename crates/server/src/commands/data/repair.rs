//! `mainstay data repair`: runs one repair, after saying what it loses and copying the stores.

use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use mainstay_base::Slot;
use mainstay_consensus::offline;
use mainstay_engine::EntityKey;
use mainstay_node::range_of;
use mainstay_shard::{About, METADATA_GROUP, Shard};
use mainstay_storage::{LogStore, StateStore, StorageError};
use mainstay_storage_rocksdb::{Place, RocksLog, RocksState};

use super::error::{RepairError, SalvageError};
use super::findings::number;
use super::{RepairFlags, Repairs, copy};
use crate::commands::confirmation::confirm;
use crate::data_dir::offline::{OfflineDirectory, Rows, catch_up};
use crate::data_dir::stores;
use crate::output::{printable, say};

/// A repair that is prepared, and has changed nothing yet.
struct Plan {
    /// Tells the operator what the repair does, and what is lost by it.
    description: String,
    action: Action,
}

/// Carries out a repair, and returns a sentence on what was done.
type Action = Box<dyn FnOnce(&OfflineDirectory) -> Result<String, RepairError>>;

/// A workflow that `--drop-workflow` removes.
struct DroppedWorkflow {
    group: u32,
    entity: EntityKey,
}

/// Plans the repair that the flags choose, has it confirmed, copies the stores, and carries it out.
pub fn run(flags: &RepairFlags) -> Result<(), RepairError> {
    // The lock is exclusive, which also keeps other offline commands out.
    let directory = OfflineDirectory::take(&flags.data.directory, true)?;
    let plan = plan(&directory, flags)?;
    say(directory.title());
    say(printable(&plan.description));

    if flags.dry_run {
        say("nothing was changed (--dry-run)");
        return Ok(());
    }
    if !flags.yes {
        confirm()?;
    }

    let copy = copy::make(&directory.path)?;
    say(format_args!(
        "the data as they were are in {}",
        copy.display()
    ));

    let done = (plan.action)(&directory)?;
    say(format_args!(
        "{done}. If all is well, delete the copy. To undo it, put its parts back in the place of log, state and stores"
    ));
    Ok(())
}

/// Plans the one repair that the flags choose, without changing anything. Only `--rebuild-shard` is for a cluster's
/// node.
fn plan(directory: &OfflineDirectory, flags: &RepairFlags) -> Result<Plan, RepairError> {
    let Repairs {
        accept_loss,
        rebuild_lists,
        rebuild_shard,
        drop_workflow,
    } = &flags.what;
    if let Some(group) = rebuild_shard {
        return plan_rebuild_shard(directory, *group);
    }

    // The other repairs change rows outside the log, so replicas would diverge.
    if !directory.is_single() {
        return Err(RepairError::NeedsSingleNode {
            name: directory.identity.name.clone(),
        });
    }

    if *accept_loss {
        plan_accept_loss(directory)
    } else if *rebuild_lists {
        plan_rebuild_lists(directory)
    } else if !drop_workflow.is_empty() {
        plan_drop_workflows(directory, &flags.namespace, drop_workflow)
    } else {
        Err(RepairError::NoRepairChosen)
    }
}

/// Plans `--accept-loss`: the node gives up the lost end of its log, and goes on from its state.
fn plan_accept_loss(directory: &OfflineDirectory) -> Result<Plan, RepairError> {
    let place = stores::place(&directory.path);
    let lost = describe_loss(directory, &place)?;
    check_state_reaches_log(directory, &place)?;

    let when = directory
        .last_synced()
        .map(|at| format!(" Its last change was at {at}."))
        .unwrap_or_default();
    Ok(Plan {
        description: format!(
            "{lost}.{when}\nWhat these changes were is gone: workflows go back to what they were before, and what clients and workers were told \
             since then did not happen. Activities may run again."
        ),
        action: Box::new(accept_loss),
    })
}

/// Says what the log lacks. Fails if it lacks nothing.
fn describe_loss(directory: &OfflineDirectory, place: &Place) -> Result<String, RepairError> {
    if let Err(error) = place.check() {
        return Ok(error.to_string());
    }

    let log = directory.log()?;
    // The rows are read as they are stored, without the log applied to them.
    let rows = directory.rows(None)?;
    let mut short_logs = 0;
    for group in rows.groups() {
        let applied = offline::applied(rows.shard(group).applied()?)?.index;
        if applied > offline::stand(&log, group)?.last {
            short_logs += 1;
        }
    }

    if short_logs == 0 {
        return Err(RepairError::NothingLost);
    }
    Ok(format!(
        "the logs of {short_logs} groups end before their rows"
    ))
}

/// Checks that the state can be read, and that no group's log has purged entries which the state has not applied.
fn check_state_reaches_log(directory: &OfflineDirectory, place: &Place) -> Result<(), RepairError> {
    let rows = directory.rows(None)?;
    let log = match RocksLog::open_up_to_damage(&place.log, true) {
        Ok(log) => log,
        // If the whole log is lost, the node goes on from its state alone.
        Err(StorageError::Lost(_)) => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    for group in rows.groups() {
        let applied = offline::applied(rows.shard(group).applied()?)?.index;
        if applied < offline::stand(&log, group)?.purged {
            return Err(RepairError::StateOlderThanLog { group });
        }
    }
    Ok(())
}

/// Makes each group's log fit its state again, so that the node starts.
fn accept_loss(directory: &OfflineDirectory) -> Result<String, RepairError> {
    let place = stores::place(&directory.path);
    fs::create_dir_all(&place.log)?;
    let log = RocksLog::open_up_to_damage(&place.log, false)?;
    let state: Arc<dyn StateStore> = Arc::new(RocksState::open(&place.state)?);

    let rows = directory.rows(None)?;
    for group in rows.groups() {
        let position = Shard::new(group, Arc::clone(&state)).applied()?;
        offline::go_on_from_state(&log, group, directory.identity.node_id, position)?;
    }

    forget_pair(&place)?;
    Ok("the node starts again with what is left".into())
}

/// Returns a sentence on the settings that a rewrite of the state would lose, if there are any.
fn lost_settings(rows: &Rows) -> Option<String> {
    Some(format!(
        " Some {} are lost: set them again.",
        rows.damaged_settings()?
    ))
}

/// Plans `--rebuild-lists`: in place if all rows can be read, and otherwise by writing a new state.
fn plan_rebuild_lists(directory: &OfflineDirectory) -> Result<Plan, RepairError> {
    let log = directory.log()?;
    let rows = directory.rows(Some(&log as &dyn LogStore))?;
    let groups = rows.groups();
    // A group is behind if its log could not be applied to the end.
    let is_damaged =
        !rows.behind.is_empty() || groups.clone().any(|group| !rows.shard(group).is_whole());

    Ok(Plan {
        description: format!(
            "Lists, counts and filters are made again from the workflows.{}",
            lost_settings(&rows).unwrap_or(" Nothing is lost.".into())
        ),
        action: Box::new(move |directory| {
            if is_damaged {
                rewrite(directory, &[])
            } else {
                rebuild_lists(directory, groups)
            }
        }),
    })
}

fn rebuild_lists(
    directory: &OfflineDirectory,
    groups: RangeInclusive<u32>,
) -> Result<String, RepairError> {
    let state = open_caught_up_state(directory)?;

    let mut row_count = 0;
    for group in groups {
        row_count += Shard::new(group, Arc::clone(&state)).rebuild_lists()?;
    }
    Ok(format!("{} rows of lists were made", number(row_count)))
}

/// Opens the state for writing, and applies the rest of the log to it. An entry that was applied after the repair
/// would meet rows that it does not expect.
fn open_caught_up_state(directory: &OfflineDirectory) -> Result<Arc<dyn StateStore>, RepairError> {
    let place = stores::place(&directory.path);
    let log = directory.log()?;
    let state: Arc<dyn StateStore> = Arc::new(RocksState::open(&place.state)?);

    let (_, behind) = catch_up(&state, &log, directory.identity.shards)?;
    match behind.into_iter().next() {
        Some((_, error)) => Err(error.into()),
        None => Ok(state),
    }
}

/// Plans `--drop-workflow`: in place if the workflows' rows can be read, and otherwise by writing a new state.
fn plan_drop_workflows(
    directory: &OfflineDirectory,
    namespace: &str,
    workflow_ids: &[String],
) -> Result<Plan, RepairError> {
    let log = directory.log()?;
    let rows = directory.rows(Some(&log as &dyn LogStore))?;
    let namespace_id = rows.namespace(namespace)?.id;

    // Log entries about a damaged workflow cannot be applied, which leaves its group behind.
    let mut is_damaged = !rows.behind.is_empty();
    let mut dropped = Vec::new();
    let mut row_count = 0;
    for workflow_id in workflow_ids {
        let entity = EntityKey {
            namespace_id: namespace_id.clone(),
            workflow_id: workflow_id.clone(),
        };
        let group = rows
            .placement
            .group_of(Slot::of(&namespace_id, workflow_id).get());

        let earlier_rows = row_count;
        match rows.shard(group).rows_of(&entity, &mut |_| row_count += 1) {
            Ok(()) if row_count == earlier_rows => {
                return Err(RepairError::NoWorkflow {
                    namespace: namespace.to_owned(),
                    workflow_id: workflow_id.clone(),
                });
            }
            Ok(()) => {}
            Err(_) => is_damaged = true,
        }
        dropped.push(DroppedWorkflow { group, entity });
    }

    let unreadable = if is_damaged {
        ", and what cannot be read"
    } else {
        ""
    };
    Ok(Plan {
        description: format!(
            "From namespace {namespace} these workflows are removed with all of their runs and histories ({} rows{unreadable}): {}. \
             A parent that waits for one of them will wait for ever.{}",
            number(row_count),
            workflow_ids.join(", "),
            lost_settings(&rows)
                .filter(|_| is_damaged)
                .unwrap_or_default()
        ),
        action: Box::new(move |directory| {
            if is_damaged {
                return rewrite(directory, &dropped);
            }

            let state = open_caught_up_state(directory)?;
            drop_workflows(&state, &dropped)?;
            Ok("the workflows were removed".into())
        }),
    })
}

fn drop_workflows(
    state: &Arc<dyn StateStore>,
    dropped: &[DroppedWorkflow],
) -> Result<(), StorageError> {
    for DroppedWorkflow { group, entity } in dropped {
        Shard::new(*group, Arc::clone(state)).drop_entity(entity)?;
    }
    Ok(())
}

/// Replaces the state by a new one without the dropped workflows. In the old one the damage would stay, and stop the
/// node when RocksDB comes upon it.
fn rewrite(
    directory: &OfflineDirectory,
    dropped: &[DroppedWorkflow],
) -> Result<String, RepairError> {
    let place = stores::place(&directory.path);
    let new_state = directory.path.join("state.new");

    // An interrupted repair may have left one.
    let _removed = fs::remove_dir_all(&new_state);
    let row_count = match salvage(directory, dropped, &new_state) {
        Ok(row_count) => row_count,
        Err(error) => {
            let _removed = fs::remove_dir_all(&new_state);
            return Err(error.into());
        }
    };

    // The old state is still in the copy that was made before the repair.
    fs::remove_dir_all(&place.state)?;
    fs::rename(&new_state, &place.state)?;
    // The directory records which log and state belong together. The next start records the new pair.
    forget_pair(&place)?;

    let dropped = if dropped.is_empty() {
        ""
    } else {
        "the workflows were removed, and "
    };
    Ok(format!(
        "{dropped}{} rows were written anew, and the lists made from them",
        number(row_count)
    ))
}

/// Copies the readable rows into a new state at `path`, and returns their number. Fails unless the new state can apply
/// the whole log and then passes an audit.
fn salvage(
    directory: &OfflineDirectory,
    dropped: &[DroppedWorkflow],
    path: &Path,
) -> Result<u64, SalvageError> {
    // The rows are read as they are stored. The log is applied to the new state below.
    let old = directory.rows(None)?;
    let state: Arc<dyn StateStore> = Arc::new(RocksState::open(path)?);
    let mut row_count = 0;
    for group in old.groups() {
        row_count += old.shard(group).salvage(&state)?;
    }

    // The workflows are dropped twice: before the log is applied, since it may change them, and afterwards, since it
    // may start them again.
    drop_workflows(&state, dropped).map_err(SalvageError::Drop)?;
    let log = directory.log()?;
    let (placement, behind) = catch_up(&state, &log, directory.identity.shards)?;
    if let Some((_, error)) = behind.into_iter().next() {
        return Err(error.into());
    }
    drop_workflows(&state, dropped).map_err(SalvageError::Drop)?;

    for group in METADATA_GROUP..=placement.shards() {
        let mut audit = Shard::new(group, Arc::clone(&state)).audit(&mut |_| {});
        // Lost messages are repaired in the running server, so they must not keep it from starting.
        audit.forget(&[About::Messages]);
        if let Some((_, reason)) = audit.problems.into_iter().next() {
            return Err(SalvageError::Audit { reason });
        }
    }

    Ok(row_count)
}

/// Removes the record of which stores belong together. The next start writes it anew.
fn forget_pair(place: &Place) -> io::Result<()> {
    match fs::remove_file(&place.pair) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Plans `--rebuild-shard`: marks a replica, so that the node fetches it from the other nodes at its next start.
fn plan_rebuild_shard(directory: &OfflineDirectory, group: u32) -> Result<Plan, RepairError> {
    if directory.is_single() {
        return Err(RepairError::NeedsCluster);
    }
    let groups = directory.rows(None)?.groups();
    if !groups.contains(&group) {
        return Err(RepairError::NoShard {
            group,
            last: *groups.end(),
        });
    }

    Ok(Plan {
        description: format!(
            "Shard {group} comes from the other nodes when this one runs again. Nothing is lost as long as they have it."
        ),
        action: Box::new(move |directory| {
            let place = stores::place(&directory.path);
            let state: Arc<dyn StateStore> = Arc::new(RocksState::open(&place.state)?);
            let range = range_of(&Shard::new(group, state));

            offline::request_rebuild(group, &range, "an operator has asked for it")?;
            Ok(format!("shard {group} is rebuilt at the next start"))
        }),
    })
}
