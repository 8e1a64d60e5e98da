//! Scenario `versions`: workers of several versions, and an operator who ramps up one after the other and makes it
//! current. Nobody goes back: so no workflow may either.

pub mod retirement;

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Prng, Timestamp};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{NodeId, SimRuntime, draw, trace};
use tonic::{Code, Status};

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, insist};
use crate::conventions::{BUILDS, DEPLOYMENT};
use crate::coverage;
use crate::fault::Fault;
use crate::ledger::{Ledger, Promotion};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use retirement::{call_back, retire};

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (nodes, span) = (
        if prng.below(3) == 0 { 1 } else { 3 },
        Duration::from_secs(15),
    );
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    shape.habits.versioned = true;
    let count = prng.below(9);
    // Versions end after the work.
    shape.faults = Fault::draw(prng, count, nodes, span * 2);
    shape
}

/// Whether the change was made. It is refused before workers of the version have polled.
fn is_made<T>(answer: Result<T, Status>) -> bool {
    match answer {
        Ok(_) => true,
        Err(status) if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => false,
        Err(status) => panic!("a version cannot be promoted: {status:?}"),
    }
}

/// Sends all workflows to a build that are not pinned.
pub async fn make_current(client: &Client, build: &str) {
    let request = api::SetWorkerDeploymentCurrentVersionRequest {
        namespace: NAMESPACE.into(),
        deployment_name: DEPLOYMENT.into(),
        build_id: build.into(),
        identity: client.identity.clone(),
        ..Default::default()
    };
    while !is_made(insist!(
        client.stub,
        CALL_TIMEOUT,
        set_worker_deployment_current_version,
        request.clone()
    )) {
        SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
    }
    coverage::met("promote-version");
    trace::event(format!("version {build} is current"));
}

async fn ramp(client: &Client, build: &str, percentage: u64) {
    let request = api::SetWorkerDeploymentRampingVersionRequest {
        namespace: NAMESPACE.into(),
        deployment_name: DEPLOYMENT.into(),
        build_id: build.into(),
        percentage: percentage as f32,
        identity: client.identity.clone(),
        ..Default::default()
    };
    while !is_made(insist!(
        client.stub,
        CALL_TIMEOUT,
        set_worker_deployment_ramping_version,
        request.clone()
    )) {
        SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
    }
    coverage::met("ramp-version");
    trace::event(format!("version {build} gets {percentage} %"));
}

/// When a build became current, which also ends its ramp.
async fn promoted_at(client: &Client, build: &str) -> Timestamp {
    let request = api::DescribeWorkerDeploymentRequest {
        namespace: NAMESPACE.into(),
        deployment_name: DEPLOYMENT.into(),
    };
    loop {
        let described = insist!(
            client.stub,
            CALL_TIMEOUT,
            describe_worker_deployment,
            request.clone()
        );
        let info = described
            .expect("it has versions")
            .worker_deployment_info
            .unwrap_or_default();
        let routing = info.routing_config.unwrap_or_default();
        let (current, ramping) = (
            routing.current_deployment_version,
            routing.ramping_deployment_version,
        );
        ensure(current != ramping, Invariant::VersionsHold, || {
            format!("{current:?} is current, and ramps up too")
        });
        // A node that lags shows the change later.
        if current.is_some_and(|current| current.build_id == build) {
            return retirement::time(routing.current_version_changed_time);
        }
        SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
    }
}

/// Promotes each build after the first, and ends those that went before, at once or later.
pub async fn promote(client: Client, workers: NodeId, ledger: Arc<Ledger>) {
    let mut left = Vec::new();
    for (build, before) in BUILDS[1..].iter().zip(BUILDS) {
        let mut percentage = 0;
        for _ in 0..draw(0..4) {
            SimRuntime::sleep(Duration::from_millis(draw(100..2_500))).await;
            percentage += draw(0..101 - percentage);
            ramp(&client, build, percentage).await;
        }
        SimRuntime::sleep(Duration::from_millis(draw(100..2_500))).await;
        make_current(&client, build).await;
        let at = promoted_at(&client, build).await;
        ledger.promises().promotions.push(Promotion {
            build,
            percentage,
            at,
        });
        if draw(0..2) == 0 {
            retire(&client, workers, &ledger, before).await;
        } else {
            left.push(before);
        }
    }
    for build in left {
        retire(&client, workers, &ledger, build).await;
    }
    call_back(workers, &ledger);
}
