//! The lease on the archive, in half of the runs in which a standby takes over. The primary must work while any of its nodes reaches the
//! bucket, must stop when none does, and must have stopped by the time a promotion returns. That holds also for a node that has missed
//! the beginning of the lease.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use mainstay_api::admin::{GetClusterStatusRequest, PutArchiveRequest};
use mainstay_api::record::ArchiveRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::SignalWorkflowExecutionRequest;
use mainstay_backup::archive::Archive;
use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use tonic::Code;

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, call, insist};
use crate::violation::{Invariant, ensure, violated};
use crate::world::fence::contract::{Contract, Promise};
use crate::world::fence::operate;
use crate::world::fence::straggler::Straggler;
use crate::world::{World, membership};

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// A node that reaches the bucket, or a peer that does, has a lease again within this time.
const RESUMES_WITHIN: Duration = Duration::from_secs(30);
/// How long a split may keep the lease from the archive before the straggler comes back.
const SPLIT_PATIENCE: Duration = Duration::from_secs(30);
/// For clocks that drift, and for nodes that learn of a new lease late.
const SLACK: Duration = Duration::from_secs(3);

/// The lease of a run's primary.
pub(super) struct Lease {
    duration: Duration,
    /// Holds all that the primary commits against the lease.
    pub(super) contract: Contract,
}

impl Lease {
    /// Perhaps gives the cluster a lease. Returns when the archive says so.
    pub(super) async fn draw(world: &World, archive: &Archive) -> Option<Self> {
        let lease_s = draw(5..10);
        if draw(0..2) == 0 {
            return None;
        }

        let mut straggler = None;
        if draw(0..2) == 0 {
            membership::await_full_voters(world, 0).await;
            straggler = Straggler::begin(world).await;
        }
        if !operate(world, "the lease", |it| configure(it, lease_s)).await {
            if let Some(straggler) = straggler {
                straggler.end().await;
            }
            return None;
        }

        let is_archived = async || {
            let end = archive.end().await.ok().flatten();
            end.is_some_and(|end| end.lease_s == Some(lease_s))
        };
        let configured_at = trace::now();
        while !is_archived().await {
            SimRuntime::sleep(LOOK_EVERY).await;

            // The straggler does not know a split's new shard, and its partner may be cut off. That shard then has no quorum, so
            // the cluster can create no restore point.
            let is_held_up_by_split =
                trace::now() > configured_at + SPLIT_PATIENCE && world.is_split_under_way();
            if let Some(straggler) = straggler.take_if(|_| is_held_up_by_split) {
                straggler.end().await;
            }
        }

        let lease = Self {
            duration: Duration::from_secs(lease_s),
            contract: Contract::watch(world),
        };
        lease.contract.expect(Promise::Lease(lease.duration));
        if let Some(straggler) = straggler {
            lease.check_straggler(world, straggler).await;
        }
        Some(lease)
    }

    /// Lets the lease expire, and then gives a node that knows nothing of it the chance to lead shards and to take commands.
    async fn check_straggler(&self, world: &World, mut straggler: Straggler<'_>) {
        cut_off_primary(world);
        SimRuntime::sleep(self.duration + SLACK).await;

        let node = straggler.node;
        let probe = async {
            loop {
                works(world, node).await;
                SimRuntime::sleep(LOOK_EVERY).await;
            }
        };
        select(pin!(straggler.contend()), pin!(probe)).await;
        self.contract.check();

        straggler.end().await;
        reconnect(world);
        await_work(world, node, "although the bucket is back").await;
    }

    /// Cuts one node or all of them off from the bucket for longer than the lease, and connects them again.
    pub(super) async fn check_outage(&self, world: &World) {
        let members = running_members(world);
        let Some(&node) = members.get(draw(0..members.len().max(1) as u64) as usize) else {
            return;
        };
        let cuts_one = members.len() > 1 && draw(0..2) == 0;
        if cuts_one {
            world.archivers.cut_off([machine(node)]);
        } else {
            cut_off_primary(world);
        }
        SimRuntime::sleep(self.duration + SLACK).await;

        if cuts_one {
            await_work(world, node, "while other nodes reach the bucket").await;
            reconnect(world);
        } else {
            check_stopped(world, "after its lease").await;
            reconnect(world);
            await_work(world, node, "although the bucket is back").await;
        }
    }
}

/// Returns false if the cluster's feature level has no lease.
async fn configure(operator: Client, lease_s: u64) -> bool {
    let record = loop {
        let request = GetClusterStatusRequest {};
        let status = insist!(operator.admin, CALL_TIMEOUT, get_cluster_status, request);
        if let Some(record) = status.unwrap_or_default().archive.filter(|it| it.is_open) {
            break record;
        }
        SimRuntime::sleep(LOOK_EVERY).await;
    };

    let request = PutArchiveRequest {
        archive: Some(ArchiveRecord { lease_s, ..record }),
    };
    match insist!(operator.admin, CALL_TIMEOUT, put_archive, request) {
        Ok(_) => true,
        Err(status) if status.message().contains("feature level") => false,
        Err(status) => violated(
            Invariant::OnePrimary,
            format!("the lease was refused: {status:?}"),
        ),
    }
}

/// No node of the primary reaches the bucket any more. Standbys still do.
pub(super) fn cut_off_primary(world: &World) {
    trace::event("the primary is cut off from the bucket");
    world.archivers.cut_off((0..world.nodes.len()).map(machine));
}

pub(super) fn reconnect(world: &World) {
    world.archivers.cut_off([]);
}

/// No node of the primary lets a command into a log.
pub(super) async fn check_stopped(world: &World, when: &str) {
    for node in running_members(world) {
        ensure(!works(world, node).await, Invariant::OnePrimary, || {
            format!("node{} of the primary works {when}", machine(node))
        });
    }
}

/// A restart gives no node a new lease. Connects the primary to the bucket again afterwards.
pub(super) async fn check_stays_stopped(world: &World) {
    for node in running_members(world) {
        world.nodes[node].crash(Crash::Power);
        world.nodes[node].restart().await;
    }
    sometimes!("lease: the primary restarts without its bucket");

    // Longer than the check at a start waits for the bucket.
    SimRuntime::sleep(Duration::from_secs(15)).await;
    check_stopped(world, "after a restart without its bucket").await;
    reconnect(world);
}

async fn await_work(world: &World, node: usize, when: &str) {
    let until = trace::now() + RESUMES_WITHIN;
    while !works(world, node).await {
        ensure(trace::now() < until, Invariant::OnePrimary, || {
            format!("node{} of the primary does not work {when}", machine(node))
        });
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Signals a workflow that does not exist. Only applying that command finds out, and it changes nothing.
async fn works(world: &World, node: usize) -> bool {
    let address = world.addresses()[node];
    let signalling = world.clients.spawn(async move {
        let mut stub = Client::new(&[address], 0, "operator").stub;
        let request = SignalWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_execution: Some(WorkflowExecution {
                workflow_id: "never-started".into(),
                run_id: String::new(),
            }),
            signal_name: "probe".into(),
            ..Default::default()
        };
        let send = |request| async move { stub.signal_workflow_execution(request).await };
        call(CALL_TIMEOUT, request, send).await
    });

    let response = signalling.await.expect("the client lives");
    response.is_err_and(|status| status.code() == Code::NotFound)
}

fn running_members(world: &World) -> Vec<usize> {
    let mut members = world.members();
    members.retain(|node| world.nodes[*node].is_up());
    members
}

/// Machines are numbered from 1.
fn machine(node: usize) -> u8 {
    node as u8 + 1
}
