//! How versions end: an operator waits until one is drained, takes its workers off duty, and deletes it. In the end its
//! workers come back, for what a reset brought back. Another deployment comes and goes without any work.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::temporal::deployment::v1::{
    WorkerDeploymentVersion, WorkerDeploymentVersionInfo,
};
use mainstay_api::temporal::enums::v1::VersionDrainageStatus;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Timestamp, sometimes};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Handle, NodeId, SimRuntime, draw, trace};
use tonic::{Code, Status};

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, insist};
use crate::conventions::{BUILDS, DEPLOYMENT};
use crate::coverage;
use crate::ledger::{DrainedVersion, Ledger};
use crate::violation::{Invariant, ensure};

/// A deployment without workers.
const PASSING: &str = "passing";
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A version whose workflows take longer than so many looks is left alone.
const LOOKS: u32 = 40;

pub(super) fn time(given: Option<prost_types::Timestamp>) -> Timestamp {
    let given = given.expect("the server tells the time");
    Timestamp::from_nanos(given.seconds * 1_000_000_000 + i64::from(given.nanos))
}

fn named(deployment: &str, build: &str) -> Option<WorkerDeploymentVersion> {
    Some(WorkerDeploymentVersion {
        deployment_name: deployment.into(),
        build_id: build.into(),
    })
}

async fn describe(client: &Client, build: &str) -> Option<WorkerDeploymentVersionInfo> {
    let request = api::DescribeWorkerDeploymentVersionRequest {
        namespace: NAMESPACE.into(),
        deployment_version: named(DEPLOYMENT, build),
        ..Default::default()
    };
    match insist!(
        client.stub,
        CALL_TIMEOUT,
        describe_worker_deployment_version,
        request.clone()
    ) {
        Ok(answer) => answer.worker_deployment_version_info,
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => panic!("a version cannot be described: {status:?}"),
    }
}

async fn delete_version(client: &Client, deployment: &str, build: &str) -> Result<(), Status> {
    let request = api::DeleteWorkerDeploymentVersionRequest {
        namespace: NAMESPACE.into(),
        deployment_version: named(deployment, build),
        identity: client.identity.clone(),
        ..Default::default()
    };
    insist!(
        client.stub,
        CALL_TIMEOUT,
        delete_worker_deployment_version,
        request.clone()
    )
    .map(drop)
}

/// New workers take the place of all that run: those of builds that are on duty.
fn replace(workers: NodeId) {
    Handle::current().kill(workers);
    Handle::current().restart(workers);
}

/// Ends a version that gets no more workflows, unless it has some for long.
pub async fn retire(client: &Client, workers: NodeId, ledger: &Ledger, build: &'static str) {
    let mut looks = 0..LOOKS;
    let info = loop {
        let info = describe(client, build)
            .await
            .expect("only this operator deletes versions");
        let drainage = info.drainage_info.unwrap_or_default();
        if drainage.status() == VersionDrainageStatus::Drained {
            let (since, at) = (
                time(info.routing_changed_time),
                time(drainage.last_changed_time),
            );
            ledger
                .promises()
                .ended
                .drained
                .push(DrainedVersion { build, since, at });
            break info;
        }
        if looks.next().is_none() {
            return trace::event(format!("version {build} still drains"));
        }
        SimRuntime::sleep(LOOK_EVERY).await;
    };
    coverage::met("drain-version");
    trace::event(format!("version {build} is drained"));
    if draw(0..4) == 0 {
        return;
    }
    while let Err(status) = delete_version(client, DEPLOYMENT, build).await {
        // A reset has brought a pinned workflow back since.
        if status.message().contains("it is draining") {
            sometimes!("versions: a drained version drains again");
            return trace::event(format!("version {build} drains again"));
        }

        ensure(
            status.message().contains("it has active pollers"),
            Invariant::VersionsEnd,
            || format!("version {build} is drained and cannot be deleted: {status:?}"),
        );
        if ledger.promises().ended.off_duty.insert(build) {
            replace(workers);
        }
        SimRuntime::sleep(LOOK_EVERY).await;
    }
    coverage::met("delete-version");
    trace::event(format!("version {build} is deleted"));
    ledger
        .promises()
        .ended
        .deleted
        .insert(build, info.create_time);
}

/// The workers of all builds run again.
pub fn call_back(workers: NodeId, ledger: &Ledger) {
    if !std::mem::take(&mut ledger.promises().ended.off_duty).is_empty() {
        replace(workers);
    }
}

/// Makes a deployment with a version, deletes both, and begins anew.
pub async fn come_and_go(client: Client) {
    for turn in 0..1 + draw(0..4) {
        SimRuntime::sleep(Duration::from_millis(draw(0..3_000))).await;
        let request = api::CreateWorkerDeploymentRequest {
            namespace: NAMESPACE.into(),
            deployment_name: PASSING.into(),
            identity: client.identity.clone(),
            request_id: format!("deployment-{turn}"),
        };
        let made = insist!(
            client.stub,
            CALL_TIMEOUT,
            create_worker_deployment,
            request.clone()
        );
        made.unwrap_or_else(|status| panic!("a deployment cannot be made: {status:?}"));
        let request = api::CreateWorkerDeploymentVersionRequest {
            namespace: NAMESPACE.into(),
            deployment_version: named(PASSING, "1"),
            identity: client.identity.clone(),
            request_id: format!("version-{turn}"),
            ..Default::default()
        };
        let made = insist!(
            client.stub,
            CALL_TIMEOUT,
            create_worker_deployment_version,
            request.clone()
        );
        made.unwrap_or_else(|status| panic!("a version cannot be made: {status:?}"));
        let refused = delete_passing(&client).await.expect_err("it has a version");
        assert!(
            refused.message().contains("deployment has versions"),
            "{refused:?}"
        );
        delete_version(&client, PASSING, "1")
            .await
            .expect("nobody needs the version");
        delete_passing(&client).await.expect("it has no version");
        coverage::met("delete-deployment");
    }
}

async fn delete_passing(client: &Client) -> Result<(), Status> {
    let request = api::DeleteWorkerDeploymentRequest {
        namespace: NAMESPACE.into(),
        deployment_name: PASSING.into(),
        identity: client.identity.clone(),
    };
    insist!(
        client.stub,
        CALL_TIMEOUT,
        delete_worker_deployment,
        request.clone()
    )
    .map(drop)
}

/// Waits until each node says what was made of the deployments.
pub async fn check(addresses: Vec<SocketAddr>, ledger: Arc<Ledger>) {
    let deleted = ledger.promises().ended.deleted.clone();
    for address in addresses {
        let client = Client::new(&[address], 0, "reader");
        let describe = async |name: &str| {
            let request = api::DescribeWorkerDeploymentRequest {
                namespace: NAMESPACE.into(),
                deployment_name: name.into(),
            };
            insist!(
                client.stub,
                CALL_TIMEOUT,
                describe_worker_deployment,
                request.clone()
            )
        };
        let is_settled = async || {
            let gone = describe(PASSING)
                .await
                .is_err_and(|status| status.code() == Code::NotFound);
            let info = describe(DEPLOYMENT)
                .await
                .expect("it has versions")
                .worker_deployment_info
                .unwrap_or_default();
            let current = info
                .routing_config
                .and_then(|routing| routing.current_deployment_version);
            // Workers that came back have made a new version of the same name.
            let is_old = |build: &str, made: &Option<prost_types::Timestamp>| {
                let named = |summary: &&_| is_of(summary, build);
                info.version_summaries
                    .iter()
                    .find(named)
                    .is_some_and(|summary| summary.create_time == *made)
            };
            let forgotten = deleted.iter().all(|(build, made)| !is_old(build, made));
            gone && forgotten
                && current.is_some_and(|current| current.build_id == BUILDS[BUILDS.len() - 1])
        };
        while !is_settled().await {
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    }
}

type Summary =
    mainstay_api::temporal::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary;

fn is_of(summary: &Summary, build: &str) -> bool {
    summary
        .deployment_version
        .as_ref()
        .is_some_and(|version| version.build_id == build)
}
