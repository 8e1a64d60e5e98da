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
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::{ListPosition, ListSpace};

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
    found: usize,
    /// By this node. The leaders of other shards delete their own rows.
    removed: usize,
}

/// How far the deletion of a namespace has come.
#[derive(Default)]
struct Progress {
    empty_passes: u32,
    has_started_over: bool,
    /// Up to which row this node has deleted each list of each group.
    positions: BTreeMap<(u32, ListSpace), ListPosition>,
}

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut all: BTreeMap<String, Progress> = BTreeMap::new();
    let [least, most] = ROWS.get();
    let mut batch_size = BatchSize::new(least, most);
    while node.until_released().await {
        let mut more = false;
        let known = node.state().registry.all();
        let deleted = known
            .into_iter()
            .filter(|namespace| namespace.state() == NamespaceState::Deleted);
        for namespace in deleted {
            let id = namespace.id.clone();
            let progress = all.entry(id.clone()).or_default();
            match reclaim(&node, &id, progress, &mut batch_size).await {
                // A row may have come behind a position meanwhile, as of a run that a schedule has started.
                Ok(Pass { removed: 0, .. }) if !progress.positions.is_empty() => {
                    progress.positions.clear();
                    // Runs that wait for their callbacks are found again and again.
                    more |= !std::mem::replace(&mut progress.has_started_over, true);
                }
                Ok(Pass { found: 0, .. }) => {
                    progress.empty_passes += 1;
                    if progress.empty_passes >= EMPTY_PASSES
                        && forget_namespace(&node, &namespace).await.is_ok()
                    {
                        all.remove(&id);
                    }
                }
                Ok(Pass { removed, .. }) => {
                    progress.empty_passes = 0;
                    more |= removed > 0;
                }
                // The next pass finds again what could not be deleted now.
                Err(_) => *progress = Progress::default(),
            }
        }
        if !more {
            node.sleep(LOOK_EVERY.get()).await;
        }
    }
}

/// Deletes some of the rows of a deleted namespace.
async fn reclaim<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    progress: &mut Progress,
    batch_size: &mut BatchSize,
) -> Result<Pass, Error> {
    let mut pass = Pass::default();
    let shown = node.shown();
    for group in shown.groups() {
        for space in SPACES {
            let leads = node.state().leads(group);
            // A node that does not lead the shard deletes nothing. It reads from the start, to see whether any row is
            // left.
            let position = progress.positions.get(&(group, space)).filter(|_| leads);
            let mut rows: Vec<VisibilityRecord> = Vec::new();
            let visit = &mut |row: VisibilityRecord| {
                rows.extend(Some(row).filter(|row| shown.has(group, row)));
                rows.len() < batch_size.size()
            };
            node.shard(group)?
                .list(namespace_id, space, position, visit)
                .map_err(unreadable)?;
            pass.found += rows.len();
            let Some(last) = rows.last().filter(|_| leads).map(ListPosition::of) else {
                continue;
            };
            sometimes!(
                rows.len() >= batch_size.size(),
                "namespace deletion: batch is full"
            );
            pass.removed += rows.len();
            // All but runs are removed one by one.
            let is_whole = rows.len() >= batch_size.size()
                && matches!(space, ListSpace::Open | ListSpace::Closed);
            for command in removals(namespace_id, space, rows) {
                let began = R::Instant::now();
                let entity = EntityKey::of(&command);
                let place = if entity.workflow_id.is_empty() {
                    Place::Group(group)
                } else {
                    Place::of(&entity)
                };
                propose::propose(node, place, command).await?;
                let took = R::Instant::now() - began;
                if is_whole {
                    batch_size.took(took);
                }
                // Leaves half of the time to others.
                node.sleep(took).await;
            }
            progress.positions.insert((group, space), last);
        }
    }
    Ok(pass)
}

/// Deletes the record of an empty namespace, in every shard and then in the metadata group.
async fn forget_namespace<R: Runtime>(node: &Node<R>, namespace: &Namespace) -> Result<(), Error> {
    if !node.state().leads(METADATA_GROUP) {
        return Ok(());
    }

    // A shard that knows of the deletion takes no more starts, so lists that are empty after this stay empty.
    for group in 1..node.group_count() {
        propose::propose(node, group, propose::put(namespace)).await?;
    }

    // This node may lack replicas of some shards, so it asks all shards.
    let operations =
        (node.level().now() >= features::NEXUS).then_some((ListKind::NexusOperations, ""));
    let activities = (node.level().now() >= features::STANDALONE_ACTIVITIES)
        .then_some((ListKind::Activities, ""));
    for (lists, filter) in [
        (ListKind::Workflows, ""),
        (ListKind::Schedules, ""),
        (ListKind::Batches, EVERY_JOB),
    ]
    .into_iter()
    .chain(operations)
    .chain(activities)
    {
        let left = gather::gather_rows(
            node,
            ListRequest::new(namespace, lists, filter).page(1, Vec::new()),
        )
        .await?;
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
    // Wherever they are led: once the metadata group has forgotten the namespace, nobody comes back to it.
    for group in 1..node.group_count() {
        propose::propose(node, group, remove()).await?;
    }
    sometimes!("namespace deletion: namespace about to be forgotten");
    propose::propose(node, METADATA_GROUP, remove())
        .await
        .map(drop)
}

/// The commands that delete what these rows show.
fn removals(namespace_id: &str, space: ListSpace, rows: Vec<VisibilityRecord>) -> Vec<Command> {
    let id = namespace_id.to_string();
    match space {
        ListSpace::Open | ListSpace::Closed => {
            let execution = |row: VisibilityRecord| WorkflowExecution {
                workflow_id: row.workflow_id,
                run_id: row.run_id,
            };
            let erase = EraseRuns {
                executions: rows.into_iter().map(execution).collect(),
            };
            vec![Command {
                namespace_id: id,
                op: Some(Op::EraseRuns(erase)),
                ..Command::default()
            }]
        }
        ListSpace::Schedules => rows
            .into_iter()
            .map(|row| erase(id.clone(), row.workflow_id))
            .collect(),
        ListSpace::NexusOperations => {
            let delete = |row: VisibilityRecord| {
                let request = DeleteNexusOperationExecutionRequest {
                    run_id: row.run_id,
                    ..Default::default()
                };
                let op = Some(Op::DeleteNexusOperation(request));
                Command {
                    namespace_id: id.clone(),
                    workflow_id: row.workflow_id,
                    op,
                    ..Command::default()
                }
            };
            rows.into_iter().map(delete).collect()
        }
        ListSpace::Activities => {
            let delete = |row: VisibilityRecord| {
                let request = DeleteActivityExecutionRequest {
                    run_id: row.run_id,
                    ..Default::default()
                };
                let op = Some(Op::DeleteStandaloneActivity(request));
                Command {
                    namespace_id: id.clone(),
                    workflow_id: row.workflow_id,
                    op,
                    ..Command::default()
                }
            };
            rows.into_iter().map(delete).collect()
        }
        ListSpace::Batches => rows
            .into_iter()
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
