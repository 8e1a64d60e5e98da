//! Worker deployments in a cluster: whoever is answered finds the change at every node, and no leader takes it along.

use std::sync::Arc;

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{ChangeDeployment, DeleteBuild, SetCurrentBuild};
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_deployments::Version;
use mainstay_engine::Error;
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;

use super::cluster::{Cluster, WAIT, namespace};
use super::host::{Rt, simulate};

fn change(build: &str, change: Change) -> ChangeDeployment {
    ChangeDeployment {
        name: "d".into(),
        build_id: build.into(),
        identity: "me".into(),
        change: Some(change),
        ..ChangeDeployment::default()
    }
}

async fn found(node: &Node<Rt>) -> Arc<DeploymentRecord> {
    let found = Rt::timeout(WAIT, node.deployment(&namespace(node), "d"))
        .await
        .expect("in time");
    found
        .expect("the leader answers")
        .expect("somebody has polled")
}

fn current(deployment: &DeploymentRecord) -> &str {
    deployment
        .routing
        .as_ref()
        .map_or("", |routing| &routing.current_build_id)
}

#[test]
fn a_change_is_known_everywhere_and_outlives_its_leader() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        let versions = [Version::new("d", "1"), Version::new("d", "2")];
        for (at, version) in versions.iter().enumerate() {
            let node = cluster.node(at);
            let polled = node
                .register_worker(&namespace(node), version, "q", TaskQueueType::Workflow)
                .await;
            polled.expect("the version is made");
        }
        assert_eq!(found(cluster.node(2)).await.versions.len(), 2);

        let set = || Change::SetCurrent(SetCurrentBuild::default());
        for (at, build) in [(0, "1"), (1, "2"), (2, "1")] {
            let node = cluster.node(at);
            node.change_deployment(namespace(node), change(build, set()), true)
                .await
                .expect("it is known");
            for other in 0..3 {
                let node = cluster.node(other);
                let known = node.deployments(&namespace(node));
                assert_eq!(
                    known.iter().map(|known| current(known)).collect::<Vec<_>>(),
                    [build],
                    "node {other}"
                );
            }
        }

        let node = cluster.node(0);
        let delete = Change::DeleteVersion(DeleteBuild {
            skips_drainage: true,
        });
        let refused = node
            .change_deployment(namespace(node), change("2", delete), false)
            .await;
        let text = "version 'd:2' cannot be deleted since it has active pollers";
        assert_eq!(
            refused,
            Err(Error::FailedPrecondition(text.into())),
            "they poll another node"
        );

        for at in 0..3 {
            cluster.kill(at).await;
            let other = cluster.node((at + 1) % 3);
            let build = if at == 1 { "1" } else { "2" };
            let changed = other
                .change_deployment(namespace(other), change(build, set()), true)
                .await;
            changed.expect("the others go on");
            cluster.restart(at).await;
            assert_eq!(current(&*found(cluster.node((at + 1) % 3)).await), build);
        }
        cluster.stop().await;
    });
}
