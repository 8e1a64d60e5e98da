//! Deletes what is in deleted namespaces, a little at a time, and their record at the end.
//!
//! Each shard's leader deletes what its lists show: runs, schedules, batch jobs and standalone Nexus operations. A workflow may still start until its
//! shard learns of the deletion, and below feature level 5 even later. So the record is deleted only after two passes that found
//! nothing. A pass goes on where the last one ended, because the store would have to skip the deleted rows otherwise.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, EraseEntity, EraseRuns, RemoveNamespace};
use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_api::temporal::workflowservice::v1::{
    DeleteActivityExecutionRequest, DeleteNexusOperationExecutionRequest,
};
use mainstay_base::{EntityKind, Knob, features, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::{ListPosition, ListSpace, METADATA_GROUP, Shard};
use mainstay_storage::StorageError;
use prost::Message;

use crate::leader::batch_size::BatchSize;
use crate::lists::gather;
use crate::lists::request::{ListKind, ListRequest};
use crate::node::Node;
use crate::routing::propose;
use crate::service::{EVERY_JOB, Namespace};
use crate::state::slots::Place;
use crate::unreadable;

/// How often the node looks for deleted namespaces.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("jobs delete namespace: look every", Duration::from_secs(5));

/// How many rows of one list are deleted before the next list is looked at: at least and at most.
const ROWS: Knob<[usize; 2]> = Knob::new(
    "namespace deletion: rows of a batch",
    [4, 256],
    &[[1, 1], [2, 4]],
);
/// A batch also ends with the row that reaches this size. A row can have a memo of megabytes.
const ROW_BYTES: Knob<usize> = Knob::new("namespace deletion: bytes of a batch", 4 << 20, &[2048]);
/// How many passes in a row must find nothing before a namespace's record is deleted.
const EMPTY_PASSES: u32 = 2;
const SPACES: [ListSpace; 6] = [
    ListSpace::Activities,
    ListSpace::NexusOperations,
    ListSpace::Schedules,
    ListSpace::Batches,
    ListSpace::Open,
    ListSpace::Closed,
];

/// The result of one pass over a namespace.
#[derive(Default)]
struct Pass {
    /// How many rows the replicas here have shown.
    found: usize,
    /// How many of them this node has deleted. The leaders of other shards delete their own rows.
    removed: usize,
}

/// How far the deletion of a namespace has come.
#[derive(Default)]
struct Progress {
    empty_passes: u32,
    /// Whether the positions were cleared before. Only the first time is the next pass made without a pause.
    has_started_over: bool,
    /// Up to which row this node has deleted each list of each group.
    positions: BTreeMap<(u32, ListSpace), ListPosition>,
}

/// Makes passes over the deleted namespaces, until the node stops. A pass reads one batch of each list in each shard.
/// `found` counts the rows that the replicas here show, and `removed` those that this node deletes as their leader.
/// `progress.positions` says up to which row it has deleted each list.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut progress_by_id: BTreeMap<String, Progress> = BTreeMap::new();
    let [min_rows, max_rows] = ROWS.get();
    let mut batch_size = BatchSize::new(min_rows, max_rows);

    // The loop pauses while the cluster is held, as after a restore.
    while node.until_released().await {
        let mut has_more_work = false;
        for namespace in node.state().registry.all() {
            if namespace.state() != NamespaceState::Deleted {
                continue;
            }

            let progress = progress_by_id.entry(namespace.id.clone()).or_default();
            match reclaim(&node, &namespace.id, progress, &mut batch_size).await {
                // This node has reached the end of its lists, and starts over: a row may have been added in a part that
                // it has passed, as for a run that a schedule has started.
                Ok(Pass { removed: 0, .. }) if !progress.positions.is_empty() => {
                    progress.positions.clear();
                    // Runs that wait for their callbacks are found again and again, so later restarts wait for the next look.
                    has_more_work |= !progress.has_started_over;
                    progress.has_started_over = true;
                }
                // No replica here has a row. After enough such passes the namespace's record is deleted.
                Ok(Pass { found: 0, .. }) => {
                    progress.empty_passes += 1;
                    if progress.empty_passes >= EMPTY_PASSES
                        && forget_namespace(&node, &namespace).await.is_ok()
                    {
                        progress_by_id.remove(&namespace.id);
                    }
                }
                Ok(Pass { removed, .. }) => {
                    progress.empty_passes = 0;
                    has_more_work |= removed > 0;
                }
                // The next pass finds again what could not be deleted now.
                Err(_) => *progress = Progress::default(),
            }
        }

        if !has_more_work {
            node.sleep(LOOK_EVERY.get()).await;
        }
    }
}

/// Makes one pass over a deleted namespace: it deletes one batch of each list in each shard that this node leads.
async fn reclaim<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    progress: &mut Progress,
    batch_size: &mut BatchSize,
) -> Result<Pass, Error> {
    let mut pass = Pass::default();
    let ownership = node.row_ownership();

    for group in ownership.groups() {
        for space in SPACES {
            // A node that does not lead the shard deletes nothing. It reads from the start, to see whether any row is
            // left.
            let leads = node.state().leads(group);
            let position = if leads {
                progress.positions.get(&(group, space))
            } else {
                None
            };

            let mut rows: Vec<VisibilityRecord> = Vec::new();
            let mut bytes = 0;
            let visit = &mut |row: VisibilityRecord| {
                // During a split two shards have some rows. Only the one that serves the row's slot counts it.
                if ownership.has(group, &row) {
                    bytes += row.encoded_len();
                    rows.push(row);
                }
                rows.len() < batch_size.size() && bytes < ROW_BYTES.get()
            };
            node.shard(group)?
                .list(namespace_id, space, position, visit)
                .map_err(unreadable)?;
            pass.found += rows.len();

            if leads && let Some(last) = rows.last().map(ListPosition::of) {
                pass.removed += rows.len();
                delete_rows(node, namespace_id, group, space, rows, batch_size).await?;
                progress.positions.insert((group, space), last);
            }
        }
    }
    Ok(pass)
}

/// Deletes the entities of a batch of rows, which are from one list of one shard.
async fn delete_rows<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    group: u32,
    space: ListSpace,
    mut rows: Vec<VisibilityRecord>,
    batch_size: &mut BatchSize,
) -> Result<(), Error> {
    let is_full = rows.len() >= batch_size.size();
    sometimes!(is_full, "namespace deletion: batch is full");

    if !matches!(space, ListSpace::Open | ListSpace::Closed) {
        for command in removals(namespace_id, space, &rows) {
            propose_paced(node, group, command).await?;
        }
        return Ok(());
    }

    // Only runs are removed many in one entry. It stops at a number of bytes, and the rest is proposed again. Runs that
    // wait for callbacks, or are set aside, stay until a later pass.
    loop {
        let count = rows.len();
        for command in removals(namespace_id, space, &rows) {
            let took = propose_paced(node, group, command).await?;
            // The batch size adapts to how long a full batch takes.
            if count >= batch_size.size() {
                batch_size.took(took);
            }
        }

        rows = with_runs(node.shard(group)?, namespace_id, rows).map_err(unreadable)?;
        if rows.is_empty() || rows.len() == count {
            return Ok(());
        }
    }
}

/// Returns the rows whose runs still exist.
fn with_runs(
    shard: &Shard,
    namespace_id: &str,
    rows: Vec<VisibilityRecord>,
) -> Result<Vec<VisibilityRecord>, StorageError> {
    let mut remaining = Vec::new();
    for row in rows {
        let entity = EntityKey {
            namespace_id: namespace_id.into(),
            workflow_id: row.workflow_id.clone(),
        };
        if let Ok(run) = row.run_id.parse()
            && shard.run(&entity, run)?.is_some()
        {
            remaining.push(row);
        }
    }
    Ok(remaining)
}

/// Proposes a removal, and returns how long that took. An equally long pause leaves half of the shard's time to other work.
async fn propose_paced<R: Runtime>(
    node: &Node<R>,
    group: u32,
    command: Command,
) -> Result<Duration, Error> {
    let began = R::Instant::now();
    let entity = EntityKey::of(&command);
    // A command that erases many runs names no workflow, so it is routed by the shard's number.
    let place = if entity.workflow_id.is_empty() {
        Place::Group(group)
    } else {
        Place::of(&entity)
    };
    propose::propose(node, place, command).await?;

    let took = R::Instant::now() - began;
    node.sleep(took).await;
    Ok(took)
}

/// Deletes the record of an empty namespace, in every shard and then in the metadata group.
/// It does nothing unless this node leads the metadata group, and fails if any shard still lists something.
async fn forget_namespace<R: Runtime>(node: &Node<R>, namespace: &Namespace) -> Result<(), Error> {
    if !node.state().leads(METADATA_GROUP) {
        return Ok(());
    }

    // A shard that knows of the deletion takes no more starts, so lists that are empty after this stay empty.
    for group in 1..node.group_count() {
        propose::propose(node, group, propose::put(namespace)).await?;
    }

    // This node may lack replicas of some shards, so it asks all shards.
    let mut lists = vec![
        (ListKind::Workflows, ""),
        (ListKind::Schedules, ""),
        (ListKind::Batches, EVERY_JOB),
    ];
    if node.level().now() >= features::NEXUS {
        lists.push((ListKind::NexusOperations, ""));
    }
    if node.level().now() >= features::STANDALONE_ACTIVITIES {
        lists.push((ListKind::Activities, ""));
    }
    for (kind, filter) in lists {
        let first_row = ListRequest::new(namespace, kind, filter).page(1, Vec::new());
        let left = gather::gather_rows(node, first_row).await?;
        if !left.rows.is_empty() || !left.token.is_empty() {
            return Err(Error::FailedPrecondition(
                "something is left in another shard".into(),
            ));
        }
    }

    let remove = || Command {
        op: Some(Op::RemoveNamespace(RemoveNamespace {
            namespace_id: namespace.id.clone(),
        })),
        ..Command::default()
    };
    // The shards come first, wherever they are led: once the metadata group has forgotten the namespace, no node comes back to it.
    for group in 1..node.group_count() {
        propose::propose(node, group, remove()).await?;
    }
    sometimes!("namespace deletion: namespace about to be forgotten");
    propose::propose(node, METADATA_GROUP, remove())
        .await
        .map(drop)
}

/// The commands that delete what these rows show.
fn removals(namespace_id: &str, space: ListSpace, rows: &[VisibilityRecord]) -> Vec<Command> {
    let id = namespace_id.to_string();
    match space {
        ListSpace::Open | ListSpace::Closed => {
            let execution = |row: &VisibilityRecord| WorkflowExecution {
                workflow_id: row.workflow_id.clone(),
                run_id: row.run_id.clone(),
            };
            let erase = EraseRuns {
                executions: rows.iter().map(execution).collect(),
            };
            vec![Command {
                namespace_id: id,
                op: Some(Op::EraseRuns(erase)),
                ..Command::default()
            }]
        }
        ListSpace::Schedules => rows
            .iter()
            .map(|row| erase(id.clone(), row.workflow_id.clone()))
            .collect(),
        ListSpace::NexusOperations => {
            let delete = |row: &VisibilityRecord| {
                let request = DeleteNexusOperationExecutionRequest {
                    run_id: row.run_id.clone(),
                    ..Default::default()
                };
                let op = Some(Op::DeleteNexusOperation(request));
                Command {
                    namespace_id: id.clone(),
                    workflow_id: row.workflow_id.clone(),
                    op,
                    ..Command::default()
                }
            };
            rows.iter().map(delete).collect()
        }
        ListSpace::Activities => {
            let delete = |row: &VisibilityRecord| {
                let request = DeleteActivityExecutionRequest {
                    run_id: row.run_id.clone(),
                    ..Default::default()
                };
                let op = Some(Op::DeleteStandaloneActivity(request));
                Command {
                    namespace_id: id.clone(),
                    workflow_id: row.workflow_id.clone(),
                    op,
                    ..Command::default()
                }
            };
            rows.iter().map(delete).collect()
        }
        ListSpace::Batches => rows
            .iter()
            .map(|row| erase(id.clone(), EntityKind::BatchJob.entity_id(&row.workflow_id)))
            .collect(),
    }
}

fn erase(namespace_id: String, entity_id: String) -> Command {
    Command {
        namespace_id,
        workflow_id: entity_id,
        op: Some(Op::EraseEntity(EraseEntity {})),
        ..Command::default()
    }
}
