//! Failure detection for partial failures, and self-fencing.
//!
//! Raft replaces a leader that is silent. One whose disk hangs, whose port is closed, whose connections flap or that is far away still sends
//! heartbeats, and would keep its shards. Only that node can tell, so it withdraws: it stops acting as a leader or a
//! candidate, and the cluster treats it as down. It does so only while the others are better off, so slow disks or long
//! links everywhere change nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use mainstay_base::{Knob, sometimes};
use mainstay_consensus::peer::{Contact, ResponseFuture};
use mainstay_consensus::{Handler, PeerError, Peers};
use mainstay_runtime::{Instant, Runtime, join_all};
use mainstay_shard::METADATA_GROUP;
use prost::Message;

use crate::cluster::hung_applies::{ApplyProgress, HUNG_AFTER, SLOW_AFTER};
use crate::cluster::members::ONE_WAY_AFTER;
use crate::cluster::readiness;
use crate::node::Node;
use crate::routing::leader_calls;
use crate::state::health::{Findings, Impairment};
use crate::{groups, lock};

/// The service number at which nodes ask each other for their [`Vitals`].
const SERVICE: u16 = 5;

const LOOK_EVERY: Knob<Duration> =
    Knob::near("cluster watchdog: look every", Duration::from_millis(250));
const ASK_EVERY: Knob<Duration> = Knob::near("cluster watchdog: ask every", Duration::from_secs(1));
const ASK_WITHIN: Knob<Duration> =
    Knob::near("cluster watchdog: ask within", Duration::from_secs(1));

/// A sync that takes longer is overdue: elections wait no longer for one either.
const SYNC_OVERDUE: Knob<Duration> = Knob::near(
    "cluster watchdog: sync overdue",
    Duration::from_millis(1_500),
);
/// Another node's disk is better if its slowest sync is so many times faster.
const FASTER: u32 = 3;
/// How long a slow sync is remembered, so that a disk that hangs again and again does not get its shards back between.
const SYNC_REMEMBERED: Knob<Duration> =
    Knob::near("cluster watchdog: sync remembered", Duration::from_secs(10));
/// A disk whose sync takes longer is not slow but stuck. It is worse than any that has recovered, however long that had hung.
const SYNC_STUCK: Knob<Duration> =
    Knob::near("cluster watchdog: sync stuck", Duration::from_secs(5));
/// Another node's disk has recovered if its slowest sync has not grown in so many answers.
const RECOVERED_AFTER: u32 = 3;
/// Nodes that reach each other give a sign of life within this time. An unreachable node withdraws after twice as long.
const CALLED_WITHIN: Knob<Duration> = Knob::near(
    "cluster watchdog: called within",
    Duration::from_millis(900),
);
/// A node withdraws above the first round trip, and comes back below the second.
const DISTANT: Knob<(Duration, Duration)> = Knob::new(
    "cluster watchdog: distant",
    (Duration::from_millis(150), Duration::from_millis(100)),
    &[(Duration::from_millis(135), Duration::from_millis(110))],
);
/// The shortest of so many round trips counts: load lengthens some, and distance all.
const ROUND_TRIPS: usize = 3;
/// A node withdraws at so many resets with each other node in [`RESETS_REMEMBERED`], and comes back at none. A restart
/// of the other causes two.
const RESETS_MAX: u64 = 5;
const RESETS_REMEMBERED: Knob<Duration> = Knob::near(
    "cluster watchdog: resets remembered",
    Duration::from_secs(10),
);
/// A replica is stalled if it applies nothing for so long, although it has entries, or refuses them for lack of a quorum.
const STALLED_AFTER: Knob<Duration> =
    Knob::near("cluster watchdog: stalled after", Duration::from_secs(5));

/// What a node tells the others of itself.
#[derive(Clone, PartialEq, Message)]
struct Vitals {
    #[prost(bool, tag = "1")]
    is_withdrawn: bool,
    /// The longest that a sync was seen to take lately.
    #[prost(uint64, tag = "2")]
    slowest_sync_us: u64,
    /// The round trip to the nearest other node; 0 if it is not known.
    #[prost(uint64, tag = "3")]
    nearest_us: u64,
    /// The groups that it leads and that make progress.
    #[prost(uint32, repeated, tag = "4")]
    leads: Vec<u32>,
    /// How many connections were reset lately with the node with which the fewest were.
    #[prost(uint64, tag = "5")]
    fewest_resets: u64,
    /// The groups whose replicas have applied nothing for [`SLOW_AFTER`]. Releases up to 0.2.0 name none.
    #[prost(uint32, repeated, tag = "6")]
    slow_applies: Vec<u32>,
    /// Whether it has withdrawn by hand-overs alone, so that it can still stand for election and lead for a moment.
    #[prost(bool, tag = "7")]
    can_be_elected: bool,
}

/// Another node, as far as it has answered the last questions.
#[derive(Default)]
struct Other {
    /// None if its release does not tell them.
    vitals: Option<Vitals>,
    round_trips: VecDeque<Duration>,
    /// [`Peers::resets`] after the last question.
    resets: u64,
    /// Answers since [`Vitals::slowest_sync_us`] last grew.
    steady_answers: u32,
}

impl Other {
    fn answered(&mut self, vitals: Option<Vitals>) {
        let slowest =
            |vitals: &Option<Vitals>| vitals.as_ref().map(|vitals| vitals.slowest_sync_us);
        let is_steady = vitals.is_some() && slowest(&vitals) <= slowest(&self.vitals);
        self.steady_answers = if is_steady {
            self.steady_answers.saturating_add(1)
        } else {
            0
        };
        self.vitals = vitals;
    }

    /// A node of an earlier release may lead anything.
    fn may_lead(&self, group: u32) -> bool {
        self.vitals
            .as_ref()
            .is_none_or(|vitals| vitals.leads.contains(&group))
    }

    /// Its vitals, for a node whose own sync has taken `current_sync` so far.
    fn vitals_beside(&self, current_sync: Duration) -> Option<Vitals> {
        let vitals = self.vitals.clone()?;
        let is_better = current_sync > SYNC_STUCK.get() && self.steady_answers >= RECOVERED_AFTER;
        Some(if is_better {
            Vitals {
                slowest_sync_us: 0,
                ..vitals
            }
        } else {
            vitals
        })
    }
}

#[derive(Default)]
struct Exchange {
    own: Mutex<Vitals>,
    others: Mutex<BTreeMap<u64, Other>>,
}

impl Handler for Exchange {
    fn handle(&self, _from: u64, _body: Bytes) -> ResponseFuture {
        let vitals = lock(&self.own).encode_to_vec();
        Box::pin(async { Ok(vitals.into()) })
    }
}

/// Until [`run`] takes over, this node says that it is withdrawn. It answers pings while it opens its groups, which may
/// take long, and the others would leave it its task queues otherwise.
///
/// It acts so too, until its last group is open. One that is open earlier could be led by a node that answers no call yet.
pub(crate) fn report_starting<R: Runtime>(peers: &Peers<R>) {
    peers.set_withdrawn(true);

    let own = Mutex::new(Vitals {
        is_withdrawn: true,
        ..Vitals::default()
    });
    peers.register(
        SERVICE,
        Arc::new(Exchange {
            own,
            ..Exchange::default()
        }),
    );
}

/// Watches this node until it stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let exchange = Arc::<Exchange>::default();
    let asking = async {
        let Some(peers) = node.peers() else { return };
        peers.register(SERVICE, exchange.clone());
        while !node.is_stopped() {
            let asked = peers
                .nodes()
                .into_iter()
                .map(|id| ask(peers, id, &exchange));
            join(join_all(asked), pause(&node)).await;
        }
    };
    let looking = async {
        let mut watchdog = Watchdog::<R>::default();
        while !node.is_stopped() {
            // A single node has nobody to leave its work to, and only reports.
            R::sleep(if node.is_single_node() {
                ASK_EVERY.get()
            } else {
                LOOK_EVERY.get()
            })
            .await;
            watchdog.look(&node, &exchange);
        }
    };
    join(asking, looking).await;
}

/// Shorter while a sync is under way for long: if all disks have stalled at once, that must be known in time.
async fn pause<R: Runtime>(node: &Node<R>) {
    let began = R::Instant::now();
    loop {
        R::sleep(2 * LOOK_EVERY.get()).await;
        if began.elapsed() >= ASK_EVERY.get()
            || node
                .0
                .opening
                .log
                .sync_under_way()
                .is_some_and(|sync| sync > LOOK_EVERY.get())
        {
            return;
        }
    }
}

async fn ask<R: Runtime>(peers: &Peers<R>, id: u64, exchange: &Exchange) {
    let began = R::Instant::now();
    let answer = peers
        .call(id, SERVICE, Bytes::new(), ASK_WITHIN.get())
        .await;
    let (known, mut others) = (peers.nodes(), lock(&exchange.others));
    let has_answered = matches!(answer, Ok(_) | Err(PeerError::Refused(_)));
    let other = others.entry(id).or_default();
    // Most questions are lost while connections flap, so the last answer holds.
    let was_reset = std::mem::replace(&mut other.resets, peers.resets(id)) != other.resets;
    if was_reset && !has_answered && other.vitals.is_some() {
        return;
    }
    other.answered(answer.ok().and_then(|answer| Vitals::decode(answer).ok()));
    other.round_trips.push_front(began.elapsed());
    other.round_trips.truncate(ROUND_TRIPS);
    others.retain(|other, _| known.contains(other) && (*other != id || has_answered));
}

struct Watchdog<R: Runtime> {
    /// When a sync was seen under way lately, and for how long it had been.
    syncs: VecDeque<(R::Instant, Duration)>,
    /// [`Peers::resets`] of each node at the recent looks.
    resets: VecDeque<(R::Instant, BTreeMap<u64, u64>)>,
    /// Since when other nodes answer this one, and none of them calls it.
    one_way_since: Option<R::Instant>,
    /// For each group with work that waits: what it had applied, and since when.
    waiting: BTreeMap<u32, (Option<u64>, R::Instant)>,
    /// Since when each group has been one of [`Findings::leaderless`], or about to become one.
    unled: BTreeMap<u32, R::Instant>,
    applies: ApplyProgress<R>,
    /// The new shard of the split whose slots are frozen, and since when they are.
    freeze: Option<(u32, R::Instant)>,
}

impl<R: Runtime> Default for Watchdog<R> {
    fn default() -> Self {
        Self {
            syncs: VecDeque::new(),
            resets: VecDeque::new(),
            one_way_since: None,
            waiting: BTreeMap::new(),
            unled: BTreeMap::new(),
            applies: ApplyProgress::new(),
            freeze: None,
        }
    }
}

impl<R: Runtime> Watchdog<R> {
    fn look(&mut self, node: &Node<R>, exchange: &Exchange) {
        let (now, health) = (R::Instant::now(), &node.state().health);
        self.syncs
            .retain(|(at, _)| now - *at < SYNC_REMEMBERED.get());
        let under_way = node.0.opening.log.sync_under_way();
        self.syncs.extend(under_way.map(|sync| (now, sync)));
        let current_sync = under_way.unwrap_or_default();
        let slowest_sync = self
            .syncs
            .iter()
            .map(|(_, sync)| *sync)
            .max()
            .unwrap_or_default();
        self.applies.update(node);
        let mut findings = Findings {
            stalled: self.stalled(node),
            hung_applies: self.applies.stuck_for(HUNG_AFTER.get()).collect(),
            frozen_shard: self.frozen_shard(node),
            is_disk_stuck: current_sync > SYNC_STUCK.get(),
            ..Findings::default()
        };
        if let Some(peers) = node.peers() {
            let before = health.impairment();
            let (nearest, vitals) = {
                let others = lock(&exchange.others);
                let measured = others
                    .values()
                    .filter(|other| other.round_trips.len() == ROUND_TRIPS);
                let nearest = measured
                    .flat_map(|other| other.round_trips.iter().copied())
                    .min();
                let vitals = others
                    .iter()
                    .filter_map(|(id, other)| Some((*id, other.vitals_beside(current_sync)?)));
                (nearest, vitals.collect())
            };
            let (is_one_way, fewest_resets) = (self.is_one_way(peers), self.fewest_resets(peers));
            let symptoms = Symptoms {
                current_sync,
                slowest_sync,
                is_one_way,
                nearest,
                fewest_resets,
                is_metadata_hung: findings.hung_applies.contains(&METADATA_GROUP),
            };
            let voters = || {
                let held = (0..)
                    .zip(node.groups())
                    .filter(|(number, _)| node.has_replica(*number));
                held.flat_map(|(_, group)| group.voter_sets()).collect()
            };
            findings.impairment = symptoms.impairment(before, &vitals, voters);
            findings.withdrawn = vitals
                .iter()
                .filter(|(_, other)| other.is_withdrawn)
                .map(|(id, _)| *id)
                .collect();
            findings.slow_applies_elsewhere = vitals
                .iter()
                .map(|(id, other)| (*id, other.slow_applies.clone()))
                .collect();
            let is_withdrawn = findings.impairment.is_some();
            let is_silent = findings.impairment.is_some_and(Impairment::silences_raft);
            let slowest_sync_us = slowest_sync.as_micros() as u64;
            let nearest_us = nearest.map_or(0, |nearest| nearest.as_micros().max(1) as u64);
            // A leader that is cut off refuses commands, so nothing waits to be applied.
            let is_stuck = |group: &u32| {
                findings.stalled.contains(group)
                    || findings.frozen_shard == Some(*group)
                    || leader_calls::is_cut_off(node, *group)
            };
            let is_led =
                |group: &u32| !is_withdrawn && node.state().leads(*group) && !is_stuck(group);
            let leads = (0..node.group_count()).filter(is_led).collect();
            *lock(&exchange.own) = Vitals {
                is_withdrawn,
                slowest_sync_us,
                nearest_us,
                leads,
                fewest_resets,
                slow_applies: self.applies.stuck_for(SLOW_AFTER.get()).collect(),
                can_be_elected: is_withdrawn && !is_silent,
            };
            findings.leaderless = self.leaderless(node, exchange);
            let lost_shards = lost_shards(node, exchange);
            node.state()
                .dispatch
                .set_lost_shards(lost_shards, node.now());
            peers.set_withdrawn(is_silent);
            log_change(before, findings.impairment);
        }
        health.set(findings);
        if leader_calls::is_any_cut_off(node) {
            health.cut_off.notify_waiters();
        }
    }

    fn is_one_way(&mut self, peers: &Peers<R>) -> bool {
        let is_recent =
            |at: Option<R::Instant>| at.is_some_and(|at| at.elapsed() < CALLED_WITHIN.get());
        let contacts = peers.nodes().into_iter().map(|id| peers.contact(id));
        let reached: Vec<Contact<_>> = contacts
            .filter(|contact| is_recent(contact.answered))
            .collect();
        let called = reached.iter().filter_map(|contact| contact.called).max();
        if reached.is_empty() || is_recent(called) {
            self.one_way_since = None;
            return false;
        }
        // After a start, a pause or a partition, one direction works a moment before the other.
        self.one_way_since
            .get_or_insert_with(R::Instant::now)
            .elapsed()
            > CALLED_WITHIN.get()
    }

    /// See [`Vitals::fewest_resets`]. Nodes that are down do not count.
    fn fewest_resets(&mut self, peers: &Peers<R>) -> u64 {
        self.resets
            .retain(|(at, _)| at.elapsed() < RESETS_REMEMBERED.get());
        let now: BTreeMap<u64, u64> = peers
            .nodes()
            .into_iter()
            .map(|id| (id, peers.resets(id)))
            .collect();
        let before = |id: &u64| {
            self.resets
                .front()
                .and_then(|(_, before)| before.get(id).copied())
        };
        let running = now.iter().filter(|(id, _)| {
            peers
                .last_heard(**id)
                .is_some_and(|at| at.elapsed() < ONE_WAY_AFTER.get())
        });
        let fewest = running
            .map(|(id, now)| now.saturating_sub(before(id).unwrap_or(*now)))
            .min();
        self.resets.push_back((R::Instant::now(), now));
        fewest.unwrap_or_default()
    }

    fn leaderless(&mut self, node: &Node<R>, exchange: &Exchange) -> BTreeSet<u32> {
        let others = lock(&exchange.others);
        let is_led = |group| match groups::has_usable_replica(node, group) {
            // A leader that does not answer in time may only be busy.
            true => groups::known_leader(node, group)
                .and_then(|id| others.get(&id))
                .is_none_or(|it| it.may_lead(group)),
            false => others.values().any(|other| other.may_lead(group)),
        };
        let unled = (0..node.group_count()).filter(|group| !is_led(*group));
        self.unled = unled
            .map(|group| {
                (
                    group,
                    self.unled
                        .get(&group)
                        .copied()
                        .unwrap_or_else(R::Instant::now),
                )
            })
            .collect();
        self.unled
            .iter()
            .filter(|(_, since)| since.elapsed() > 2 * ASK_EVERY.get())
            .map(|(group, _)| *group)
            .collect()
    }

    /// See [`Findings::frozen_shard`].
    fn frozen_shard(&mut self, node: &Node<R>) -> Option<u32> {
        let earlier = self.freeze.take();
        let placement = node.state().slots.placement();
        let split = placement.under_way()?;
        let has_left = node.state().serving(split.source).has_left_to(split.target);
        if split.is_published() || !has_left {
            return None;
        }

        let since = earlier
            .filter(|(target, _)| *target == split.target)
            .map_or_else(R::Instant::now, |(_, since)| since);
        self.freeze = Some((split.target, since));
        (since.elapsed() > STALLED_AFTER.get()).then_some(split.source)
    }

    fn stalled(&mut self, node: &Node<R>) -> BTreeSet<u32> {
        for (number, group) in (0..).zip(node.groups()) {
            let metrics = group.metrics();
            // Voters that do not even answer pings are reported as such.
            let is_refusing = group.has_lost_quorum() && !leader_calls::is_cut_off(node, number);
            let has_work = metrics.last > metrics.applied || is_refusing;
            if !has_work || !node.has_replica(number) {
                self.waiting.remove(&number);
            } else if self
                .waiting
                .get(&number)
                .is_none_or(|(applied, _)| *applied != metrics.applied)
            {
                self.waiting
                    .insert(number, (metrics.applied, R::Instant::now()));
            }
        }
        self.waiting
            .iter()
            .filter(|(_, (_, since))| since.elapsed() > STALLED_AFTER.get())
            .map(|(group, _)| *group)
            .collect()
    }
}

/// The shards in which no task can start until nodes come back. An election does not make a shard one of them.
fn lost_shards<R: Runtime>(node: &Node<R>, exchange: &Exchange) -> BTreeSet<u32> {
    let is_unavailable = |shard: &u32| {
        readiness::lost_quorum(node, *shard).is_some()
            || lock(&node.state().unusable).contains(shard)
    };
    // This node may not know the current voters, so the word of a leader counts for more.
    let has_leader = |shard: &u32| {
        let others = lock(&exchange.others);
        let is_led_elsewhere = others.values().any(|other| other.may_lead(*shard));
        is_led_elsewhere || lock(&exchange.own).leads.contains(shard)
    };

    // The usual case, without a look at each group.
    let peers = node.peers().map(Peers::nodes).unwrap_or_default();
    let reaches_all = peers.into_iter().all(|id| leader_calls::reaches(node, id));
    if reaches_all && lock(&node.state().unusable).is_empty() {
        return BTreeSet::new();
    }
    (1..node.group_count())
        .filter(|shard| is_unavailable(shard) && !has_leader(shard))
        .collect()
}

fn log_change(before: Option<Impairment>, now: Option<Impairment>) {
    match (before, now) {
        (None, Some(impairment)) => {
            sometimes!(
                impairment == Impairment::HungDisk,
                "watchdog: withdrawn for a hung disk"
            );
            sometimes!(
                impairment == Impairment::Unreachable,
                "watchdog: withdrawn for a closed port"
            );
            sometimes!(
                impairment == Impairment::Distant,
                "watchdog: withdrawn for its distance"
            );
            sometimes!(
                impairment == Impairment::Flapping,
                "watchdog: withdrawn for flapping connections"
            );
            sometimes!(
                impairment == Impairment::HungMetadata,
                "watchdog: withdrawn for hung metadata"
            );
            tracing::warn!(
                component = "watchdog",
                "this node withdraws: {}",
                impairment.problem()
            );
        }
        (Some(_), None) => tracing::info!(component = "watchdog", "this node may lead again"),
        _ => {}
    }
}

/// What a node has observed of itself.
#[derive(Clone, Copy, Debug, Default)]
struct Symptoms {
    current_sync: Duration,
    slowest_sync: Duration,
    is_one_way: bool,
    nearest: Option<Duration>,
    fewest_resets: u64,
    is_metadata_hung: bool,
}

impl Symptoms {
    /// Whether the cluster is better off without this node as a leader. `voters`: those of each of its groups, and
    /// both sets of a joint configuration.
    fn impairment(
        self,
        before: Option<Impairment>,
        others: &BTreeMap<u64, Vitals>,
        voters: impl Fn() -> Vec<BTreeSet<u64>>,
    ) -> Option<Impairment> {
        self.silencing_impairment(before, others, voters)
            .or_else(|| self.hung_metadata(others))
    }

    /// A node with hung metadata hands its groups over and goes on voting, so the others need no majority without it.
    /// One node that can take its work is enough.
    fn hung_metadata(self, others: &BTreeMap<u64, Vitals>) -> Option<Impairment> {
        let can_take_over =
            |other: &Vitals| !other.is_withdrawn && !other.slow_applies.contains(&METADATA_GROUP);

        (self.is_metadata_hung && others.values().any(can_take_over))
            .then_some(Impairment::HungMetadata)
    }

    /// The impairments for which a node goes silent, so that the others must elect leaders among themselves.
    fn silencing_impairment(
        self,
        before: Option<Impairment>,
        others: &BTreeMap<u64, Vitals>,
        voters: impl Fn() -> Vec<BTreeSet<u64>>,
    ) -> Option<Impairment> {
        let has_majority = |voters: &BTreeSet<u64>, is_better: &dyn Fn(&Vitals) -> bool| {
            let fit = voters
                .iter()
                .filter_map(|id| others.get(id))
                .filter(|other| !other.is_withdrawn || other.can_be_elected);
            2 * fit.filter(|other| is_better(other)).count() > voters.len()
        };
        let is_faster = |other: &Vitals| {
            let slowest = Duration::from_micros(other.slowest_sync_us);
            FASTER * slowest < self.slowest_sync && slowest < SYNC_STUCK.get()
        };
        let is_spare_in = |voters: &BTreeSet<u64>| has_majority(voters, &is_faster);
        // While the disk hangs, a group that has no majority without this node has none with it either. Afterwards it has.
        let hangs = self.current_sync > SYNC_OVERDUE.get() && voters().iter().any(is_spare_in);
        let has_hung =
            before == Some(Impairment::HungDisk) && self.slowest_sync > SYNC_OVERDUE.get();
        if hangs || (has_hung && voters().iter().all(is_spare_in)) {
            return Some(Impairment::HungDisk);
        }
        if self.is_one_way {
            return Some(Impairment::Unreachable);
        }
        // A node whose disk hangs cannot withdraw while this one has, so it must not be the reason for this one to stay away.
        let has_hung_disk = |other: &Vitals| {
            Duration::from_micros(other.slowest_sync_us)
                > SYNC_OVERDUE.get().max(FASTER * self.slowest_sync)
        };
        let is_spare = |is_better: &dyn Fn(&Vitals) -> bool| {
            let (voters, is_better) = (voters(), |other: &Vitals| {
                is_better(other) && !has_hung_disk(other)
            });
            !voters.is_empty() && voters.iter().all(|voters| has_majority(voters, &is_better))
        };
        let flaps = self.fewest_resets
            >= if before == Some(Impairment::Flapping) {
                1
            } else {
                RESETS_MAX
            };
        if flaps && is_spare(&|other| 2 * other.fewest_resets < self.fewest_resets) {
            return Some(Impairment::Flapping);
        }
        let limit = if before == Some(Impairment::Distant) {
            DISTANT.get().1
        } else {
            DISTANT.get().0
        };
        let nearest = self.nearest.filter(|nearest| *nearest > limit)?;
        let is_near = |other: &Vitals| {
            other.nearest_us > 0 && 2 * Duration::from_micros(other.nearest_us) < nearest
        };
        is_spare(&is_near).then_some(Impairment::Distant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIT: Vitals = Vitals {
        is_withdrawn: false,
        slowest_sync_us: 2_000,
        nearest_us: 500,
        leads: Vec::new(),
        fewest_resets: 0,
        slow_applies: Vec::new(),
        can_be_elected: false,
    };

    fn decide(symptoms: Symptoms, others: &[Vitals]) -> Option<Impairment> {
        symptoms.impairment(None, &(2..).zip(others.iter().cloned()).collect(), || {
            vec![[1, 2, 3].into()]
        })
    }

    #[test]
    fn of_two_disks_that_hang_in_turn_the_one_that_has_recovered_is_better() {
        let seconds = Duration::from_secs;
        let slowest = |seconds: u64| Vitals {
            slowest_sync_us: seconds * 1_000_000,
            ..FIT
        };
        let beside = |own: u64, answers: [u64; 4]| {
            let mut other = Other::default();
            answers
                .into_iter()
                .for_each(|sync| other.answered(Some(slowest(sync))));
            let hung = Symptoms {
                current_sync: seconds(own),
                slowest_sync: seconds(own),
                ..Symptoms::default()
            };
            decide(
                hung,
                &[
                    FIT,
                    other
                        .vitals_beside(hung.current_sync)
                        .expect("it has answered"),
                ],
            )
        };
        assert_eq!(beside(6, [40, 40, 40, 40]), Some(Impairment::HungDisk));
        assert_eq!(beside(6, [37, 38, 39, 40]), None, "the other hangs too");
        assert_eq!(beside(2, [2, 2, 2, 2]), None, "both are slow");
        let recovered = Symptoms {
            slowest_sync: seconds(40),
            ..Symptoms::default()
        };
        let stays_withdrawn = |other| {
            let others = [(2, FIT), (3, slowest(other))].into();
            recovered
                .impairment(Some(Impairment::HungDisk), &others, || {
                    vec![[1, 2, 3].into()]
                })
                .is_some()
        };
        assert_eq!([stays_withdrawn(0), stays_withdrawn(6)], [true, false]);
    }

    #[test]
    fn a_distant_or_flapping_node_comes_back_for_one_whose_disk_hangs() {
        let distant = Symptoms {
            nearest: Some(Duration::from_millis(400)),
            ..Symptoms::default()
        };
        let flapping = Symptoms {
            fewest_resets: RESETS_MAX,
            ..Symptoms::default()
        };
        let others = [
            FIT,
            Vitals {
                slowest_sync_us: 2_000_000,
                ..FIT
            },
        ];
        for symptoms in [distant, flapping] {
            assert_eq!(decide(symptoms, &others), None);
            let as_slow = Symptoms {
                slowest_sync: Duration::from_secs(1),
                ..symptoms
            };
            assert!(
                decide(as_slow, &others).is_some(),
                "its own disk is no better"
            );
        }
    }

    #[test]
    fn hung_metadata_needs_only_one_node_that_can_take_over() {
        let hung = Symptoms {
            is_metadata_hung: true,
            ..Symptoms::default()
        };
        let also_slow = Vitals {
            slow_applies: vec![METADATA_GROUP],
            ..FIT
        };

        assert_eq!(decide(hung, &[FIT]), Some(Impairment::HungMetadata));
        assert_eq!(decide(hung, &[also_slow]), None);
        assert_eq!(decide(hung, &[]), None);
    }

    #[test]
    fn a_node_with_hung_metadata_counts_for_the_majority_beside_a_hung_disk() {
        let hung_disk = Symptoms {
            current_sync: 2 * SYNC_OVERDUE.get(),
            slowest_sync: 2 * SYNC_OVERDUE.get(),
            ..Symptoms::default()
        };
        let withdrawn = |can_be_elected| Vitals {
            is_withdrawn: true,
            can_be_elected,
            ..FIT
        };

        assert_eq!(
            decide(hung_disk, &[FIT, withdrawn(true)]),
            Some(Impairment::HungDisk)
        );
        assert_eq!(decide(hung_disk, &[FIT, withdrawn(false)]), None);
    }

    #[test]
    fn a_node_withdraws_only_if_a_majority_is_better_off() {
        let overdue = Symptoms {
            current_sync: 2 * SYNC_OVERDUE.get(),
            slowest_sync: 2 * SYNC_OVERDUE.get(),
            ..Symptoms::default()
        };
        assert_eq!(decide(overdue, &[FIT, FIT]), Some(Impairment::HungDisk));
        assert_eq!(
            decide(
                overdue,
                &[
                    FIT,
                    Vitals {
                        slowest_sync_us: 1_200_000,
                        ..FIT
                    }
                ]
            ),
            None
        );
        assert_eq!(decide(overdue, &[FIT]), None);
        assert_eq!(
            decide(
                Symptoms {
                    current_sync: Duration::ZERO,
                    ..overdue
                },
                &[FIT, FIT]
            ),
            None,
            "it has recovered"
        );
        let distant = Symptoms {
            nearest: Some(Duration::from_millis(400)),
            ..Symptoms::default()
        };
        assert_eq!(decide(distant, &[FIT, FIT]), Some(Impairment::Distant));
        assert_eq!(
            decide(
                distant,
                &[(); 2].map(|()| Vitals {
                    nearest_us: 300_000,
                    ..FIT
                })
            ),
            None
        );
        let flapping = Symptoms {
            fewest_resets: RESETS_MAX,
            ..Symptoms::default()
        };
        assert_eq!(decide(flapping, &[FIT, FIT]), Some(Impairment::Flapping));
        assert_eq!(
            decide(
                flapping,
                &[(); 2].map(|()| Vitals {
                    fewest_resets: 4,
                    ..FIT
                })
            ),
            None
        );
        assert_eq!(
            decide(
                Symptoms {
                    fewest_resets: 2,
                    ..flapping
                },
                &[FIT, FIT]
            ),
            None,
            "both others have restarted"
        );
        assert_eq!(decide(Symptoms::default(), &[FIT, FIT]), None);
    }
}
