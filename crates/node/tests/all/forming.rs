//! Nodes find each other and found a cluster.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::peer::Founding;
use mainstay_api::record::MemberRecord;
use mainstay_base::features::{FIRST, NEWEST};
use mainstay_consensus::Peers;
use mainstay_node::{Bootstrap, FeatureLevel};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;

/// A node with an empty directory, which answers greetings at its address.
async fn new_node(node_id: u64) -> (Arc<Bootstrap<TokioRuntime>>, String, Arc<FeatureLevel>) {
    late_node(node_id, Some(2), Duration::ZERO).await
}

async fn late_node(
    node_id: u64,
    expect: Option<u32>,
    delay: Duration,
) -> (Arc<Bootstrap<TokioRuntime>>, String, Arc<FeatureLevel>) {
    let listener = TokioRuntime::bind("127.0.0.1:0".parse().expect("an address"))
        .await
        .expect("binds");
    let address = TokioRuntime::local_address(&listener)
        .expect("is bound")
        .to_string();
    let level = Arc::new(FeatureLevel::new(
        "0.1.1",
        NEWEST,
        FIRST,
        Arc::clone(FeatureLevel::default().record()),
    ));
    let me = MemberRecord {
        node_id,
        name: format!("node-{node_id}"),
        peer_address: address.clone(),
        version: level.binary(),
        ..MemberRecord::default()
    };
    let peers = Peers::new(node_id, String::new());
    let forming = Bootstrap::open(
        peers.clone(),
        me,
        expect,
        Founding::default(),
        None,
        Arc::clone(&level),
        Box::new(|_| Ok(())),
    );
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        peers.serve(listener);
    });
    (forming, address, level)
}

#[tokio::test]
async fn a_founder_tells_the_level_as_soon_as_it_has_agreed() {
    let ((first, ..), (_second, address, _), (third, _, level)) =
        (new_node(1).await, new_node(2).await, new_node(3).await);
    // The second node only answers: its own search has not noticed the cluster yet.
    let founded = first
        .form(std::slice::from_ref(&address))
        .await
        .expect("is founded");
    let joined = third.form(&[address]).await.expect("joins");
    assert_eq!(joined.cluster_id, founded.cluster_id);
    assert_eq!((joined.level, level.now()), (NEWEST, NEWEST));
}

#[tokio::test]
async fn form_waits_for_a_cluster_that_is_starting_before_it_founds_one_alone() {
    // Later than the timeout of the first greeting.
    let (restored, address, _) = late_node(1, Some(1), Duration::from_secs(3)).await;
    let (empty, ..) = late_node(2, Some(1), Duration::ZERO).await;
    let existing = restored.form(&[]).await.expect("is founded");
    assert_eq!(
        empty.form(&[address]).await.expect("joins").cluster_id,
        existing.cluster_id
    );
}

#[tokio::test]
async fn without_bootstrap_expect_a_node_that_names_only_itself_founds_a_cluster() {
    let (alone, address, _) = late_node(1, None, Duration::ZERO).await;

    let founded = alone.form(&[address]).await.expect("is founded");

    assert_eq!(founded.members.len(), 1);
}

#[tokio::test]
async fn a_node_without_bootstrap_expect_leaves_the_founding_to_one_with_a_higher_name() {
    let (joiner, first_address, _) = late_node(1, None, Duration::ZERO).await;
    let (founder, second_address, _) = late_node(2, Some(1), Duration::ZERO).await;
    let both = [first_address, second_address];

    let (joined, founded) = tokio::join!(joiner.form(&both), founder.form(&both));

    let founded = founded.expect("is founded");
    let founders: Vec<u64> = founded.members.iter().map(|it| it.node_id).collect();
    assert_eq!(founders, [2]);
    assert_eq!(joined.expect("joins").cluster_id, founded.cluster_id);
}
