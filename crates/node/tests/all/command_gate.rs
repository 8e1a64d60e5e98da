//! Plays the table of admission: a node is brought into each condition, and is sent a command of each kind.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::command_gate::{CommandKind, Condition, Verdict};
use mainstay_api::log::{self, Command, activity_target::Target, command::Op, put_access::Row};
use mainstay_api::record::{
    ArchiveRecord, BackupRecord, FenceRecord, KeyRecord, MigrationRecord, NamespaceRecord,
    RestoredRecord, SlotsLeft, fence_record, migration_record,
};
use mainstay_api::temporal::batch::v1::BatchOperationTermination;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_node::{ArchiveLease, Config, Node, Service, Stores};
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_storage::{Budget, MemoryLog, MemoryState, StateBatch, StateStore};

use crate::cluster::{Cluster, execute, execution, namespace, queue, start_workflow};
use crate::host::{self, Rt};

use CommandKind as K;
use Condition as C;

const KINDS: [CommandKind; 10] = [
    K::Call,
    K::Work,
    K::Dispatch,
    K::Steer,
    K::Stop,
    K::Report,
    K::Cleanup,
    K::Archive,
    K::Access,
    K::Upkeep,
];

/// What callers see, in the order of [`KINDS`]: `+` runs, `-` is refused with this text, `w` waits. A worker cannot tell a refusal from a
/// wait, since its poll just gets no task. Where the size matters, the four kinds from `Work` to `Report` that carry data are large, and
/// so is `Cleanup`.
#[rustfmt::skip]
const TABLE: [(Option<Condition>, &str, &str); 15] = [
    (None,                          "+ + + + + + + + + +", ""),
    (Some(C::Draining),             "- - - - + + + - + +", "a switchover is in progress"),
    (Some(C::Fenced),               "- - - - - - - - - +", "a switchover is in progress"),
    (Some(C::Superseded),           "- - - - - - - - + +", "its standby was promoted"),
    (Some(C::LeaseExpired),         "- - - - - - - + + +", "its lease has expired"),
    (Some(C::MetadataBehind),       "- - - - - - - + + +", "has yet to learn"),
    (Some(C::PromotionUnchecked),   "- - - - - - - + + +", "a standby may have been promoted"),
    (Some(C::Restored),             "- - - + + - - + + +", "was restored from a backup"),
    (Some(C::NamespaceHeld),        "- - - - - - - + + +", "namespace default is held"),
    (Some(C::SlotFrozen),           "w w - w w w w + + +", ""),
    (Some(C::DiskFull),             "+ - - - + + + + + +", "disk is full"),
    // These two come only on top of a full disk.
    (Some(C::LargeWorkOnFullDisk),  "+ - - - + + + + + +", "disk is full"),
    (Some(C::LargeResultInReserve), "+ - - - - - + + + +", "disk is full"),
    (Some(C::DiskExhausted),        "+ - - - - - - - - -", "disk is full"),
    (Some(C::MemoryShort),          "+ w + w w w w + + +", ""),
];

/// A command that has no outcome after this time waits.
const WAITS_AFTER: Duration = Duration::from_secs(3);
const LARGE_BYTES: usize = 100 << 10;
/// The size of the node's disk.
const DISK_BYTES: u64 = 64 << 20;

fn config() -> Config {
    Config {
        cluster_id: "c".into(),
        shards: 1,
        ..Config::default()
    }
}

/// A node with a workflow whose task waits for a worker, in this condition as far as its start decides.
async fn start_in(condition: Option<Condition>) -> Node<Rt> {
    let stores = Stores {
        log: Arc::<MemoryLog>::default(),
        state: Arc::new(MemoryState::with_limit(DISK_BYTES)),
    };
    let node = host::start(config(), stores.clone()).await.expect("starts");
    start_workflow(&node, "has-a-task").await;
    node.stop().await;

    if condition == Some(C::Restored) {
        let shard = Shard::new(METADATA_GROUP, Arc::clone(&stores.state));
        let (key, value) = shard
            .restored_row(RestoredRecord::default())
            .expect("reads");
        let mut batch = StateBatch::new();
        batch.put(key, value);
        StateStore::write(&*stores.state, batch).expect("writes");
    }

    // Results may use the reserve down to 5/8 of it, and deletions down to 1/16.
    let reserve_bytes = match condition {
        Some(C::DiskFull | C::LargeWorkOnFullDisk) => DISK_BYTES,
        Some(C::LargeResultInReserve) => 2 * DISK_BYTES,
        Some(C::DiskExhausted) => 32 * DISK_BYTES,
        _ => 0,
    };
    let config = Config {
        budget: Budget {
            max_bytes: None,
            reserve_bytes,
        },
        awaits_promotion_check: condition == Some(C::PromotionUnchecked),
        ..config()
    };
    host::start(config, stores).await.expect("starts again")
}

/// Brings about what a running node can get into. The condition lasts while the result is kept.
async fn bring_about(node: &Node<Rt>, condition: Condition) -> Vec<mainstay_runtime::Reservation> {
    let fence = async |phase: fence_record::Phase| {
        let fence = FenceRecord {
            phase: phase as i32,
            drain_ms: 3_600_000,
            ..FenceRecord::default()
        };
        node.replace_fence(0, fence).await.expect("is fenced");
    };

    match condition {
        C::Draining => fence(fence_record::Phase::Draining).await,
        C::Fenced => fence(fence_record::Phase::Fenced).await,
        C::Superseded => fence(fence_record::Phase::Superseded).await,
        C::LeaseExpired => node.extend_archive_lease(ArchiveLease::default()),
        C::MetadataBehind => {
            let copy = FenceRecord {
                epoch: 1,
                ..FenceRecord::default()
            };
            execute(node, "", Op::PutFence(copy)).await;
        }
        C::NamespaceHeld => {
            let migration = MigrationRecord {
                version: 1,
                phase: migration_record::Phase::Copying as i32,
                ..MigrationRecord::default()
            };
            let held = NamespaceRecord {
                migration: Some(Box::new(migration)),
                ..NamespaceRecord::clone(&namespace(node))
            };
            node.put_namespace(held).await.expect("is held");
        }
        C::SlotFrozen => {
            let slots = Some(SlotsLeft {
                target: 2,
                to: 16_384,
                ..SlotsLeft::default()
            });
            execute(node, "", Op::HoldSlots(log::HoldSlots { slots })).await;
        }
        C::MemoryShort => {
            let share = &node.resources().proposals;
            return ["a", "b"]
                .map(|tenant| share.force(tenant, share.capacity()))
                .into();
        }
        C::PromotionUnchecked
        | C::Restored
        | C::DiskFull
        | C::LargeWorkOnFullDisk
        | C::LargeResultInReserve
        | C::DiskExhausted => {}
    }
    Vec::new()
}

/// Sends a command of this kind. Most concern a workflow that does not exist, which only running them finds out.
async fn send(node: &Node<Rt>, kind: CommandKind, padding: &str) -> Result<(), Error> {
    let identity = padding.to_owned();
    let workflow_execution = Some(execution("absent"));
    let mut workflow_id = "absent".to_owned();

    let op = match kind {
        K::Call => {
            let request = api::QueryWorkflowRequest {
                execution: workflow_execution,
                ..Default::default()
            };
            return node
                .query(namespace(node), request, WAITS_AFTER * 2)
                .await
                .map(drop);
        }
        K::Dispatch => {
            let request = api::PollWorkflowTaskQueueRequest {
                task_queue: queue(),
                ..Default::default()
            };
            let task = node.poll_workflow_task(namespace(node), request, WAITS_AFTER * 2);
            return match task.await {
                Ok(Some(_)) => Ok(()),
                _ => std::future::pending().await,
            };
        }
        K::Archive => return node.put_archive(ArchiveRecord::default()).await.map(drop),
        K::Access => {
            let key = KeyRecord {
                id: "k".into(),
                name: "k".into(),
                ..KeyRecord::default()
            };
            let row = Some(Row::Key(key));
            return node.put_access(log::PutAccess { row }).await.map(drop);
        }
        K::Upkeep => {
            let backup = BackupRecord {
                taken_ns: 1,
                ..BackupRecord::default()
            };
            return node.report_backup(backup).await;
        }
        K::Work => Op::SignalWorkflow(api::SignalWorkflowExecutionRequest {
            workflow_execution,
            identity,
            ..Default::default()
        }),
        K::Steer => Op::RequestCancel(api::RequestCancelWorkflowExecutionRequest {
            workflow_execution,
            identity,
            ..Default::default()
        }),
        K::Stop => Op::Terminate(api::TerminateWorkflowExecutionRequest {
            workflow_execution,
            identity,
            ..Default::default()
        }),
        K::Report => Op::CompleteActivity(log::CompleteActivity {
            target: Some(log::ActivityTarget {
                target: Some(Target::ById(log::ActivityById::default())),
            }),
            identity,
            ..Default::default()
        }),
        K::Cleanup => {
            workflow_id = EntityKind::BatchJob.entity_id("job");
            Op::StartBatch(api::StartBatchOperationRequest {
                job_id: "job".into(),
                visibility_query: "WorkflowId = 'absent'".into(),
                operation: Some(Operation::TerminationOperation(BatchOperationTermination {
                    identity,
                    ..Default::default()
                })),
                ..Default::default()
            })
        }
    };
    let command = Command {
        namespace_id: namespace(node).id.clone(),
        workflow_id,
        op: Some(op),
        ..Command::default()
    };
    node.execute(command).await.map(drop)
}

/// One row of [`TABLE`] as the node plays it.
async fn play(condition: Option<Condition>, refusal: &str) -> String {
    let node = start_in(condition).await;
    let _lasting = match condition {
        Some(condition) => bring_about(&node, condition).await,
        None => Vec::new(),
    };
    let is_large = matches!(
        condition,
        Some(C::LargeWorkOnFullDisk | C::LargeResultInReserve | C::MemoryShort)
    );
    let padding = "x".repeat(if is_large { LARGE_BYTES } else { 1 });

    let cell =
        async |kind| match tokio::time::timeout(WAITS_AFTER, send(&node, kind, &padding)).await {
            Ok(Ok(()) | Err(Error::NotFound(_))) => "+".to_owned(),
            Ok(Err(error)) if !refusal.is_empty() && error.to_string().contains(refusal) => {
                "-".to_owned()
            }
            Ok(Err(error)) => format!("({error:?})"),
            Err(_) if kind == K::Dispatch => "-".to_owned(),
            Err(_) => "w".to_owned(),
        };
    let cells = join_all(KINDS.map(cell)).await;
    node.stop().await;
    cells.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_command_in_every_condition() {
    let played = join_all(TABLE.map(|(condition, _, refusal)| play(condition, refusal))).await;
    let wrong: Vec<_> = TABLE
        .iter()
        .zip(&played)
        .filter(|((_, expected, _), played)| expected != played)
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");

    // The product's table must say what was seen, also in the rows that apply and the search for the leader enforce.
    for (condition, cells, _) in TABLE {
        let Some(condition) = condition else { continue };
        let is_on_full_disk = matches!(condition, C::LargeWorkOnFullDisk | C::LargeResultInReserve);
        for (kind, cell) in KINDS.into_iter().zip(cells.split(' ')) {
            let stays_small = matches!(kind, K::Dispatch | K::Archive | K::Access | K::Upkeep);
            let said = match condition.verdict(kind) {
                _ if is_on_full_disk && C::DiskFull.refuses_at_entry(kind) => "-",
                Verdict::Wait if condition == C::MemoryShort && stays_small => "+",
                Verdict::Wait if kind == K::Dispatch => "-",
                Verdict::Wait => "w",
                Verdict::Refuse | Verdict::RefuseAtEntry => "-",
                Verdict::Run => "+",
            };
            assert_eq!(said, cell, "{kind:?} in {condition:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_that_learns_of_a_hold_from_its_task_ends_empty_and_leaves_the_task() {
    let node = start_in(None).await;
    let open = namespace(&node);
    let poll = async || {
        let request = api::PollWorkflowTaskQueueRequest {
            task_queue: queue(),
            ..Default::default()
        };
        let timeout = Duration::from_secs(60);
        node.poll_workflow_task(open.clone(), request, timeout)
            .await
    };

    // The poll has read the namespace before the hold, as at a node whose metadata is behind.
    bring_about(&node, C::NamespaceHeld).await;
    assert_eq!(poll().await.map(|task| task.is_some()), Ok(false));

    let opened = NamespaceRecord {
        migration: Some(Box::new(MigrationRecord {
            version: 2,
            phase: migration_record::Phase::Open as i32,
            ..MigrationRecord::default()
        })),
        ..NamespaceRecord::clone(&namespace(&node))
    };
    node.put_namespace(opened).await.expect("is opened");
    assert_eq!(poll().await.map(|task| task.is_some()), Ok(true));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_live_node_knows_a_fence_when_its_write_returns() {
    // Followers apply an entry later than the leader, and here that takes them a while.
    let cluster = Cluster::slow(3, Duration::from_millis(5)).await;
    for (epoch, at) in (0..).zip([0, 1, 2, 0, 1, 2]) {
        let written = cluster
            .node(at)
            .replace_fence(epoch, FenceRecord::default());
        written.await.expect("is written");

        let known = [0, 1, 2].map(|at| cluster.node(at).fence().epoch);
        assert_eq!(known, [epoch + 1; 3], "written at node {at}");
    }
    cluster.stop().await;
}
