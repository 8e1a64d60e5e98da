//! A group loses its leader while every sync of every disk takes up to a second or more.
//!
//! An election then takes several election timeouts. It ends only if the voters give a running election its time, and do
//! not replace it by their own.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_sim_node::USUAL_DISK;
use mainstay_sim_runtime::{draw, set_disk_delay, trace};

use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, NetworkFault, draw_config, holds_within, one_in, pick, shuffled_nodes,
    sleep_millis,
};

/// An election and the leader's first entry take about eight syncs, and several attempts may fail.
const ELECTED_WITHIN_SYNCS: u32 = 60;
/// The time for election timeouts and new connections, which does not depend on the disks.
const ELECTED_WITHIN_BASE: Duration = Duration::from_secs(10);

/// The voters that are left when the leader is gone.
struct Survivors<'a> {
    cluster: &'a BareCluster,
    nodes: &'a [u64],
    /// How long each sync takes.
    sync_millis: u64,
}

pub async fn play() {
    let voters = pick(&[3, 5, 5]);
    let nodes = shuffled_nodes(voters);
    let leader = nodes[0];
    let cluster = &BareCluster::new(voters, &nodes, &draw_config(), Invariant::CommitFloorHolds);

    // A disk that takes much longer counts as stopped, and elections do not wait for it.
    let survivors = Survivors {
        cluster,
        nodes: &nodes[1..],
        sync_millis: draw(400..1_300),
    };

    let scenario = async {
        cluster.start(&nodes).await;
        cluster.make_leader(leader, &nodes).await;
        cluster.commit_everywhere(&nodes).await;

        // The nodes learn how slow their disks are from the syncs of a command, whose proposer may give up.
        let sync = Duration::from_millis(survivors.sync_millis);
        for node in &nodes {
            set_disk_delay(cluster.machine(*node), sync..sync + sync / 50);
        }
        cluster.propose_at(leader).await;
        survivors.sleep_syncs(3).await;

        if one_in(4) {
            cluster.try_transfer(leader, pick(survivors.nodes)).await;
        }
        cluster.kill(&[leader]);
        if !one_in(3) {
            survivors.interrupt_election().await;
        }
        survivors.check_elected_in_time().await;

        for node in &nodes {
            set_disk_delay(cluster.machine(*node), USUAL_DISK);
        }
        cluster.start(&[leader]).await;
        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

impl Survivors<'_> {
    async fn sleep_syncs(&self, syncs: u64) {
        sleep_millis(syncs * self.sync_millis..(syncs + 1) * self.sync_millis).await;
    }

    /// The network fails while the votes are stored, and the machines freeze. They thaw one after the other, so that their
    /// timers are out of step, and some timer runs out during any election.
    async fn interrupt_election(&self) {
        let cluster = self.cluster;
        let latest_term = || {
            let groups = self.nodes.iter().filter_map(|node| cluster.group(*node));
            groups.map(|group| group.leadership().term).max()
        };

        // After a transfer the election may be over already.
        let old_term = latest_term();
        holds_within(ELECTED_WITHIN_BASE, || latest_term() > old_term).await;
        sleep_millis(100..self.sync_millis / 2).await;

        let mut cuts = NetworkFault::default();
        for node in self.nodes {
            cuts.extend(cluster.isolate(&[*node]));
        }
        self.sleep_syncs(2).await;

        let all_overdue_millis = 2_000 + 6 * self.sync_millis;
        let step_millis = 6 * self.sync_millis / self.nodes.len() as u64;
        let pauses = self.nodes.iter().zip(0..).map(|(node, turn)| {
            let millis = all_overdue_millis + turn * step_millis;
            cluster.pause(*node, millis..millis + 100)
        });
        join_all(pauses).await;

        cuts.heal();
    }

    async fn check_elected_in_time(&self) {
        let sync = Duration::from_millis(self.sync_millis);
        let bound = ELECTED_WITHIN_BASE + ELECTED_WITHIN_SYNCS * sync;
        let started_at = trace::now();

        let has_leader = || self.cluster.leader_among(self.nodes).is_some();
        let is_elected = holds_within(bound, has_leader).await;
        self.cluster.ensure(is_elected, || {
            format!("with syncs of {sync:?}, no leader serves after {bound:?}")
        });

        let took = trace::now() - started_at;
        trace::event(format!(
            "with syncs of {sync:?}, a leader serves after {took:?}"
        ));
    }
}
