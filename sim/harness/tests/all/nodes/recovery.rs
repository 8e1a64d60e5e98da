//! Two of five nodes survive, and the one with the longer logs has no usable rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::offline;
use mainstay_engine::EntityKey;
use mainstay_node::{SurvivingReplicas, Survivor, range_of};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_storage::{LogOp, LogStore, MemoryLog};

use super::cluster::{Cluster, namespace, start_workflow};
use super::host::{Rt, simulate};

const SHARDS: u32 = 4;
/// The survivors: the first stops early, and the second is quarantined.
const BEHIND: usize = 0;
const AHEAD: usize = 1;

struct Case {
    survivors: [Survivor; 2],
    namespace_id: String,
    /// The position of each shard before and after the last workflow, which only the second survivor has.
    early_positions: Vec<Option<Bytes>>,
    late_positions: Vec<Option<Bytes>>,
}

impl Case {
    async fn new() -> Self {
        let mut cluster = Cluster::with_replicas(5, 5).await;
        let namespace_id = namespace(cluster.node(AHEAD)).id.clone();
        let positions = |cluster: &Cluster| {
            let position = |group| Shard::new(group, cluster.state(AHEAD)).applied();
            let positions: Result<Vec<_>, _> = (1..=SHARDS).map(position).collect();
            positions.expect("memory can be read")
        };

        start_workflow(cluster.node(AHEAD), "first").await;
        Rt::sleep(Duration::from_secs(2)).await;
        let early_positions = positions(&cluster);

        // A node stores how far its log is committed with later entries.
        for number in 0..40 {
            start_workflow(cluster.node(AHEAD), &format!("second-{number}")).await;
        }
        Rt::sleep(Duration::from_secs(2)).await;
        cluster.kill(BEHIND).await;

        start_workflow(cluster.node(AHEAD), "last").await;
        Rt::sleep(Duration::from_secs(5)).await;
        let late_positions = positions(&cluster);
        for at in 1..5 {
            cluster.kill(at).await;
        }

        let survivors = [BEHIND, AHEAD].map(|at| Survivor {
            node: at as u64 + 1,
            log: cluster.hosts[at].log.clone(),
            state: cluster.hosts[at].state.clone(),
        });
        for group in 1..=SHARDS {
            let shard = Shard::new(group, Arc::clone(&survivors[AHEAD].state));
            offline::request_rebuild(group, &range_of(&shard), "a test says so").expect("writes");
        }
        Self {
            survivors,
            namespace_id,
            early_positions,
            late_positions,
        }
    }

    /// Gives the second survivor logs that lack the entries up to these positions of the shards.
    fn purge_through(&mut self, positions: Vec<Option<Bytes>>) {
        let survivor = &mut self.survivors[AHEAD];
        let purged = MemoryLog::default();

        for (group, position) in (1..).zip(positions) {
            offline::go_on_from_state(&purged, group, survivor.node, position).expect("writes");
            let last = |log: &dyn LogStore| log.bounds(group).expect("reads").last.unwrap_or(0);
            let first = last(&purged) + 1;

            let kept = survivor.log.entries(group, first..last(&*survivor.log) + 1);
            let entries = Vec::from_iter(kept.expect("reads").into_iter().map(|(_, it)| it));
            if !entries.is_empty() {
                let append = LogOp::Append {
                    group,
                    first,
                    entries,
                };
                purged.write(&[append]).expect("writes");
            }
        }
        survivor.log = Arc::new(purged);
    }

    /// Which of the first and the last workflow a recovery has.
    fn workflows_in(&self, remains: &SurvivingReplicas) -> [bool; 2] {
        ["first", "last"].map(|workflow_id| {
            let entity = EntityKey {
                namespace_id: self.namespace_id.clone(),
                workflow_id: workflow_id.into(),
            };
            let mut groups = remains.groups.iter();
            groups.any(|group| group.shard.execution(&entity).expect("reads").is_some())
        })
    }
}

#[test]
fn log_of_a_quarantined_replica_is_applied_to_the_rows_of_another() {
    simulate(async {
        let case = Case::new().await;

        let remains = SurvivingReplicas::of(&case.survivors, SHARDS).expect("recovers");

        assert_eq!(case.workflows_in(&remains), [true, true]);
        assert_eq!(remains.left_out, []);
    });
}

#[test]
fn entries_that_the_best_log_has_purged_come_from_the_other_one() {
    simulate(async {
        let mut case = Case::new().await;
        case.purge_through(case.early_positions.clone());

        let remains = SurvivingReplicas::of(&case.survivors, SHARDS).expect("recovers");

        assert_eq!(case.workflows_in(&remains), [true, true]);
        assert_eq!(remains.left_out, []);
    });
}

#[test]
fn best_log_that_does_not_reach_back_to_any_rows_is_named() {
    simulate(async {
        let mut case = Case::new().await;
        case.purge_through(case.late_positions.clone());

        let remains = SurvivingReplicas::of(&case.survivors, SHARDS).expect("recovers");

        assert_eq!(case.workflows_in(&remains), [true, false]);
        assert_ne!(remains.left_out, []);
        for log in &remains.left_out {
            assert_eq!((log.node, log.reason.as_str()), (2, "a test says so"));
            assert!(Some(log.last) > log.taken_last, "{log:?}");
        }
    });
}
