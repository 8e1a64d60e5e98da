//! The removal of a member revokes its keys.

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::admin::{ChangeMemberRequest, MemberChange};
use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::{FenceRecord, NodeKey, fence_record::Phase};
use mainstay_node::Service;
use mainstay_shard::METADATA_GROUP;

use crate::cluster::{Cluster, eventually, until};

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a few rounds of the replica reconciler.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_that_failed_is_retried() {
    let mut cluster = Cluster::new(3).await;
    let node = cluster.node(0).clone();
    let key = Bytes::from_static(&[7; 32]);

    let mut settings = node.access().settings.clone();
    settings.node_keys.push(NodeKey {
        node_id: 3,
        key: key.clone(),
    });
    let row = Some(Row::Access(settings));
    node.put_access(PutAccess { row }).await.expect("is stored");

    // A fenced cluster changes its members, but refuses changes of its access settings.
    let fence = FenceRecord {
        phase: Phase::Fenced as i32,
        ..FenceRecord::default()
    };
    node.replace_fence(0, fence).await.expect("is fenced");
    let removal = ChangeMemberRequest {
        change: MemberChange::Remove as i32,
        node: "node-3".into(),
        force_quorum_loss: true,
        cluster: "c".into(),
        ..ChangeMemberRequest::default()
    };
    node.change_member(removal).await.expect("is accepted");

    eventually(REMOVAL_TIMEOUT, async || {
        let status = node.cluster_status().await;
        let mut groups = status.nodes.iter().flat_map(|node| &node.groups);
        if groups.any(|group| group.group == METADATA_GROUP && group.voters == [1, 2]) {
            Ok(())
        } else {
            Err(Box::new(status))
        }
    })
    .await;

    // A node that learns that it was removed ends the process, which here is the test program.
    cluster.kill(2).await;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    assert!(node.access().settings.refused_nodes.is_empty());

    node.replace_fence(1, FenceRecord::default())
        .await
        .expect("is released");
    until("the key is not revoked", || {
        node.access().settings.refused_nodes.contains(&key)
    })
    .await;
    cluster.stop().await;
}
