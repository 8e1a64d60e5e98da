//! Hands leadership over to another voter.

use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use openraft::errors::RaftError;
use openraft::raft::TransferLeaderRequest;

use crate::peer::RAFT_SERVICE;
use crate::timing::elections::ELECTION_SYNCS;
use crate::wire::rpc::{self, Candidacy};
use crate::wire::types::{Types, Vote};
use crate::{Error, Group, Machine};

/// How many entries the next leader may lack when the hand-over begins.
const TRANSFER_LAG_MAX: Knob<u64> = Knob::new(
    "leader transfer: entries that the target may lack",
    1000,
    &[8],
);
/// How many bytes of entries it may lack. The group takes no proposals while these are sent.
const TRANSFER_LAG_BYTES_MAX: Knob<u64> = Knob::new(
    "leader transfer: bytes that the target may lack",
    2 << 20,
    &[8 << 10],
);
/// The timeout of the probe that asks whether the target is quarantined. After it the transfer is tried all the same.
const PROBE_TIMEOUT: Knob<Duration> =
    Knob::near("leader transfer: ask within", Duration::from_millis(500));

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Hands leadership over to a voter. Returns when this node does not lead any more. Meanwhile proposals are refused
    /// with the next leader as hint; those that were accepted before go on.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Members`] if the node is no voter, is quarantined or too far behind, or did not
    /// take over in time; [`Error::NoQuorum`] if the group was quiesced and no majority confirms this leader.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        let term = self.leadership().term;
        if !self.is_leader() {
            return Err(Error::NotLeader {
                leader: self.leader(),
            });
        }
        if self.0.node == to {
            return Ok(());
        }
        if !self.members().voters.contains(&to) {
            return Err(Error::Members(format!("node {to} is no voter")));
        }
        if self.is_quarantined_at(to).await {
            sometimes!("leader transfer: target has no usable state");
            return Err(Error::Members(format!(
                "the replica at node {to} is being rebuilt"
            )));
        }

        // A quiesced group, which is idle and sends no heartbeats, must first confirm its leader.
        self.wake().await?;
        // Allow for two election timeouts, and for the disk syncs that an election needs. `take` estimates how long
        // one sync takes.
        let deadline = R::Instant::now()
            + 2 * self.0.config.election.1
            + ELECTION_SYNCS * self.0.node_log.syncs().take();
        self.wait_for_lag(to, deadline).await?;

        // After a hand-over, this node must not offer in this term to quiesce the group, which would stop its
        // heartbeats.
        self.0.quiescence.hand_over(term);
        self.0
            .raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(|fatal| self.fatal(fatal))?;

        loop {
            let changed = self.leadership_changed();
            if !self.is_leader() || self.leadership().term != term {
                sometimes!("leader transfer: leader stepped down");
                return Ok(());
            }

            if let Select2::Second(()) = select2(changed, R::sleep_until(deadline)).await {
                sometimes!("leader transfer: target did not take over in time");
                // openraft cannot abort a transfer, and would go on refusing proposals, so this node ends its term.
                self.step_down(term, to).await?;
                return Err(Error::Members(format!(
                    "node {to} did not take over in time"
                )));
            }
        }
    }

    /// Probes whether the replica at `node` is quarantined. False if it does not answer.
    ///
    /// A quarantined replica acknowledges entries, so its position does not tell, and a failed transfer stops the group for
    /// seconds. The probe is a transfer from term 0. A quarantined replica refuses every transfer, while other replicas
    /// accept and ignore this one, in all releases.
    async fn is_quarantined_at(&self, node: u64) -> bool {
        let Some(peers) = &self.0.peers else {
            return false;
        };

        let probe = TransferLeaderRequest::<Types<R, M::Reply>>::new(
            Vote::new(0, self.0.node),
            self.0.node,
            None,
        );
        let answer = peers
            .call(
                node,
                RAFT_SERVICE,
                rpc::transfer(self.0.log.id(), &probe),
                PROBE_TIMEOUT.get(),
            )
            .await;

        answer.is_ok_and(|answer| answer.first() == Some(&rpc::TRANSFER_REFUSED))
    }

    /// Ends a term in which a transfer has failed. openraft cannot abort one: its leader would refuse proposals, send no
    /// heartbeats and never stand again, which stops the group if no other voter can stand. The vote that the target would
    /// have asked for makes this node a follower.
    async fn step_down(&self, term: u64, target: u64) -> Result<(), Error> {
        let request = {
            let tail = self.0.log.tail();
            let candidacy = Candidacy {
                vote: Vote::new(term + 1, target),
                last_log_id: tail.last(),
                is_transfer: true,
            };
            candidacy.for_voter(tail.vote())
        };

        match self.0.raft.vote(request).await {
            Err(RaftError::Fatal(fatal)) => Err(self.fatal(fatal)),
            Ok(_) | Err(RaftError::APIError(_)) => Ok(()),
        }
    }

    /// Waits until `node` lacks few enough entries and bytes to take over. Fails at the deadline.
    async fn wait_for_lag(&self, node: u64, deadline: R::Instant) -> Result<(), Error> {
        loop {
            let positions = self.positions()?;
            let matched = positions.peers.get(&node).copied().flatten();
            let last = positions.last.unwrap_or(0);

            // A node that needs purged entries is too far behind, however few they are. `cut_to` gives the index after
            // which the log has at most that many bytes.
            let lowest_match = {
                let tail = self.0.log.tail();
                tail.sizes()
                    .cut_to(last, TRANSFER_LAG_BYTES_MAX.get())
                    .max(tail.purged().map_or(0, |purged| purged.index))
            };
            if matched >= Some(lowest_match.max(last.saturating_sub(TRANSFER_LAG_MAX.get()))) {
                return Ok(());
            }

            if R::Instant::now() >= deadline {
                sometimes!("leader transfer: target too far behind");
                return Err(Error::Members(format!(
                    "node {node} is at {matched:?}, and the log at {last}"
                )));
            }

            R::sleep(
                Knob::near(
                    "consensus group members: wait in wait for lag",
                    Duration::from_millis(20),
                )
                .get(),
            )
            .await;
        }
    }
}
