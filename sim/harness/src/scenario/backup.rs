//! Scenario `backup`: an operator creates one backup after the other while clients work and things break. Each must be
//! a consistent state of the whole cluster. In the end a new cluster is restored from one of them, and everything in it
//! completes.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::{BackupPoint, CreateBackupRequest, MissedActions, ReleaseClusterRequest};
use mainstay_api::record::RestoredRecord;
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_backup::archive::{Archive, RestorePoint, replay};
use mainstay_backup::standby::PromotionMode;
use mainstay_base::Prng;
use mainstay_consensus::rows;
use mainstay_node::FirstNode;
use mainstay_runtime::{AsyncRuntime, Instant};
use mainstay_shard::{Placement, Shard};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Crash, Disk, Handle, SimInstant, SimRuntime, draw, trace};
use mainstay_storage::StateView;
use mainstay_storage::{MemoryState, StateBatch, StateStore};

use crate::client::{
    CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, call, insist, passing, task_queue,
};
use crate::fault::Fault;
use crate::ledger::Ledger;
use crate::oracle::{restore_points, state_follows_history};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::worker;
use crate::world::World;
use crate::world::standby::Site;

/// The number of the new cluster's node, which also gives its address.
const NUMBER: u8 = 99;
/// A node that is alone has this id.
const NODE_ID: u64 = 1;

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    // Of five nodes none has replicas of all shards.
    let nodes = [1, 3, 3, 5][prng.below(4) as usize];
    let span = Duration::from_secs(15);
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    let count = prng.below(6);
    shape.faults = Fault::draw(prng, count, nodes, span);
    if prng.below(2) == 0 {
        shape.split(prng, nodes, span);
    }
    if prng.below(2) == 0 {
        shape.purge(prng);
    }
    shape.backups = Some(span);
    shape
}

/// A backup that arrived whole.
pub struct Copy {
    pub(crate) point: BackupPoint,
    pub(crate) state: Arc<dyn StateStore>,
    /// What had been acknowledged when it was asked for.
    pub(crate) promised: Arc<Ledger>,
}

/// What a new cluster is made of.
pub enum Source<'a> {
    Copy(&'a Copy),
    /// With what had been acknowledged by the restore point.
    Archive(&'a Archive, &'a RestorePoint, Arc<Ledger>),
    /// A promoted standby, with the same.
    Standby(&'a Site, Arc<Ledger>),
}

/// Makes backups for so long, and until one has succeeded; answers the last one.
pub async fn keep_making(
    client: Client,
    ledger: Arc<Ledger>,
    disks: Vec<Arc<Disk>>,
    shards: u32,
    span: Duration,
) -> Copy {
    let (until, mut last, mut made) = (SimInstant::now() + span, None, 0);
    while SimInstant::now() < until || last.is_none() {
        SimRuntime::sleep(Duration::from_millis(draw(50..3_000))).await;
        let furthest = restore_points::furthest(&disks, shards);
        let Some(copy) = make(&client, Arc::new(ledger.lasting())).await else {
            continue;
        };
        let splits = Shard::new(0, Arc::clone(&copy.state))
            .splits()
            .expect("the splits can be read");
        state_follows_history::check_restore_point(&copy.state, &Placement::of(shards, &splits));
        restore_points::check_backup(&copy.state, &furthest);
        restore_points::check_time(&copy.point, &copy.state, Invariant::RestoreEndsInTime);
        made += 1;
        last = Some(copy);
    }
    trace::event(format!("{made} backups were made"));
    last.expect("one has succeeded")
}

/// None if it was refused, or the node died on the way.
pub(crate) async fn make(client: &Client, promised: Arc<Ledger>) -> Option<Copy> {
    // A part holds at least one row, however large.
    let mut admin = client.admin.clone().max_decoding_message_size(usize::MAX);
    let asked = SimRuntime::timeout(
        3 * CALL_TIMEOUT,
        admin.create_backup(CreateBackupRequest {}),
    )
    .await
    .ok()?;
    let mut parts = asked
        .inspect_err(|status| _ = passing("create_backup", status))
        .ok()?
        .into_inner();
    let (mut point, state) = (None, MemoryState::default());
    loop {
        let part = SimRuntime::timeout(CALL_TIMEOUT, parts.message())
            .await
            .ok()?;
        let part = part
            .inspect_err(|status| _ = passing("create_backup", status))
            .ok()??;
        if part.point.is_some() {
            point = part.point;
            continue;
        }
        if part.rows.is_empty() {
            return Some(Copy {
                point: point?,
                state: Arc::new(state),
                promised,
            });
        }
        let mut batch = StateBatch::new();
        rows(part.rows)
            .expect("rows can be read")
            .into_iter()
            .for_each(|(key, value)| batch.put(key, value));
        state.write(batch).expect("memory can be written");
    }
}

/// The old cluster is gone with all workers. A new one is made, and released.
pub async fn restore(
    old: &World,
    shape: &Shape,
    source: &Source<'_>,
    ledger: &Arc<Ledger>,
) -> World {
    let held = restore_held(old, shape, source).await;
    held.release(shape, ledger).await
}

/// A restored cluster that no operator has released yet.
pub(crate) struct HeldCluster {
    pub(crate) node: SimNode,
    config: Config,
}

/// The old cluster is gone with all workers. A new one is made, and started.
pub(crate) async fn restore_held(old: &World, shape: &Shape, source: &Source<'_>) -> HeldCluster {
    old.kill_workers();
    old.nodes
        .iter()
        .filter(|node| node.is_up())
        .for_each(|node| node.crash(Crash::Power));
    let cluster_id = "00000000-0000-4000-8000-000000000002".into();
    let cluster = Cluster::new(
        1,
        Config {
            cluster_id,
            shards: shape.shards,
            ..Config::default()
        },
    );
    let node = SimNode::boot(NUMBER, &cluster, (0, 0));
    node.crash(Crash::Process);
    let (log, state) = node.disk.open();
    let first = FirstNode {
        node: NODE_ID,
        log: &*log,
        state,
    };
    match source {
        Source::Copy(copy) => fill(first, copy),
        Source::Archive(archive, point, _) => {
            _ = replay(archive, point, first)
                .await
                .expect("the archive is whole")
        }
        Source::Standby(site, _) => {
            // Once more, on this node's log.
            site.promote_once(PromotionMode::WithoutArchive, first.log)
                .await
                .expect("a promotion can be repeated");
            let mut batch = StateBatch::new();
            let scanned = site.state.scan(&[], &[u8::MAX; 4], &mut |key, value| {
                batch.put(key, value.to_vec());
                true
            });
            scanned
                .and_then(|()| first.state.write(batch))
                .and_then(|()| first.finish())
                .expect("memory can be written");
        }
    }
    node.restart().await;
    HeldCluster {
        node,
        config: cluster.config,
    }
}

impl HeldCluster {
    /// Releases the cluster, and starts its workers.
    pub(crate) async fn release(self, shape: &Shape, ledger: &Arc<Ledger>) -> World {
        let Self { node, config } = self;
        let operator = Client::new(&[node.address], 0, "operator");
        let clients = Handle::current()
            .create_node()
            .name("clients again")
            .build_at([10, 0, 1, 4].into());
        let released = clients.spawn(async move {
            let request = ReleaseClusterRequest {
                missed: MissedActions::Run as i32,
                ..Default::default()
            };
            insist!(
                operator.admin,
                CALL_TIMEOUT,
                release_cluster,
                ReleaseClusterRequest {
                    dry_run: true,
                    ..request
                }
            )?;
            check_is_held(&operator).await;
            insist!(operator.admin, CALL_TIMEOUT, release_cluster, request)
        });
        let released = released
            .await
            .expect("the operator lives")
            .expect("the cluster is released");
        trace::event(format!("released: {released:?}"));
        let workers = worker::boot([10, 0, 1, 3].into(), &[node.address], shape.habits, ledger);
        World::of(vec![node], [workers, clients], config)
    }
}

/// The old cluster may still work, so the new one takes no work before an operator releases it.
async fn check_is_held(Client { stub, .. }: &Client) {
    let request = StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: "before-the-release".into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    };

    let mut stub = stub.clone();
    let send = |request| async move { stub.start_workflow_execution(request).await };
    let started = call(CALL_TIMEOUT, request, send).await;
    ensure(started.is_err(), Invariant::OnePrimary, || {
        "a restored cluster starts a workflow before its release".into()
    });
}

fn fill(first: FirstNode<'_>, copy: &Copy) {
    let of = RestoredRecord {
        cluster_id: copy.point.cluster_id.clone(),
        taken_ns: copy.point.taken_ns,
        ..RestoredRecord::default()
    };
    for group in &copy.point.groups {
        let (from, to) = (group.group.to_be_bytes(), (group.group + 1).to_be_bytes());
        let mut rows = Vec::new();
        let scanned = copy.state.scan(&from, &to, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec().into()));
            true
        });
        scanned
            .and_then(|()| first.take(rows))
            .expect("memory can be written");
        first
            .begin(group.group, group.applied, &of)
            .expect("the group begins");
    }
    first.finish().expect("memory can be written");
}
