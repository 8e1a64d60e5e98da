//! What an operator and a load balancer ask each node every few seconds, so that a scripted run observes the answers and the gauges.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::admin::{CheckClusterRequest, GetClusterStatusRequest};
use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::Client;
use crate::observations;
use crate::world::World;

const EVERY: Duration = Duration::from_secs(3);
const HEALTH_SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";

/// Never ends.
pub async fn watch(world: &World) {
    let clients = Vec::from_iter(
        world
            .nodes
            .iter()
            .map(|node| Client::new(&[node.address], 0, "watcher")),
    );
    for round in 1_u32.. {
        SimRuntime::sleep((EVERY * round).saturating_sub(trace::now())).await;
        for (number, client) in clients.iter().enumerate() {
            drop(world.clients.spawn(SimRuntime::timeout(
                2 * EVERY,
                ask(client.clone(), number, round as usize),
            )));
        }
        set_gauges(world).await;
    }
}

/// The first node is the one that most faults strike, and the second one stands for the others.
async fn ask(mut client: Client, number: usize, round: usize) {
    let health = client
        .health
        .check(HealthCheckRequest {
            service: HEALTH_SERVICE.into(),
        })
        .await;
    observations::count(
        &format!(
            "health of node{}: {:?}",
            number + 1,
            health.ok().map(|it| it.get_ref().status())
        ),
        1,
    );
    if number == round % 2 {
        let _observed = client.admin.check_cluster(CheckClusterRequest {}).await;
        let _observed = client
            .admin
            .get_cluster_status(GetClusterStatusRequest {})
            .await;
    }
}

pub async fn set_gauges(world: &World) {
    join_all(
        world
            .nodes
            .iter()
            .filter(|node| node.is_up())
            .map(|node| node.audit_memory()),
    )
    .await;
}
