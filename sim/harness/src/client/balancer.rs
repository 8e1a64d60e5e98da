//! A load balancer that follows readiness, as a Service of Kubernetes does.
//!
//! While it runs, a client that knows several nodes makes new connections only to those that are ready. If none is, the
//! client gets no connection at all. Connections that exist stay.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{NodeHandle, SimRuntime};

use super::{Client, call};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    /// The nodes that the balancer of this run sends nothing to. Empty while no balancer runs.
    static UNREADY: RefCell<BTreeSet<SocketAddr>> = const { RefCell::new(BTreeSet::new()) };
}

/// Forgets the balancer of an earlier run on this thread, which a violation may have ended.
pub(crate) fn forget() {
    UNREADY.take();
}

/// Does some work while a balancer on this machine stands in front of these nodes.
pub(crate) async fn during<T>(
    machine: &NodeHandle,
    nodes: &[SocketAddr],
    work: impl Future<Output = T>,
) -> T {
    let mut checks: Vec<_> = nodes
        .iter()
        .map(|node| machine.spawn(follow(*node)))
        .collect();

    let result = match select(pin!(work), join_all(&mut checks)).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => unreachable!("health checks go on for ever"),
    };

    checks.iter().for_each(|check| check.abort());
    forget();
    result
}

/// The node that a client connects to at this turn. None if no node is ready.
pub(super) fn choose(nodes: &[SocketAddr], turn: usize) -> Option<SocketAddr> {
    // A client that knows one node means that very node.
    if let [only] = nodes {
        return Some(*only);
    }

    let in_turn = (turn..turn + nodes.len()).map(|place| nodes[place % nodes.len()]);
    UNREADY.with_borrow(|unready| in_turn.into_iter().find(|node| !unready.contains(node)))
}

/// Whether the node of this client says that this service is serving.
pub(crate) async fn is_serving(client: &Client, service: &str, timeout: Duration) -> bool {
    let mut health = client.health.clone();
    let request = HealthCheckRequest {
        service: service.into(),
    };

    let answer = call(timeout, request, |it| async move { health.check(it).await }).await;
    answer.is_ok_and(|answer| answer.status() == ServingStatus::Serving)
}

async fn follow(node: SocketAddr) {
    let client = Client::new(&[node], 0, "balancer");
    loop {
        let is_ready = is_serving(&client, "", CHECK_TIMEOUT).await;
        UNREADY.with_borrow_mut(|unready| {
            if is_ready {
                unready.remove(&node);
            } else {
                unready.insert(node);
            }
        });
        SimRuntime::sleep(CHECK_INTERVAL).await;
    }
}
