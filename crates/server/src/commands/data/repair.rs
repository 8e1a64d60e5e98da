//! `mainstay data repair`: runs one repair, after saying what it loses and copying the stores.

use std::fs;
use std::io::{self, BufRead, IsTerminal};
use std::path::Path;
use std::sync::Arc;

use mainstay_base::Slot;
use mainstay_consensus::offline;
use mainstay_engine::EntityKey;
use mainstay_node::range_of;
use mainstay_shard::{About, METADATA_GROUP, Shard};
use mainstay_storage::{LogStore, StateStore, StorageError};
use mainstay_storage_rocksdb::{Place, RocksLog, RocksState};

use super::findings::number;
use super::{RepairFlags, Repairs, copy};
use crate::Failure;
use crate::data_dir::offline::{OfflineDirectory, Rows, catch_up};
use crate::data_dir::stores;
use crate::output::{printable, say, tell};

/// What is to be done, and what it costs.
struct Plan {
    /// A sentence.
    loses: String,
    act: Act,
}

/// Does it, and says what was done.
type Act = Box<dyn FnOnce(&OfflineDirectory) -> Result<String, Failure>>;

pub fn run(flags: &RepairFlags) -> Result<(), Failure> {
    let held = OfflineDirectory::take(&flags.data.directory, true)?;
    let plan = plan(&held, flags)?;
    say(held.title());
    say(printable(&plan.loses));
    if flags.dry_run {
        say("nothing was changed (--dry-run)");
        return Ok(());
    }
    if !flags.yes && !agrees()? {
        return Err("nothing was changed".into());
    }
    let kept = copy::make(&held.path)?;
    say(format_args!(
        "the data as they were are in {}",
        kept.display()
    ));
    let done = (plan.act)(&held)?;
    say(format_args!(
        "{done}. If all is well, delete the copy. To undo it, put its parts back in the place of log, state and stores"
    ));
    Ok(())
}

/// Asks the operator to confirm.
pub fn agrees() -> Result<bool, Failure> {
    if !io::stdin().is_terminal() {
        return Err(
            "there is no terminal to confirm on; add --yes if this is what you want".into(),
        );
    }
    tell("Go on? Type yes:");
    let mut answer = String::new();
    io::stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(|error| error.to_string())?;
    Ok(answer.trim() == "yes")
}

fn plan(held: &OfflineDirectory, flags: &RepairFlags) -> Result<Plan, Failure> {
    let Repairs {
        accept_loss,
        rebuild_lists,
        rebuild_shard,
        drop_workflow,
    } = &flags.what;
    if let Some(group) = rebuild_shard {
        return rebuild(held, *group);
    }
    if !held.is_single() {
        let name = &held.identity.name;
        return Err(format!(
            "this is the data of {name}, a node of a cluster, whose other nodes have them too, and would differ from it for ever: \
             use --rebuild-shard, or let another node take its place: mainstay cluster replace {name} --by NEW"
        ));
    }
    match drop_workflow.as_slice() {
        _ if *accept_loss => accept(held),
        _ if *rebuild_lists => lists(held),
        [] => Err("say what is to be repaired; see --help".into()),
        workflow_ids => drop_workflows(held, &flags.namespace, workflow_ids),
    }
}

fn failed(error: StorageError) -> Failure {
    format!("this repair is not possible: {error}")
}

/// The end of the log is lost.
fn accept(held: &OfflineDirectory) -> Result<Plan, Failure> {
    let place = stores::place(&held.path);
    let lost = match place.check() {
        Err(error) => error.to_string(),
        Ok(()) => {
            let log = held.log().map_err(failed)?;
            let rows = held.rows(None).map_err(failed)?;
            let is_short = |group: u32| {
                let applied = offline::applied(rows.shard(group).applied()?)?.index;
                Ok(applied > offline::stand(&log, group)?.last)
            };
            let short: Result<Vec<u32>, StorageError> = rows
                .groups()
                .filter_map(|group| {
                    is_short(group)
                        .map(|short| short.then_some(group))
                        .transpose()
                })
                .collect();
            let short = short.map_err(failed)?;
            if short.is_empty() {
                return Err("the log lacks nothing that is known to have been in it; there is nothing to accept".into());
            }
            format!("the logs of {} groups end before their rows", short.len())
        }
    };
    // This repair needs a readable state.
    let rows = held.rows(None).map_err(failed)?;
    let log = match RocksLog::open_up_to_damage(&place.log, true) {
        Err(StorageError::Lost(_)) => None,
        log => Some(log.map_err(failed)?),
    };
    for group in rows.groups().filter(|_| log.is_some()) {
        let applied = offline::applied(rows.shard(group).applied().map_err(failed)?)
            .map_err(failed)?
            .index;
        let purged = log
            .as_ref()
            .map(|log| offline::stand(log, group))
            .transpose()
            .map_err(failed)?;
        if applied < purged.unwrap_or_default().purged {
            return Err(format!(
                "the rows of group {group} are older than the beginning of its log, so what is between them is nowhere: \
                 put the right directory `state` back, or restore a backup (`mainstay backup restore`) or a copy of the whole directory"
            ));
        }
    }
    drop(log);
    let when = held
        .last_synced()
        .map(|at| format!(" Its last change was at {at}."))
        .unwrap_or_default();
    Ok(Plan {
        loses: format!(
            "{lost}.{when}\nWhat these changes were is gone: workflows go back to what they were before, and what clients and workers were told \
             since then did not happen. Activities may run again."
        ),
        act: Box::new(go_on),
    })
}

fn go_on(held: &OfflineDirectory) -> Result<String, Failure> {
    let place = stores::place(&held.path);
    fs::create_dir_all(&place.log).map_err(|error| error.to_string())?;
    let log = RocksLog::open_up_to_damage(&place.log, false).map_err(failed)?;
    let state: Arc<dyn StateStore> = Arc::new(RocksState::open(&place.state).map_err(failed)?);
    let rows = held.rows(None).map_err(failed)?;
    for group in rows.groups() {
        let position = Shard::new(group, Arc::clone(&state))
            .applied()
            .map_err(failed)?;
        offline::go_on_from_state(&log, group, held.identity.node_id, position).map_err(failed)?;
    }
    forget_pair(&place).map_err(|error| error.to_string())?;
    Ok("the node starts again with what is left".into())
}

fn lost_settings(rows: &Rows) -> Option<String> {
    Some(format!(
        " Some {} are lost: set them again.",
        rows.damaged_settings()?
    ))
}

fn lists(held: &OfflineDirectory) -> Result<Plan, Failure> {
    let log = held.log().map_err(failed)?;
    let rows = held.rows(Some(&log as &dyn LogStore)).map_err(failed)?;
    let groups = rows.groups();
    let is_damaged =
        !rows.behind.is_empty() || groups.clone().any(|group| !rows.shard(group).is_whole());
    Ok(Plan {
        loses: format!(
            "Lists, counts and filters are made again from the workflows.{}",
            lost_settings(&rows).unwrap_or(" Nothing is lost.".into())
        ),
        act: Box::new(move |held| {
            if is_damaged {
                return rewrite(held, &DroppedWorkflows::new());
            }
            let state = caught_up(held)?;
            let mut count = 0;
            for group in groups {
                count += Shard::new(group, Arc::clone(&state))
                    .rebuild_lists()
                    .map_err(failed)?;
            }
            Ok(format!("{} rows of lists were made", number(count)))
        }),
    })
}

/// Opens the state for changes. It must have all of its log: what is applied later would meet rows that it did not
/// expect.
fn caught_up(held: &OfflineDirectory) -> Result<Arc<dyn StateStore>, Failure> {
    let place = stores::place(&held.path);
    let log = held.log().map_err(failed)?;
    let state: Arc<dyn StateStore> = Arc::new(RocksState::open(&place.state).map_err(failed)?);
    let behind = catch_up(&state, &log, held.identity.shards)
        .map_err(failed)?
        .1;
    match behind.into_iter().next() {
        Some((_, error)) => Err(failed(error)),
        None => Ok(state),
    }
}

/// Workflows with the groups that have them.
type DroppedWorkflows = Vec<(u32, EntityKey)>;

fn drop_workflows(
    held: &OfflineDirectory,
    namespace: &str,
    workflow_ids: &[String],
) -> Result<Plan, Failure> {
    let log = held.log().map_err(failed)?;
    // What the log says about a damaged workflow cannot be applied.
    let rows = held.rows(Some(&log as &dyn LogStore)).map_err(failed)?;
    let namespace_id = rows.namespace(namespace)?.id;
    let (mut dropped, mut count, mut is_damaged) =
        (DroppedWorkflows::new(), 0, !rows.behind.is_empty());
    for workflow_id in workflow_ids {
        let entity = EntityKey {
            namespace_id: namespace_id.clone(),
            workflow_id: workflow_id.clone(),
        };
        let group = rows
            .placement
            .group_of(Slot::of(&namespace_id, workflow_id).get());
        let before = count;
        match rows.shard(group).rows_of(&entity, &mut |_| count += 1) {
            Ok(()) if count == before => {
                return Err(format!(
                    "namespace {namespace} has no workflow {workflow_id} in this directory"
                ));
            }
            Ok(()) => {}
            Err(_) => is_damaged = true,
        }
        dropped.push((group, entity));
    }
    let unreadable = if is_damaged {
        ", and what cannot be read"
    } else {
        ""
    };
    Ok(Plan {
        loses: format!(
            "From namespace {namespace} these workflows are removed with all of their runs and histories ({} rows{unreadable}): {}. \
             A parent that waits for one of them will wait for ever.{}",
            number(count),
            workflow_ids.join(", "),
            lost_settings(&rows)
                .filter(|_| is_damaged)
                .unwrap_or_default()
        ),
        act: Box::new(move |held| {
            if is_damaged {
                return rewrite(held, &dropped);
            }
            let state = caught_up(held)?;
            drop_all(&state, &dropped)?;
            Ok("the workflows were removed".into())
        }),
    })
}

fn drop_all(state: &Arc<dyn StateStore>, dropped: &DroppedWorkflows) -> Result<(), Failure> {
    dropped
        .iter()
        .try_for_each(|(group, entity)| Shard::new(*group, Arc::clone(state)).drop_entity(entity))
        .map_err(failed)
}

/// Writes a new state without the dropped workflows. In the old one the damage would stay, and stop the node when
/// RocksDB comes upon it.
fn rewrite(held: &OfflineDirectory, dropped: &DroppedWorkflows) -> Result<String, Failure> {
    let place = stores::place(&held.path);
    let new = held.path.join("state.new");
    // Of a repair that was interrupted.
    let _left = fs::remove_dir_all(&new);
    let count = match salvage(held, dropped, &new) {
        Ok(count) => count,
        Err(error) => {
            let _removed = fs::remove_dir_all(&new);
            return Err(format!(
                "nothing was changed, since more is damaged ({error}). All workflows that `mainstay data check` names must go together; \
                 if that does not help, only a backup helps (`mainstay backup restore`), or a copy of the directory"
            ));
        }
    };
    // The copy that was made before has the old one.
    let swap = fs::remove_dir_all(&place.state).and_then(|()| fs::rename(&new, &place.state));
    swap.and_then(|()| forget_pair(&place))
        .map_err(|error| error.to_string())?;
    let dropped = if dropped.is_empty() {
        ""
    } else {
        "the workflows were removed, and "
    };
    Ok(format!(
        "{dropped}{} rows were written anew, and the lists made from them",
        number(count)
    ))
}

/// Fills a new state with what is left. It is as sound as any other, or this fails.
fn salvage(
    held: &OfflineDirectory,
    dropped: &DroppedWorkflows,
    new: &Path,
) -> Result<u64, Failure> {
    let old = held.rows(None).map_err(|error| error.to_string())?;
    let state: Arc<dyn StateStore> =
        Arc::new(RocksState::open(new).map_err(|error| error.to_string())?);
    let mut count = 0;
    for group in old.groups() {
        count += old
            .shard(group)
            .salvage(&state)
            .map_err(|error| error.to_string())?;
    }
    // Before the log is applied, since it may change them, and after it, since it may start them again.
    drop_all(&state, dropped)?;
    let log = held.log().map_err(|error| error.to_string())?;
    let (placement, behind) =
        catch_up(&state, &log, held.identity.shards).map_err(|error| error.to_string())?;
    if let Some((_, error)) = behind.into_iter().next() {
        return Err(error.to_string());
    }
    drop_all(&state, dropped)?;
    for group in METADATA_GROUP..=placement.shards() {
        let mut found = Shard::new(group, Arc::clone(&state)).audit(&mut |_| {});
        // These are repaired in the running server, so they must not keep it from starting.
        found.forget(&[About::Messages]);
        if let Some((_, problem)) = found.problems.into_iter().next() {
            return Err(problem);
        }
    }
    Ok(count)
}

/// The next start notes anew which stores belong together.
fn forget_pair(place: &Place) -> io::Result<()> {
    match fs::remove_file(&place.pair) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn rebuild(held: &OfflineDirectory, group: u32) -> Result<Plan, Failure> {
    if held.is_single() {
        return Err(
            "this is the data of a single node, and nobody else has its shards: restore a backup (`mainstay backup restore`) or a copy of the directory"
                .into(),
        );
    }
    let groups = held.rows(None).map_err(failed)?.groups();
    if !groups.contains(&group) {
        return Err(format!(
            "there is no shard {group}; the last one is {}",
            groups.end()
        ));
    }
    Ok(Plan {
        loses: format!(
            "Shard {group} comes from the other nodes when this one runs again. Nothing is lost as long as they have it."
        ),
        act: Box::new(move |held| {
            let state: Arc<dyn StateStore> =
                Arc::new(RocksState::open(&stores::place(&held.path).state).map_err(failed)?);
            let range = range_of(&Shard::new(group, state));
            offline::request_rebuild(group, &range, "an operator has asked for it")
                .map_err(failed)?;
            Ok(format!("shard {group} is rebuilt at the next start"))
        }),
    })
}
