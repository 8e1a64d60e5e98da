//! The ways in which an old copy can learn of the commits that it has forgotten.
//!
//! Each leaves only that one way open, and keeps the witnesses from being elected. So nothing but the floor stands
//! between the copy, the laggards and a leader that lacks acknowledged entries.

use std::time::Duration;

use futures_util::future::join;
use mainstay_sim_runtime::{draw, net, trace};

use super::old_copy::{CopyAge, Roles, freeze_leader_at_conflict};
use crate::world::bare_group::{BareCluster, NetworkFault, one_in, pick, sleep_millis};

/// Who tells the copy, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Informant {
    /// A witness that runs and answers at once.
    Running,
    /// A witness that listens, and opens its replica after the copy.
    Starting,
    /// A witness that is frozen for longer than a question waits.
    Paused,
    /// A witness each of whose answers takes longer than a question waits.
    Distant,
    /// A witness that is down when the copy starts, and comes back before the laggards.
    Late,
    /// The same, after a deposed leader has called the copy.
    LateAfterDeposedLeader,
    /// The same, after the laggards have answered the copy that nothing more is committed.
    LateAfterLaggards,
    /// A laggard that passes the question on, since the copy does not know the address of any witness.
    Intermediary,
    /// The same, and that laggard calls as a candidate before the copy can reach it.
    Candidate,
    /// A node that is no member, and has only heard of the commits when it started.
    Bystander,
    /// The leader, by an append. It dies before it has sent the entries.
    Leader,
}

impl Informant {
    pub fn draw() -> Self {
        pick(&[
            Self::Running,
            Self::Starting,
            Self::Paused,
            Self::Distant,
            Self::Late,
            Self::LateAfterDeposedLeader,
            Self::LateAfterLaggards,
            Self::Intermediary,
            Self::Candidate,
            Self::Bystander,
            Self::Leader,
        ])
    }

    /// Draws a copy for which the floor promises that this informant is heard.
    pub fn draw_age(self) -> CopyAge {
        match self {
            // Only a copy with a later vote does not follow the deposed leader.
            Self::LateAfterDeposedLeader => CopyAge::AfterCut,
            // A voter could stand for election itself, before any witness can be asked.
            Self::Candidate | Self::LateAfterLaggards => CopyAge::Learner,
            // An offer to quiesce may come while the copy waits for these.
            Self::Starting | Self::Paused if one_in(3) => CopyAge::AtRest,
            _ => pick(&[
                CopyAge::Empty,
                CopyAge::Learner,
                CopyAge::BeforeCut,
                CopyAge::AfterCut,
            ]),
        }
    }
}

/// The return of an old copy into a group in which it has forgotten commits.
pub struct Comeback<'a> {
    pub cluster: &'a BareCluster,
    pub roles: &'a Roles,
    /// The cut around the laggards.
    pub cut: NetworkFault,
}

impl Comeback<'_> {
    /// Starts the copy, lets it meet the laggards for some seconds, and ends all faults of the network.
    pub async fn play(mut self, informant: Informant) {
        trace::event(format!("the copy's informant: {informant:?}"));
        let (cluster, roles) = (self.cluster, self.roles);
        cluster.kill(&roles.witnesses[1..]);

        let mut muted = NetworkFault::default();
        if informant != Informant::Leader {
            muted = cluster.mute(&roles.witnesses);
        }

        match informant {
            Informant::Running => self.with_running_witness().await,
            Informant::Starting => self.with_starting_witness().await,
            Informant::Paused => self.with_paused_witness().await,
            Informant::Distant => self.with_distant_witness().await,
            Informant::Late => self.with_late_witness().await,
            Informant::LateAfterDeposedLeader => self.with_deposed_leader_first().await,
            Informant::LateAfterLaggards => self.with_laggards_first().await,
            Informant::Intermediary | Informant::Candidate => {
                self.with_intermediary(informant).await
            }
            Informant::Bystander => self.with_bystander().await,
            Informant::Leader => self.with_dying_leader().await,
        }

        muted.heal();
    }

    /// The witness that may be asked.
    fn witness(&self) -> u64 {
        self.roles.witnesses[0]
    }

    async fn start_copy(&self) {
        self.cluster.start(&[self.roles.copy]).await;
    }

    async fn await_link(&self, from: u64, to: u64) {
        let is_up = || {
            let peers = self.cluster.peers(from);
            peers.is_some_and(|peers| peers.answers_at_its_address(to))
        };
        self.cluster.until("a link is up", is_up).await;
    }

    fn hide_witnesses_from_copy(&self) {
        self.cluster
            .set_known_nodes(self.roles.copy, self.roles.laggards.clone());
    }

    /// Gives the ignorant majority the time and the reasons to commit.
    async fn tempt(&self) {
        let cluster = self.cluster;

        // An idle leader offers to quiesce, and a busy one sends entries.
        if one_in(2) {
            sleep_millis(0..1_500).await;
        }

        // A transfer makes its target stand for election without a timeout.
        if one_in(3)
            && let Some(deposed) = cluster.leader_among(&self.roles.laggards)
        {
            cluster.try_transfer(deposed, self.roles.copy).await;
        }

        cluster.set_writing(true);
        sleep_millis(4_000..7_000).await;
        cluster.set_writing(false);
    }

    async fn with_running_witness(&mut self) {
        if one_in(2) {
            self.cut.heal();
            sleep_millis(0..2_000).await;
        }
        self.start_copy().await;

        sleep_millis(0..pick(&[1, 3_000])).await;
        self.cut.heal();
        self.tempt().await;
    }

    async fn with_starting_witness(&mut self) {
        let (cluster, witness) = (self.cluster, self.witness());
        cluster.kill(&[witness]);
        cluster.begin_start(witness).await;
        self.cut.heal();
        sleep_millis(500..1_500).await;

        self.start_copy().await;
        let opening = async {
            sleep_millis(500..2_200).await;
            cluster.start(&[witness]).await;
        };
        join(opening, self.tempt()).await;
    }

    async fn with_paused_witness(&mut self) {
        let (cluster, witness) = (self.cluster, self.witness());
        cluster.begin_start(self.roles.copy).await;
        self.await_link(self.roles.copy, witness).await;

        self.cut.heal();
        let opening = async {
            self.start_copy().await;

            // The question is lost with its connection, and must be asked again.
            if one_in(3) {
                sleep_millis(1_000..1_300).await;
                net::reset_connections(cluster.machine(witness), 100);
            }
            self.tempt().await;
        };
        join(cluster.pause(witness, 1_700..2_200), opening).await;
    }

    async fn with_distant_witness(&mut self) {
        let (cluster, witness) = (self.cluster, self.witness());
        cluster.begin_start(self.roles.copy).await;
        self.await_link(self.roles.copy, witness).await;

        let distance = Duration::from_millis(draw(900..1_700));
        let mut delay = cluster.delay(witness, self.roles.copy, distance);
        let mut no_detour = cluster.cut(&[witness], &self.roles.laggards);
        self.cut.heal();

        self.start_copy().await;
        self.tempt().await;

        delay.heal();
        no_detour.heal();
    }

    async fn with_late_witness(&mut self) {
        self.cluster.kill(&[self.witness()]);
        self.start_copy().await;

        // By then the copy knows that all its links are down, so its rounds end at once.
        sleep_millis(2_500..4_000).await;
        self.bring_back_witness().await;
        self.release_laggards().await;
    }

    /// No leader comes of this first meeting, since the copy is muted and its log is ahead of the laggards'.
    async fn with_deposed_leader_first(&mut self) {
        self.meet_without_witness(&[self.roles.copy]).await;
    }

    /// No leader comes of this first meeting, since the laggards are muted and the copy is a learner.
    async fn with_laggards_first(&mut self) {
        self.meet_without_witness(&self.roles.laggards).await;
    }

    async fn meet_without_witness(&mut self, muted_nodes: &[u64]) {
        let cluster = self.cluster;
        cluster.kill(&[self.witness()]);
        let mut muted = cluster.mute(muted_nodes);
        self.cut.heal();
        self.start_copy().await;
        sleep_millis(1_000..3_000).await;

        self.cut = cluster.isolate(&self.roles.laggards);
        muted.heal();
        self.bring_back_witness().await;

        // A round of questions that began before the witness was back need not reach it, so such a round ends first.
        sleep_millis(5_500..6_500).await;
        self.release_laggards().await;
    }

    async fn bring_back_witness(&self) {
        self.cluster.start(&[self.witness()]).await;
        self.await_link(self.roles.copy, self.witness()).await;
    }

    /// Lets the laggards meet a copy that has not asked the witness yet, or only by its own candidacies.
    async fn release_laggards(&mut self) {
        let (cluster, roles) = (self.cluster, self.roles);

        // A deposed leader stays in office for as long as it does not hear from a witness.
        let mut no_detour = cluster.cut(&roles.witnesses, &roles.laggards);
        let mut muted = NetworkFault::default();
        if roles.age != CopyAge::Learner && one_in(2) {
            muted = cluster.mute(&roles.laggards);
        }

        self.cut.heal();
        self.tempt().await;

        muted.heal();
        no_detour.heal();
    }

    async fn with_intermediary(&mut self, informant: Informant) {
        let (cluster, roles) = (self.cluster, self.roles);
        self.hide_witnesses_from_copy();
        self.cut.heal();
        for laggard in &roles.laggards {
            self.await_link(*laggard, self.witness()).await;
        }

        if informant == Informant::Candidate {
            self.start_copy_without_network().await;
        } else {
            self.start_copy().await;
        }
        self.tempt().await;

        cluster.kill(&[roles.copy]);
        cluster.set_known_nodes(roles.copy, cluster.nodes());
        self.start_copy().await;
    }

    /// The copy is called by a candidate before its own link to that node is up.
    async fn start_copy_without_network(&self) {
        let mut muted = self.cluster.mute(&[self.roles.copy]);
        let mut isolated = self.cluster.isolate(&[self.roles.copy]);
        self.start_copy().await;
        sleep_millis(2_000..4_000).await;

        isolated.heal();
        sleep_millis(1_000..1_800).await;
        muted.heal();
    }

    async fn with_bystander(&mut self) {
        let bystander = self.roles.voters().len() as u64 + 1;
        self.cluster.start(&[bystander]).await;
        sleep_millis(2_500..3_000).await;

        self.cluster.kill(&[self.witness()]);
        self.cut.heal();
        self.start_copy().await;
        self.tempt().await;
    }

    async fn with_dying_leader(&mut self) {
        let (cluster, roles, leader) = (self.cluster, self.roles, self.witness());
        self.hide_witnesses_from_copy();
        self.start_copy().await;
        let has_noticed = freeze_leader_at_conflict().await;
        cluster.ensure(has_noticed, || {
            "the leader does not notice that a follower has lost entries".into()
        });

        let notices = cluster.peers(leader).map(|peers| peers.notices());
        cluster.ensure(notices.is_some_and(|notices| !notices.is_empty()), || {
            "the leader does not tell operators that a follower has lost entries".into()
        });

        cluster.kill(&[leader]);
        self.cut.heal();
        self.tempt().await;

        cluster.kill(&[roles.copy]);
        cluster.set_known_nodes(roles.copy, cluster.nodes());
        cluster.start(&[leader]).await;
        sleep_millis(100..200).await;
    }
}
