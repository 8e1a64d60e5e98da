//! The leader of a bare group is the replica that is wrong. Replicas are rebuilt from the leader, so its mistake could
//! spread until it has a majority.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_consensus::Config;
use mainstay_sim_runtime::{draw, marks, trace};

use super::convict;
use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, NetworkFault, draw_config, one_in, pick, shuffled_nodes, sleep_millis,
};

/// With so many commands the rows are more than one part of a transfer, by the scenario's knob.
const COMMANDS: usize = 40;
/// A quarantined leader of a calm group is replaced within this time.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(5);

/// The three replicas of the group.
struct Trio<'a> {
    cluster: &'a BareCluster,
    leader: u64,
    follower: u64,
    /// This one stays sound.
    third: u64,
}

pub async fn play() {
    let nodes = shuffled_nodes(3);
    let config = Config {
        hold_entries: 0,
        snapshot_bytes_per_second: pick(&[64 << 20, 5_000]),
        ..draw_config()
    };
    let cluster = &BareCluster::new(3, &nodes, &config, Invariant::QuarantineHolds);
    let trio = Trio {
        cluster,
        leader: nodes[0],
        follower: nodes[1],
        third: nodes[2],
    };

    let scenario = async {
        cluster.start(&nodes).await;
        join_all((0..COMMANDS).map(|_| cluster.commit(&nodes))).await;
        cluster.make_leader(trio.leader, &nodes).await;
        cluster.commit_everywhere(&nodes).await;

        match draw(0..5) {
            0 | 1 => trio.leader_is_found_while_it_sends().await,
            2 => trio.follower_needs_snapshot_of_quarantined_leader().await,
            3 => trio.only_complete_log_is_quarantined().await,
            _ => trio.majority_has_the_same_mistake().await,
        }

        cluster.await_rebuilds(&nodes).await;
        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

impl Trio<'_> {
    fn quarantine(&self, node: u64) {
        let group = self.cluster.group(node).expect("the node runs");
        self.cluster.rows(node).plant_wrong_row(1);
        convict(node, &group, self.cluster.doubt(node));
    }

    /// The follower misses entries that the leader then purges. Returns the cut around the follower, which still lasts.
    async fn leave_follower_behind(&self) -> NetworkFault {
        let cut = self.cluster.isolate(&[self.follower]);
        let others = [self.leader, self.third];

        // Until the connections are closed, which would otherwise deliver those entries later.
        sleep_millis(4_200..4_500).await;
        for _ in 0..2 {
            for _ in 0..6 {
                self.cluster.commit_everywhere(&others).await;
            }
            self.cluster.compact(self.leader).await;
        }

        cut
    }

    /// The transfer of the wrong rows has begun, and must not be completed.
    async fn leader_is_found_while_it_sends(&self) {
        let cluster = self.cluster;
        let mut cut = NetworkFault::default();
        let needs_snapshot = one_in(2);
        if needs_snapshot {
            cut = self.leave_follower_behind().await;
        }

        // Over a slow link the leader may be rebuilt itself before its transfer ends.
        let distance = Duration::from_millis(pick(&[0, 100, 400, 600]));
        let mut delay = cluster.delay(self.leader, self.follower, distance);

        cluster.rows(self.leader).plant_wrong_row(1);
        let is_found = self.convict_leader_amid_transfer();
        cut.heal();
        if !needs_snapshot {
            self.quarantine(self.follower);
        }

        cluster
            .until("the leader sends its rows", || is_found.get())
            .await;
        cluster.set_writing(one_in(2));
        sleep_millis(2_000..8_000).await;
        delay.heal();
    }

    fn convict_leader_amid_transfer(&self) -> Rc<Cell<bool>> {
        let leader = self.leader;
        let group = self.cluster.group(leader).expect("the leader runs");
        let doubt = Arc::clone(self.cluster.doubt(leader));
        let is_found = Rc::new(Cell::new(false));
        let own_is_found = Rc::clone(&is_found);

        marks::break_at("snapshot: second part received", move |_| {
            convict(leader, &group, &doubt);
            own_is_found.set(true);
            true
        });

        is_found
    }

    /// The quarantined leader cannot hand over, since the sound replica is away. The follower must wait for that one.
    async fn follower_needs_snapshot_of_quarantined_leader(&self) {
        let mut cut = self.leave_follower_behind().await;
        if one_in(2) {
            self.quarantine(self.follower);
        }
        self.cluster.kill(&[self.third]);
        self.quarantine(self.leader);

        cut.heal();
        sleep_millis(2_000..6_000).await;
        self.cluster.start(&[self.third]).await;
    }

    /// No other replica that runs can be elected. So the quarantined one must lead until the follower has its log.
    async fn only_complete_log_is_quarantined(&self) {
        let cluster = self.cluster;
        cluster.kill(&[self.follower]);
        for _ in 0..draw(1..10) {
            cluster.commit(&[self.leader, self.third]).await;
        }

        cluster.kill(&[self.third]);
        self.quarantine(self.leader);
        sleep_millis(0..2_000).await;
        cluster.kill(&[self.leader]);

        let majority = [self.leader, self.follower];
        cluster.start(&majority).await;
        cluster.await_rebuilds(&majority).await;
        cluster.start(&[self.third]).await;
    }

    /// The leader knows which replica is right. It must be rebuilt from that one, and not from the follower.
    async fn majority_has_the_same_mistake(&self) {
        let cluster = self.cluster;
        let group = cluster.group(self.leader).expect("the leader runs");
        cluster.rows(self.leader).plant_wrong_row(1);
        cluster.rows(self.follower).plant_wrong_row(1);

        // Another reason may come before or after that knowledge.
        if one_in(3) {
            group.quarantine("another reason");
        }
        group.quarantine_as_diverged("the third replica is right", self.third);
        convict(self.leader, &group, cluster.doubt(self.leader));

        let quarantined_at = trace::now();
        cluster.commit(&cluster.nodes()).await;
        let took = trace::now() - quarantined_at;
        cluster.ensure(took < HANDED_OVER_WITHIN, || {
            format!("the group has served nothing for {took:?} after its leader's quarantine")
        });

        cluster.await_rebuilds(&[self.leader]).await;
        self.quarantine(self.follower);
    }
}
