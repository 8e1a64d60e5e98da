//! A voter is to leave its group while it is the only replica that has applied an acknowledged entry.

use std::time::{Duration, Instant};

use mainstay_api::admin::{ChangeMemberRequest, MemberChange, MoveShardRequest};
use mainstay_api::log::command::Op;
use mainstay_node::Service;
use mainstay_runtime::AsyncRuntime;

use super::cluster::{Cluster, events, execute, start_workflow};
use super::host::{Rt, simulate};

const NODES: usize = 4;
const SHARDS: u32 = 4;
/// More than a move or a rebuild takes.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// A workflow has two events before it is terminated.
const EVENTS_IF_TERMINATED: usize = 3;

/// The only node that has terminated the workflow `w` is down. The engine of all others fails on that entry.
struct Divergence {
    cluster: Cluster,
    shard: u32,
    sound: usize,
    other: usize,
}

impl Divergence {
    async fn new() -> Self {
        let mut cluster = Cluster::new(NODES as u64).await;
        Rt::sleep(SETTLED_WITHIN).await;
        let rows =
            |cluster: &Cluster, shard| (0..NODES).map(|at| cluster.rows(at, shard)).sum::<usize>();
        let before: Vec<usize> = (0..=SHARDS).map(|shard| rows(&cluster, shard)).collect();
        start_workflow(cluster.node(0), "w").await;
        Rt::sleep(Duration::from_secs(2)).await;
        let shard = (1..=SHARDS)
            .find(|shard| rows(&cluster, *shard) > before[*shard as usize])
            .expect("one has it");
        let status = cluster.node(0).cluster_status().await;
        let leader = status
            .nodes
            .iter()
            .find(|node| node.groups.iter().any(|it| it.group == shard && it.leads));
        let sound = leader
            .and_then(|node| node.member.as_ref())
            .expect("one leads")
            .node_id as usize
            - 1;
        (0..NODES)
            .filter(|at| *at != sound)
            .for_each(|at| cluster.hosts[at].failpoint.set(Some("w".into())));
        execute(cluster.node(sound), "w", Op::Terminate(Default::default())).await;
        cluster.kill(sound).await;
        Rt::sleep(Duration::from_secs(5)).await;
        cluster
            .hosts
            .iter()
            .for_each(|host| host.failpoint.set(None));
        Self {
            cluster,
            shard,
            sound,
            other: (sound + 1) % NODES,
        }
    }

    /// None while the shard has no leader.
    async fn voters(&self) -> Option<Vec<u64>> {
        let status = self.cluster.node(self.other).cluster_status().await;
        let mut replicas = status.nodes.into_iter().flat_map(|node| node.groups);
        replicas
            .find(|it| it.group == self.shard && it.leads)
            .map(|it| it.voters)
    }

    async fn has_left(&self) -> bool {
        self.voters()
            .await
            .is_some_and(|voters| !voters.contains(&(self.sound as u64 + 1)))
    }

    async fn remove(&self) {
        let (change, node) = (
            MemberChange::Remove as i32,
            format!("node-{}", self.sound + 1),
        );
        let request = ChangeMemberRequest {
            change,
            node,
            ..Default::default()
        };
        self.cluster
            .node(self.other)
            .change_member(request)
            .await
            .expect("is accepted");
    }

    async fn finish(mut self) {
        let begun = Instant::now();
        while !self.has_left().await {
            assert!(begun.elapsed() < SETTLED_WITHIN, "it stays");
            Rt::sleep(Duration::from_millis(20)).await;
        }
        // A node that learns of its removal would end the simulated machine.
        if self.cluster.hosts[self.sound].node.is_some() {
            self.cluster.kill(self.sound).await;
        }
        assert_eq!(
            events(self.cluster.node(self.other), "w").await,
            EVENTS_IF_TERMINATED
        );
        self.cluster.stop().await;
    }
}

#[test]
fn replica_move_waits_for_the_node_that_applied_an_entry() {
    simulate(async {
        let mut case = Divergence::new().await;
        let voters = case.voters().await.expect("one leads");
        let spare = (1..=NODES as u64)
            .find(|id| !voters.contains(id))
            .expect("one has no replica");
        let (from, to) = (format!("node-{}", case.sound + 1), format!("node-{spare}"));
        let request = MoveShardRequest {
            shard: case.shard,
            from,
            to,
        };
        case.cluster
            .node(case.other)
            .move_shard(request)
            .await
            .expect("is decided");
        Rt::sleep(SETTLED_WITHIN).await;
        case.cluster.restart(case.sound).await;
        case.finish().await;
    });
}

#[test]
fn removal_waits_for_the_node_that_applied_an_entry() {
    simulate(async {
        let mut case = Divergence::new().await;
        case.remove().await;
        Rt::sleep(SETTLED_WITHIN).await;
        assert!(!case.has_left().await);
        case.cluster.restart(case.sound).await;
        case.finish().await;
    });
}

#[test]
fn removal_gives_up_a_node_that_never_answers() {
    simulate(async {
        let case = Divergence::new().await;
        case.remove().await;
        Rt::sleep(Duration::from_secs(300) + SETTLED_WITHIN).await;
        // It succeeds only if the workflow is open and no longer isolated.
        execute(
            case.cluster.node(case.other),
            "w",
            Op::Terminate(Default::default()),
        )
        .await;
        case.finish().await;
    });
}
