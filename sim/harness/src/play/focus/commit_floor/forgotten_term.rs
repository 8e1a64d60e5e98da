//! An old copy has forgotten that it led a term, of which a witness has entries and no node knows a commit.
//!
//! The floor lets the copy stand for election. If it won that term again, the witness would take its old entries for the
//! new ones, whose ids are the same. Nothing was acknowledged in that term, so all promises hold even if the copy reaches
//! no node that remembers it.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_consensus::Config;
use mainstay_sim_runtime::delays::{self, DELAY_MAX, Places, Plan, Rule};
use mainstay_sim_runtime::{Handle, draw, marks, set_disk_delay, trace};

use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, NetworkFault, draw_config, one_in, pick, shuffled_nodes, sleep_millis,
};

/// A snapshot with so many commands takes some seconds at that rate.
const COMMANDS: usize = 30;
const SNAPSHOT_BYTES_PER_SECOND: u64 = 1_000;

/// The task that skips terms when a candidacy was withheld, and the mark at which it has done so.
const SKIP_TASK: &str = "mainstay_consensus::group::forgotten_terms::stand_in_new_term";
const SKIP_MARK: &str = "election: terms skipped that an old copy may have led";

/// How the copy can hear of the term that it has forgotten.
#[derive(Clone, Copy, Debug)]
enum Reminder {
    /// All nodes answer its questions.
    Direct,
    /// It knows only the laggards, which pass its questions on.
    PassedOn,
    /// The nodes that voted in that term are cut off.
    None,
    /// The witness is paused until the copy has skipped, and is then the first to answer its request for a vote. The
    /// forgotten term has followed a skip too, so it may be the later one.
    AfterSkip,
}

/// With five voters, an entry that a leader and one follower have is not committed.
struct Quintet<'a> {
    cluster: &'a BareCluster,
    copy: u64,
    /// It gets entries of the forgotten term.
    witness: u64,
    /// It only votes in that term.
    elector: u64,
    /// They never hear of that term.
    laggards: &'a [u64],
    /// None if it is drawn when the copy comes back.
    reminder: Option<Reminder>,
}

pub async fn play() {
    play_with(None).await;
}

/// The copy hears of the forgotten term only after its skip, or not at all while the skip is late.
pub async fn play_race_with_skip() {
    let reminder = if one_in(3) {
        Reminder::None
    } else {
        Reminder::AfterSkip
    };

    play_with(Some(reminder)).await;
}

async fn play_with(reminder: Option<Reminder>) {
    let nodes = shuffled_nodes(5);
    let config = Config {
        hold_entries: 0,
        snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
        ..draw_config()
    };
    let cluster = &BareCluster::new(5, &nodes, &config, Invariant::CommitFloorHolds);
    let quintet = Quintet {
        cluster,
        copy: nodes[0],
        witness: nodes[1],
        elector: nodes[2],
        laggards: &nodes[3..],
        reminder,
    };

    let scenario = async {
        cluster.start(&nodes).await;
        cluster.make_leader(quintet.witness, &nodes).await;
        cluster.commit_everywhere(&nodes).await;

        quintet.lead_and_forget().await;
        quintet.lead_again().await;

        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

impl Quintet<'_> {
    /// The elector misses entries that this leader and the next one purge.
    async fn leave_elector_behind(&self) {
        let cluster = self.cluster;
        let others = [&[self.copy, self.witness], self.laggards].concat();
        cluster.kill(&[self.elector]);

        // A process that has missed an answer skips terms before it leads.
        if matches!(self.reminder, Some(Reminder::AfterSkip)) {
            cluster.kill(&[self.copy]);
            cluster.start(&[self.copy]).await;
        }

        for _ in 0..2 {
            join_all((0..COMMANDS / 2).map(|_| cluster.commit(&others))).await;
            cluster.commit_everywhere(&others).await;
            cluster.compact(self.copy).await;
            cluster.compact(self.witness).await;
        }

        // By then its round of questions is over, so that it votes at once.
        cluster.start(&[self.elector]).await;
        sleep_millis(1_000..1_500).await;
    }

    /// The copy's node leads for a moment, and only the witness gets its entries. The elector answers its heartbeats, so
    /// that it takes proposals, and waits for a snapshot. In the end only the witness runs.
    async fn lead_and_forget(&self) {
        let cluster = self.cluster;
        self.leave_elector_behind().await;
        let image = cluster.disk(self.copy).image();
        cluster.kill(self.laggards);

        cluster.try_transfer(self.witness, self.copy).await;
        sleep_millis(400..500).await;
        join_all((0..draw(1..6)).map(|_| cluster.propose_at(self.copy))).await;

        cluster.kill(&[self.copy, self.elector]);
        cluster.disk(self.copy).restore(&image);
    }

    /// Only the copy can be elected, and it commits with the laggards.
    async fn lead_again(&self) {
        let cluster = self.cluster;
        let reminder = self
            .reminder
            .unwrap_or_else(|| pick(&[Reminder::Direct, Reminder::PassedOn, Reminder::None]));
        trace::event(format!("the copy's reminder: {reminder:?}"));

        let informed = [self.witness, self.elector];
        let mut cut = NetworkFault::default();
        match reminder {
            Reminder::Direct => {}
            Reminder::PassedOn => cluster.set_known_nodes(self.copy, self.laggards.to_vec()),
            Reminder::None => cut = cluster.isolate(&informed),
            Reminder::AfterSkip => {
                cut = cluster.isolate(&[self.elector]);
                self.pause_witness_until_skip();
            }
        }
        if matches!(self.reminder, Some(Reminder::None)) {
            self.delay_skip();
        }

        // Any three of the others would elect one of themselves. The laggards must be able to pass questions on.
        let mut muted = cluster.mute(&informed);
        if !matches!(reminder, Reminder::PassedOn) {
            muted.extend(cluster.mute(self.laggards));
        }

        // A refusal of the pre-vote tells the witness's term too, unless the laggards' grants come first.
        let mut delay = NetworkFault::default();
        let distant = match reminder {
            Reminder::AfterSkip => self.laggards,
            _ => &[self.witness],
        };
        for node in distant {
            delay.extend(cluster.delay(*node, self.copy, Duration::from_millis(150)));
        }

        let mut elector_away = NetworkFault::default();
        if matches!(reminder, Reminder::PassedOn) {
            elector_away = cluster.isolate(&[self.elector]);
        }
        cluster.start(&[self.elector]).await;
        cluster.start(self.laggards).await;
        sleep_millis(100..300).await;
        cluster.start(&[self.copy]).await;

        let majority = [&[self.copy], self.laggards].concat();
        for _ in 0..draw(1..8) {
            cluster.commit(&majority).await;
        }

        for fault in [&mut cut, &mut muted, &mut delay, &mut elector_away] {
            fault.heal();
        }
        if matches!(reminder, Reminder::PassedOn) {
            cluster.kill(&[self.copy]);
            cluster.set_known_nodes(self.copy, cluster.nodes());
            cluster.start(&[self.copy]).await;
        }
    }

    /// The task of the skip begins later than votes could arrive.
    fn delay_skip(&self) {
        let plan = Plan {
            until: Duration::MAX,
            slow_places: Places::Named(vec![SKIP_TASK.into()]),
            slow_task: Some(Rule {
                one_in: 1,
                shortest: DELAY_MAX / 20,
                longest: DELAY_MAX / 10,
            }),
            time_share: 2,
            burst: DELAY_MAX,
            ..Plan::default()
        };

        delays::begin(plan, draw(0..u64::MAX), [self.cluster.machine(self.copy)]);
    }

    fn pause_witness_until_skip(&self) {
        let witness = self.cluster.machine(self.witness);
        let copy = self.cluster.machine(self.copy);

        // The witness accepts the copy's connection while the copy stores its new vote.
        let sync = Duration::from_millis(draw(30..60));
        set_disk_delay(copy, sync..2 * sync);

        Handle::current().pause(witness);
        marks::break_at(SKIP_MARK, move |machine| {
            if machine == copy {
                Handle::current().resume(witness);
            }
            machine == copy
        });
    }
}
