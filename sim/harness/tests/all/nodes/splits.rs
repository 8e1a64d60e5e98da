//! Splits that meet wrong rows, aborts and lost members.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_api::admin::alarm::Kind;
use mainstay_api::admin::{
    AbortSplitRequest, ChangeMemberRequest, MemberChange, SplitShardRequest,
};
use mainstay_api::log::command::Op;
use mainstay_api::record::SplitRecord;
use mainstay_api::record::split_record::Phase;
use mainstay_base::{EntityKind, Slot, features};
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{delays, marks, trace};
use mainstay_storage::{MemoryState, StateBatch, StateStore};

use super::cluster::{Cluster, events, execute, namespace, start_workflow, until};
use super::host::{Rt, simulate};

/// The first of four shards is split, and the fifth gets its upper half.
const SOURCE: u32 = 1;
const TARGET: u32 = 5;
const MOVING_SLOTS: std::ops::Range<u16> = 2_048..4_096;
/// The key space of entities.
const ENTITY_SPACE: u8 = 1;
/// That of the rows of lists.
const LIST_SPACE: u8 = 4;

/// Leaders and replicas have found their places by then.
const SETTLED_AFTER: Duration = Duration::from_secs(30);
const SPLIT_TIMEOUT: Duration = Duration::from_secs(90);
const FREEZE_TIMEOUT: Duration = Duration::from_secs(30);
/// A workflow has two events before it is terminated.
const EVENTS_IF_TERMINATED: usize = 3;

/// A cluster with an open workflow in the slots that will move.
struct Case {
    cluster: Cluster,
    workflow_id: String,
    /// The source's leader, and two other nodes.
    leader: usize,
    others: [usize; 2],
}

impl Case {
    async fn new(nodes: usize, level: u32) -> Self {
        let cluster = Cluster::at_level(nodes as u64, level).await;
        Rt::sleep(SETTLED_AFTER).await;

        let namespace_id = namespace(cluster.node(0)).id.clone();
        let moves = |id: &String| MOVING_SLOTS.contains(&Slot::of(&namespace_id, id).get());
        let mut ids = (0..1_000).map(|number| format!("w{number}"));
        let workflow_id = ids.find(moves).expect("an eighth of them move");
        start_workflow(cluster.node(0), &workflow_id).await;
        Rt::sleep(Duration::from_secs(2)).await;

        let status = cluster.node(0).cluster_status().await;
        let mut replicas = status.nodes.iter().flat_map(|node| &node.groups);
        let leading = replicas.find(|it| it.group == SOURCE && it.leads);
        let leader = leading.expect("one leads").leader as usize - 1;
        Self {
            cluster,
            workflow_id,
            leader,
            others: [(leader + 1) % nodes, (leader + 2) % nodes],
        }
    }

    /// A node that no test stops.
    fn node(&self) -> &Node<Rt> {
        self.cluster.node(self.others[0])
    }

    async fn split(&self) -> SplitRecord {
        let request = SplitShardRequest { shard: SOURCE };
        let response = self.node().split_shard(request).await;
        response.expect("is decided").split.expect("is told")
    }

    async fn abort(&self, shard: u32) -> Result<SplitRecord, String> {
        let response = self.node().abort_split(AbortSplitRequest { shard }).await;
        let response = response.map_err(|refusal| refusal.to_string())?;
        Ok(response.split.expect("is told"))
    }

    async fn await_end(&self, timeout: Duration) -> SplitRecord {
        let begun = Instant::now();
        loop {
            let last = self.node().cluster_status().await.splits.pop();
            if let Some(split) = last.clone().filter(SplitRecord::is_over) {
                return split;
            }
            assert!(begun.elapsed() < timeout, "it does not end: {last:?}");
            Rt::sleep(Duration::from_millis(500)).await;
        }
    }

    /// Begins a split whose freeze does not end: one voter is down, and the other two have different rows.
    async fn freeze_for_good(&mut self) {
        plant_row(&self.cluster.hosts[self.others[0]].state);
        self.cluster.kill(self.others[1]).await;
        Rt::sleep(Duration::from_secs(5)).await;

        self.split().await;
        until("it is frozen", || marks::was_reached("split: slots frozen")).await;
        Rt::sleep(Duration::from_secs(2)).await;
    }

    /// For each node: whether its replica of the new shard has the planted row.
    fn copies_of_planted_row(&self) -> [bool; 3] {
        [0, 1, 2].map(|at| self.cluster.rows_ending_with(at, TARGET, b"planted") > 0)
    }

    async fn finish(self) {
        let terminate = Op::Terminate(Default::default());
        execute(self.node(), &self.workflow_id, terminate).await;
        let events = events(self.node(), &self.workflow_id).await;
        assert_eq!(events, EVENTS_IF_TERMINATED);

        let node = self.node();
        let counted = node.count(EntityKind::Workflow, namespace(node), String::new());
        assert_eq!(counted.await.expect("counts").count, 1);
        self.cluster.stop().await;
    }
}

/// Gives a replica of the source a row that no entry wrote, in a slot that moves.
fn plant_row(state: &MemoryState) {
    let slot = MOVING_SLOTS.start.to_be_bytes();
    let key = [
        &SOURCE.to_be_bytes()[..],
        &[ENTITY_SPACE],
        &slot,
        b"planted",
    ]
    .concat();

    let mut batch = StateBatch::new();
    batch.put(key, "wrong");
    state.write(batch).expect("memory can be written");
}

/// Gives all replicas that row after the split has copied the others, as if it had failed to track a write.
fn plant_untracked_row(cluster: &Cluster) {
    let states = Vec::from_iter(cluster.hosts.iter().map(|host| Arc::clone(&host.state)));
    marks::break_at("split: replicas scan their rows for a digest", move |_| {
        states.iter().for_each(|state| plant_row(state));
        true
    });
}

/// Gives all replicas of the source a row that no comparison can copy: that of a list, under another key than its own.
fn plant_row_that_cannot_be_copied(cluster: &Cluster) {
    let space = |space: u8| [&SOURCE.to_be_bytes()[..], &[space]].concat();

    for (at, host) in cluster.hosts.iter().enumerate() {
        let mut batch = StateBatch::new();
        let mut plant = |key: &[u8], value: &[u8]| {
            batch.put([key, b"planted"].concat(), value.to_vec());
            false
        };
        let rows = cluster.state(at);
        let scanned = rows.scan(&space(LIST_SPACE), &space(LIST_SPACE + 1), &mut plant);
        scanned.expect("memory is readable");
        host.state.write(batch).expect("memory can be written");
    }
}

#[test]
fn differing_copy_that_cannot_be_aborted_is_handed_over_with_an_alarm() {
    simulate(async {
        let case = Case::new(3, 4).await;
        plant_row_that_cannot_be_copied(&case.cluster);

        case.split().await;
        let is_handed_over = || marks::was_reached("split: new shard ready but not yet published");
        until("it is handed over", is_handed_over).await;

        let status = case.node().cluster_status().await;
        let alarms = Vec::from_iter(status.nodes.iter().flat_map(|node| &node.alarms));
        let [alarm] = alarms[..] else {
            panic!("one alarm is expected: {alarms:?}");
        };
        assert_eq!((alarm.kind(), alarm.group), (Kind::Divergence, TARGET));
        // These nodes have nowhere to put the checkpoint that was asked for.
        assert!(alarm.text.contains("no data directory"), "{alarm:?}");
        case.cluster.stop().await;
    });
}

#[test]
fn wrong_row_of_the_leader_does_not_reach_the_new_shard() {
    simulate(async {
        let case = Case::new(3, features::NEWEST).await;
        plant_row(&case.cluster.hosts[case.leader].state);

        case.split().await;

        assert_eq!(case.await_end(SPLIT_TIMEOUT).await.phase(), Phase::Done);
        assert_eq!(case.copies_of_planted_row(), [false; 3]);
        case.finish().await;
    });
}

#[test]
fn write_that_a_split_has_missed_reaches_the_new_shard_also_at_level_4() {
    for level in [4, features::NEWEST] {
        simulate(async move {
            let case = Case::new(3, level).await;
            plant_untracked_row(&case.cluster);

            let split = case.split().await;

            assert_eq!(split.is_abortable, level > 4);
            assert_eq!(case.await_end(SPLIT_TIMEOUT).await.phase(), Phase::Done);
            assert_eq!(case.copies_of_planted_row(), [true; 3]);
            case.finish().await;
        });
    }
}

#[test]
fn operator_ends_a_freeze_by_an_abort_and_splits_the_shard_later() {
    simulate(async {
        let mut case = Case::new(3, features::NEWEST).await;
        let refusal = case.abort(SOURCE).await.expect_err("there is no split");
        assert!(refusal.contains("shard 1 is not being split"), "{refusal}");
        case.freeze_for_good().await;
        let refusal = case.abort(2).await.expect_err("another one is split");
        assert!(refusal.ends_with("shard 1 is"), "{refusal}");

        let aborted = case.abort(SOURCE).await.expect("is decided");
        let begun = Instant::now();
        assert_eq!(events(case.node(), &case.workflow_id).await, 2);
        assert!(
            begun.elapsed() < Duration::from_secs(1),
            "the freeze goes on"
        );
        assert!(aborted.abort.is_some_and(|abort| abort.by_operator));

        assert_eq!(case.await_end(SPLIT_TIMEOUT).await.phase(), Phase::Aborted);
        let repeated = case.abort(SOURCE).await.expect("can be repeated");
        assert_eq!(repeated.phase(), Phase::Aborted);
        let request = SplitShardRequest { shard: TARGET };
        let refusal = case.node().split_shard(request).await;
        let refusal = refusal.expect_err("it is retired").to_string();
        assert!(refusal.contains("shard 5 has no slots"), "{refusal}");

        // The third voter decides between the other two.
        case.cluster.restart(case.others[1]).await;
        assert_eq!(case.split().await.target, TARGET + 1);
        assert_eq!(case.await_end(SPLIT_TIMEOUT).await.phase(), Phase::Done);
        let refusal = case.abort(SOURCE).await.expect_err("it is too late");
        assert!(refusal.contains("shard 6 serves its slots"), "{refusal}");
        case.finish().await;
    });
}

#[test]
fn long_freeze_is_reported_with_the_abort_only_if_that_is_possible() {
    for level in [4, features::NEWEST] {
        simulate(async move {
            let case = Case::new(3, level).await;
            marks::break_at("split: slots frozen", |_| {
                delays::hang_running_task(trace::now() + FREEZE_TIMEOUT);
                true
            });

            case.split().await;
            let problem = || case.node().readiness().remove(SOURCE as usize).problem;
            let is_frozen = |problem: String| problem.starts_with("a split has frozen");
            until("it is reported", || problem().is_some_and(is_frozen)).await;

            let problem = problem().expect("was reported");
            assert_eq!(problem.contains("abort-split 1"), level > 4, "{problem}");
            case.cluster.stop().await;
        });
    }
}

#[test]
fn split_aborts_itself_if_its_freeze_does_not_end() {
    simulate(async {
        let mut case = Case::new(3, features::NEWEST).await;
        case.freeze_for_good().await;

        let split = case.await_end(FREEZE_TIMEOUT).await;

        assert_eq!(split.phase(), Phase::Aborted);
        let reason = split.abort.expect("says why").reason;
        assert_eq!(reason, "its slots were frozen for more than 30 s");
        case.finish().await;
    });
}

#[test]
fn split_that_waits_for_a_verdict_ends_when_the_lost_node_is_removed() {
    simulate(async {
        // With more nodes than replicas, the planner must choose the replacement.
        let mut case = Case::new(4, features::NEWEST).await;
        let followers = (0..4).filter(|at| *at != case.leader);
        for at in followers {
            let failpoint = &case.cluster.hosts[at].failpoint;
            failpoint.set(Some(case.workflow_id.clone()));
        }
        let terminate = Op::Terminate(Default::default());
        execute(case.cluster.node(case.leader), &case.workflow_id, terminate).await;
        case.cluster.kill(case.leader).await;
        Rt::sleep(Duration::from_secs(5)).await;
        for host in &case.cluster.hosts {
            host.failpoint.set(None);
        }

        case.split().await;
        Rt::sleep(SETTLED_AFTER).await;
        assert!(!marks::was_reached("split: slots frozen"), "it must wait");

        let request = ChangeMemberRequest {
            change: MemberChange::Remove as i32,
            node: format!("node-{}", case.leader + 1),
            ..Default::default()
        };
        let removal = case.node().change_member(request).await;
        removal.expect("is accepted");

        // A removal waits five minutes for a node that may have applied the entry.
        let split = case
            .await_end(Duration::from_secs(300) + SPLIT_TIMEOUT)
            .await;
        assert_eq!(split.phase(), Phase::Done);
        let status = case.node().cluster_status().await;
        let lost_id = case.leader as u64 + 1;
        for known in &status.replicas {
            let is_whole = known.placed && known.nodes.len() == 3;
            assert!(is_whole && !known.nodes.contains(&lost_id), "{known:?}");
        }
        case.finish().await;
    });
}
