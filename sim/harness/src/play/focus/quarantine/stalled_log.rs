//! The log of one replica stalls while its rows are written as usual, and rows of another replica arrive.
//!
//! A node starts only if its log goes on from its rows. So whenever the power fails, the rows must be neither ahead of the
//! durable log nor behind its beginning.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_consensus::Config;
use mainstay_sim_runtime::{draw, marks, stall_log, trace};

use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, draw_config, holds_within, one_in, shuffled_nodes, sleep_millis, stored_log,
};

/// A step that only builds a state is given up after this time. The run then shows less, and must still end well.
const STEP_TIMEOUT: Duration = Duration::from_millis(500);
/// More commands than the next leader commits before it sends its snapshot.
const UNCOMMITTED_COMMANDS: usize = 40;

/// The three replicas of the group.
struct Trio<'a> {
    cluster: &'a BareCluster,
    leader: u64,
    follower: u64,
    third: u64,
}

pub async fn play() {
    let nodes = shuffled_nodes(3);
    let config = Config {
        keep_entries: 0,
        hold_entries: 0,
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
        cluster.make_leader(trio.leader, &nodes).await;
        for _ in 0..draw(1..5) {
            cluster.commit_everywhere(&nodes).await;
        }

        match draw(0..4) {
            0 => trio.rows_are_ahead_of_durable_log().await,
            1 => trio.rows_are_behind_purged_log().await,
            2 => trio.snapshot_replaces_uncommitted_entries().await,
            _ => trio.log_has_overtaken_snapshot().await,
        }

        cluster.await_rebuilds(&nodes).await;
        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
        for node in &nodes {
            cluster.ensure(!cluster.has_stopped(*node), || {
                format!("node {node} has stopped, though its disk was only slow")
            });
        }
    };
    cluster.judge(scenario).await;
}

impl Trio<'_> {
    fn last_index(&self, node: u64) -> Option<u64> {
        self.cluster.group(node)?.metrics().last
    }

    /// The follower is quarantined, and asks the leader for its rows.
    fn quarantine_follower(&self) {
        let group = self.cluster.group(self.follower).expect("the node runs");
        group.quarantine("an operator asks for it");
    }

    /// The rows that the follower gets have entries which it has taken, and not yet written to its log.
    async fn rows_are_ahead_of_durable_log(&self) {
        let cluster = self.cluster;
        let stall = cluster.stall_log(self.follower);

        // The request reaches the leader after the commit.
        let mut delay = cluster.delay(self.follower, self.leader, Duration::from_millis(300));
        self.quarantine_follower();
        let index = cluster.commit(&[self.leader, self.third]).await;
        sleep_millis(1_500..3_000).await;
        delay.heal();

        let is_stalled = stored_log(cluster.disk(self.follower)).last < Some(index);
        assert!(is_stalled, "the simulated disk has not stalled the log");

        cluster.kill(&[self.follower]);
        drop(stall);
        cluster.start(&[self.follower]).await;
    }

    /// The followers commit without the leader, which applies nothing that its own log lacks. So its rows are older than
    /// the entries that the follower has purged.
    async fn rows_are_behind_purged_log(&self) {
        let cluster = self.cluster;
        let stall = cluster.stall_log(self.leader);
        join_all((0..draw(2..6)).map(|_| cluster.propose_at(self.leader))).await;
        cluster.compact(self.follower).await;

        self.quarantine_follower();
        sleep_millis(500..2_000).await;
        cluster.kill(&[self.follower]);
        cluster.start(&[self.follower]).await;

        sleep_millis(0..1_000).await;
        drop(stall);
    }

    /// A deposed leader has entries beyond its successor's snapshot. Their removal must be durable before the rows are.
    async fn snapshot_replaces_uncommitted_entries(&self) {
        let cluster = self.cluster;
        let (deposed, others) = (self.leader, [self.follower, self.third]);
        let mut cut = cluster.isolate(&[deposed]);
        join_all((0..UNCOMMITTED_COMMANDS).map(|_| cluster.propose_at(deposed))).await;

        // Until the connections are closed, which would otherwise deliver entries later.
        sleep_millis(4_200..4_500).await;
        for _ in 0..2 {
            for _ in 0..draw(1..5) {
                cluster.commit_everywhere(&others).await;
            }
            for node in others {
                cluster.compact(node).await;
            }
        }

        // Its own calls would tell it the new term, and that vote would be its last write in place of the leader's.
        let mut muted = cluster.mute(&[deposed]);
        let is_stalled = self.stall_after_next_vote(deposed);
        cut.heal();
        cluster
            .until("the deposed leader follows", || is_stalled.get())
            .await;

        sleep_millis(1_000..3_000).await;
        cluster.kill(&[deposed]);
        stall_log(cluster.machine(deposed), false);
        muted.heal();
        cluster.start(&[deposed]).await;

        // Old entries that were left would hide the end of the new ones from the next start.
        for _ in 0..2 {
            cluster.commit_everywhere(&cluster.nodes()).await;
        }
        let flushed = cluster.rows(deposed).0.flush();
        flushed.expect("the rows are writable");
        cluster.kill(&[deposed]);
        cluster.start(&[deposed]).await;
    }

    /// Stalls the log of a node as soon as it has stored another vote. The cell is set then.
    fn stall_after_next_vote(&self, node: u64) -> Rc<Cell<bool>> {
        let machine = self.cluster.machine(node);
        let disk = Arc::clone(self.cluster.disk(node));
        let old_vote = stored_log(&disk).vote;
        let is_stalled = Rc::new(Cell::new(false));
        let own_is_stalled = Rc::clone(&is_stalled);

        marks::break_at("log: synced", move |syncing| {
            if syncing == machine && stored_log(&disk).vote != old_vote {
                trace::event(format!("node {node}: its log stalls"));
                stall_log(machine, true);
                own_is_stalled.set(true);
            }
            own_is_stalled.get()
        });

        is_stalled
    }

    /// The leader never hears that the follower has two more entries. It commits only the first, and sends a snapshot
    /// with that one, which ends before the follower's log.
    async fn log_has_overtaken_snapshot(&self) {
        let cluster = self.cluster;
        let follower_stall = cluster.stall_log(self.follower);
        let third_stall = cluster.stall_log(self.third);
        let first = self.last_index(self.leader).map(|last| last + 1);

        let steps = async {
            let is_durable = || {
                let group = cluster.group(self.leader);
                group.is_some_and(|group| first.is_some_and(|it| group.is_in_durable_log(it)))
            };
            holds_within(STEP_TIMEOUT, is_durable).await;
            let leader_stall = cluster.stall_log(self.leader);

            let cutting = async {
                holds_within(STEP_TIMEOUT, || self.last_index(self.follower) > first).await;
                let cut = cluster.isolate(&[self.follower]);
                drop((follower_stall, third_stall));
                cut
            };
            let (_, cut) = join(cluster.propose_at(self.leader), cutting).await;

            (leader_stall, cut)
        };
        let (_, (leader_stall, mut cut)) = join(cluster.propose_at(self.leader), steps).await;

        // Until the connections are closed, which would otherwise deliver the follower's answers later.
        sleep_millis(4_200..4_500).await;
        for _ in 0..2 {
            cluster.compact(self.leader).await;
            sleep_millis(200..500).await;
        }
        if one_in(3) {
            self.quarantine_follower();
        }

        cut.heal();
        sleep_millis(2_500..4_000).await;
        drop(leader_stall);
    }
}
