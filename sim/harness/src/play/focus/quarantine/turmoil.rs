//! Replicas of a bare group are quarantined at any moment, amid writes, purges, crashes and changes of the leader.
//!
//! The [doubts](crate::world::bare_group::Doubt) check all the while that a quarantined replica serves nothing and
//! infects no other. After the faults every replica must be rebuilt, with all that was acknowledged.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::join_all;
use mainstay_consensus::{Config, LogPin};
use mainstay_sim_node::bare_replica::BareGroup;
use mainstay_sim_runtime::{Crash, draw, marks, trace};

use super::convict;
use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, Damage, draw_config, one_in, pick, shuffled_nodes, sleep_millis, stored_log,
};

/// Moments of a rebuild at which a crash is aimed.
const REBUILD_MARKS: [&str; 5] = [
    "quarantine: rebuild attempted",
    "snapshot: install begins",
    "snapshot: install about to finish",
    "quarantine: skipped entries applied after a rebuild",
    "quarantine: replica rebuilt",
];

/// The time in which faults strike, while one replica is spared.
struct Round<'a> {
    cluster: &'a BareCluster,
    nodes: &'a [u64],
    /// Its rows stay sound, and the others keep the log that it needs. Without such a replica nothing is promised.
    spared: u64,
    is_over: Rc<Cell<bool>>,
}

pub async fn play(voters: u64) {
    let nodes = shuffled_nodes(voters);

    // A slow transfer gives the other faults time to meet it.
    let config = Config {
        snapshot_bytes_per_second: pick(&[64 << 20, 30_000, 10_000]),
        ..draw_config()
    };
    let cluster = &BareCluster::new(voters, &nodes, &config, Invariant::QuarantineHolds);

    let scenario = async {
        cluster.start(&nodes).await;
        join_all((0..draw(5..25)).map(|_| cluster.commit(&nodes))).await;
        cluster.commit_everywhere(&nodes).await;

        for _ in 0..draw(1..3) {
            let round = Round {
                cluster,
                nodes: &nodes,
                spared: pick(&nodes),
                is_over: Rc::default(),
            };
            round.play().await;
        }

        if one_in(2) {
            check_rebuilds_last(cluster, &nodes).await;
        }
        for node in &nodes {
            cluster.ensure(!cluster.has_stopped(*node), || {
                format!("node {node} has stopped, though it could be rebuilt")
            });
        }
    };
    cluster.judge(scenario).await;
}

/// A rebuilt replica is sound after a restart too. Otherwise a restart of all nodes could leave none to rebuild from.
async fn check_rebuilds_last(cluster: &BareCluster, nodes: &[u64]) {
    for node in nodes {
        cluster
            .rows(*node)
            .0
            .flush()
            .expect("the rows are writable");
        cluster.doubt(*node).take_blame();
    }
    cluster.kill(nodes);
    cluster.start(nodes).await;
    cluster
        .check_nothing_is_lost(nodes, &cluster.record.acknowledged())
        .await;

    for node in nodes {
        cluster.ensure(!cluster.doubt(*node).take_blame(), || {
            format!("node {node} was sound, and has started in quarantine")
        });
    }
}

impl Round<'_> {
    async fn play(&self) {
        let cluster = self.cluster;
        trace::event(format!("node {} is spared", self.spared));

        cluster.set_writing(!one_in(4));
        join_all((0..draw(3..12)).map(|_| self.strike())).await;
        cluster.set_writing(false);

        // No aimed crash is left over, and every node that has died by one is back.
        self.is_over.set(true);
        for node in self.nodes {
            cluster.disk(*node).set_trap(None, Crash::Process);
        }
        let all_run = || self.nodes.iter().all(|node| cluster.group(*node).is_some());
        cluster.until("all nodes run", all_run).await;

        // A replica that has restarted is still dormant, and damage is found only by the next apply.
        self.nodes.iter().for_each(|node| self.end_dormancy(*node));
        cluster.commit(self.nodes).await;

        cluster.await_rebuilds(self.nodes).await;
        cluster
            .check_nothing_is_lost(self.nodes, &cluster.record.acknowledged())
            .await;
    }

    /// One fault at a drawn time. All of them are over when they return.
    async fn strike(&self) {
        sleep_millis(0..pick(&[500, 3_000, 6_000])).await;

        // The leader has the most to do with a rebuild.
        let leader = self.cluster.leader_among(self.nodes).filter(|_| one_in(3));
        let node = leader.unwrap_or_else(|| pick(self.nodes));

        match draw(0..20) {
            0..5 => self.quarantine(node),
            5 => self.damage(node),
            6 => self.delete_rows(node).await,
            7 | 8 => self.crash(node).await,
            9 => self.crash_in_rebuild(),
            10 | 11 => self.leave_behind(node).await,
            12 => self.purge().await,
            13 => self.cluster.pause(node, 100..2_500).await,
            14 | 15 => self.cluster.slow_down_disk(node, 1_000..4_000).await,
            16 | 17 => self.stall_log(node).await,
            _ => self.hand_over(node).await,
        }
    }

    /// Whether the spared replica could still catch up and lead, if this one were of no use from now on.
    fn may_lose(&self, node: u64) -> bool {
        let needed_after = Some(self.cluster.record.applied_by(self.spared));
        let has_what_is_needed =
            |node: &u64| stored_log(self.cluster.disk(*node)).purged <= needed_after;

        node != self.spared && self.nodes.iter().all(has_what_is_needed)
    }

    fn quarantine(&self, node: u64) {
        let Some(group) = self.cluster.group(node) else {
            return;
        };

        if !self.may_lose(node) {
            return;
        }

        // A row that is planted amid an install would look like one of the sender.
        if group.installs().is_some() {
            self.cluster.rows(node).plant_wrong_row(1);
            convict(node, &group, self.cluster.doubt(node));
        } else {
            group.quarantine("another reason");
        }
    }

    fn damage(&self, node: u64) {
        if self.may_lose(node) {
            self.cluster.doubt(node).set_damage(Damage::HotRow);
        }
    }

    /// The replica becomes dormant, and is needed again.
    async fn delete_rows(&self, node: u64) {
        if !self.may_lose(node) {
            return;
        }

        trace::event(format!("node {node} becomes dormant"));
        let deleting = |group: BareGroup| async move { group.make_dormant().await };
        let _stopped = self.cluster.call(node, deleting).await;
        if one_in(3) {
            self.crash(node).await;
        }
        sleep_millis(0..2_000).await;

        self.end_dormancy(node);
    }

    fn end_dormancy(&self, node: u64) {
        if let Some(group) = self.cluster.group(node) {
            group.end_dormancy();
        }
    }

    async fn crash(&self, node: u64) {
        self.cluster.kill(&[node]);
        sleep_millis(1..pick(&[100, 3_000])).await;
        self.cluster.start(&[node]).await;
    }

    /// The rows of a node can get ahead of its log, if nothing waits for that.
    async fn stall_log(&self, node: u64) {
        let _stall = self.cluster.stall_log(node);
        sleep_millis(200..4_000).await;

        if one_in(3) {
            self.cluster.kill(&[node]);
            self.cluster.start(&[node]).await;
        }
    }

    /// The next node that reaches a drawn moment of a rebuild dies in one of its next writes.
    fn crash_in_rebuild(&self) {
        let disks = Vec::from_iter(self.nodes.iter().map(|node| {
            let disk = Arc::clone(self.cluster.disk(*node));
            (self.cluster.machine(*node), disk)
        }));
        let is_over = Rc::clone(&self.is_over);

        marks::break_at(pick(&REBUILD_MARKS), move |machine| {
            let victim = disks.iter().find(|(id, _)| *id == machine);
            if let Some((_, disk)) = victim.filter(|_| !is_over.get()) {
                disk.set_trap(Some(draw(1..5)), pick(&[Crash::Power, Crash::Process]));
            }
            true
        });
    }

    /// A node is cut off, and may need a snapshot when it is back.
    async fn leave_behind(&self, node: u64) {
        let mut cut = self.cluster.isolate(&[node]);
        sleep_millis(300..5_000).await;
        if one_in(2) {
            self.purge().await;
        }

        // The rows that it asks for then arrive before its log has caught up.
        if one_in(3) {
            self.quarantine(node);
            sleep_millis(0..2_000).await;
        }
        cut.heal();
    }

    async fn purge(&self) {
        let needed_after = self.cluster.record.applied_by(self.spared);

        for node in self.nodes {
            if let Some(group) = self.cluster.group(*node) {
                group.pin_log_after(LogPin::Archive, Some(needed_after));
                self.cluster.compact(*node).await;
            }
        }
    }

    async fn hand_over(&self, node: u64) {
        if let Some(leader) = self.cluster.leader_among(self.nodes) {
            self.cluster.try_transfer(leader, node).await;
        }
    }
}
