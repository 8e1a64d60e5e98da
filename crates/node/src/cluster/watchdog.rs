//! Detects partial failures of this node, and makes it withdraw.
//!
//! Raft replaces a leader that is silent. One whose disk hangs, whose port is closed, whose connections flap or that is
//! far away still sends heartbeats, and would keep its shards. Only that node can tell, so it *withdraws*: it stops
//! acting as a leader or a candidate, and the cluster treats it as down. It does so only while the others are better
//! off, so slow disks or long links everywhere change nothing.
//!
//! To compare, each node *probes* all others for their [`Vitals`]. In each *round*, [`Watchdog::check`] measures this
//! node's [`Symptoms`], decides, and publishes the [`Findings`].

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

/// The time between two rounds of the watchdog.
const CHECK_INTERVAL: Knob<Duration> =
    Knob::near("cluster watchdog: look every", Duration::from_millis(250));
const PROBE_INTERVAL: Knob<Duration> =
    Knob::near("cluster watchdog: ask every", Duration::from_secs(1));
const PROBE_TIMEOUT: Knob<Duration> =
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
const CONTACT_TIMEOUT: Knob<Duration> = Knob::near(
    "cluster watchdog: called within",
    Duration::from_millis(900),
);
/// Two limits for the round trip to the nearest node: a node withdraws above the first, and comes back below the second.
const DISTANT: Knob<(Duration, Duration)> = Knob::new(
    "cluster watchdog: distant",
    (Duration::from_millis(150), Duration::from_millis(100)),
    &[(Duration::from_millis(135), Duration::from_millis(110))],
);
/// The shortest of so many round trips counts: load lengthens some of them, and distance lengthens all.
const ROUND_TRIPS: usize = 3;
/// A node withdraws when its connection with each other node was reset so often in [`RESETS_REMEMBERED`], and comes
/// back when one was not reset at all. A restart of the other node causes two resets.
const RESETS_MAX: u64 = 5;
const RESETS_REMEMBERED: Knob<Duration> = Knob::near(
    "cluster watchdog: resets remembered",
    Duration::from_secs(10),
);
/// A replica is stalled if it applies nothing for so long, although it has entries, or refuses them for lack of a quorum.
const STALLED_AFTER: Knob<Duration> =
    Knob::near("cluster watchdog: stalled after", Duration::from_secs(5));

/// What a node reports of its own health, as the answer to a probe.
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
    /// The recent resets of its connections, counted for each other node: the lowest of these counts.
    #[prost(uint64, tag = "5")]
    fewest_resets: u64,
    /// The groups whose replicas have applied nothing for [`SLOW_AFTER`]. Releases up to 0.2.0 name none.
    #[prost(uint32, repeated, tag = "6")]
    slow_applies: Vec<u32>,
    /// Whether it has withdrawn by hand-overs alone, so that it can still stand for election and lead for a moment.
    #[prost(bool, tag = "7")]
    can_be_elected: bool,
}

/// What the recent probes have shown of another node.
#[derive(Default)]
struct Other {
    /// `None` if its release does not report them.
    vitals: Option<Vitals>,
    /// The durations of the last [`ROUND_TRIPS`] probes, newest first.
    round_trips: VecDeque<Duration>,
    /// [`Peers::resets`] after the last probe.
    resets: u64,
    /// Answers since [`Vitals::slowest_sync_us`] last grew.
    steady_answers: u32,
}

impl Other {
    /// Records the answer to a probe.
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

    /// Whether this node says that it leads the group with progress. A node of an earlier release reports nothing, so
    /// it may lead any group.
    fn may_lead(&self, group: u32) -> bool {
        self.vitals
            .as_ref()
            .is_none_or(|vitals| vitals.leads.contains(&group))
    }

    /// The other node's vitals, for comparison with a node whose running sync has taken `current_sync` so far.
    ///
    /// Beside a disk that is stuck right now, a disk that has recovered counts as perfect, however long it had hung.
    fn vitals_beside(&self, current_sync: Duration) -> Option<Vitals> {
        let mut vitals = self.vitals.clone()?;

        let is_own_disk_stuck = current_sync > SYNC_STUCK.get();
        let has_recovered = self.steady_answers >= RECOVERED_AFTER;
        if is_own_disk_stuck && has_recovered {
            vitals.slowest_sync_us = 0;
        }
        Some(vitals)
    }
}

/// The vitals that nodes exchange. As a [`Handler`], it answers the probes of other nodes.
#[derive(Default)]
struct Exchange {
    /// This node's vitals, as of the watchdog's last round.
    local: Mutex<Vitals>,
    /// The nodes that answer probes, by id.
    others: Mutex<BTreeMap<u64, Other>>,
}

impl Exchange {
    /// What the probes have shown so far. See [`Other::vitals_beside`] for `current_sync`.
    fn survey(&self, current_sync: Duration) -> Survey {
        let others = lock(&self.others);

        let nearest = others
            .values()
            .filter(|other| other.round_trips.len() == ROUND_TRIPS)
            .flat_map(|other| other.round_trips.iter().copied())
            .min();
        let vitals = others
            .iter()
            .filter_map(|(id, other)| Some((*id, other.vitals_beside(current_sync)?)))
            .collect();
        Survey { nearest, vitals }
    }
}

impl Handler for Exchange {
    fn handle(&self, _from: u64, _body: Bytes) -> ResponseFuture {
        let vitals = lock(&self.local).encode_to_vec();
        Box::pin(async { Ok(vitals.into()) })
    }
}

/// A snapshot of what is known of the other nodes.
struct Survey {
    /// The shortest round trip to any node that has answered [`ROUND_TRIPS`] probes.
    nearest: Option<Duration>,
    /// By node id.
    vitals: BTreeMap<u64, Vitals>,
}

/// Makes a starting node report itself as withdrawn, until [`run`] takes over. It answers pings while it opens its
/// groups, which may take long, and the others would leave it its task queues otherwise.
///
/// It also acts as withdrawn until its last group is open. Otherwise a group that opens early could be led by a node
/// that answers no call yet.
pub(crate) fn report_starting<R: Runtime>(peers: &Peers<R>) {
    peers.set_withdrawn(true);

    let vitals = Vitals {
        is_withdrawn: true,
        ..Vitals::default()
    };
    let exchange = Exchange {
        local: Mutex::new(vitals),
        ..Exchange::default()
    };
    peers.register(SERVICE, Arc::new(exchange));
}

/// Probes the other nodes and checks this one, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let exchange = Arc::<Exchange>::default();

    let probing = async {
        let Some(peers) = node.peers() else { return };
        peers.register(SERVICE, exchange.clone());

        while !node.is_stopped() {
            let probes = peers
                .nodes()
                .into_iter()
                .map(|id| probe(peers, id, &exchange));
            join(join_all(probes), pause_between_probes(&node)).await;
        }
    };

    let checking = async {
        let mut watchdog = Watchdog::<R>::default();
        while !node.is_stopped() {
            // A single node cannot leave its work to another one. It only reports, which is less urgent.
            let interval = if node.is_single_node() {
                PROBE_INTERVAL.get()
            } else {
                CHECK_INTERVAL.get()
            };
            R::sleep(interval).await;
            watchdog.check(&node, &exchange);
        }
    };

    join(probing, checking).await;
}

/// Waits for [`PROBE_INTERVAL`], or less while a sync of the log is slow. If all disks have stalled at once, this node
/// must learn that before it withdraws.
async fn pause_between_probes<R: Runtime>(node: &Node<R>) {
    let began = R::Instant::now();

    loop {
        R::sleep(2 * CHECK_INTERVAL.get()).await;
        if began.elapsed() >= PROBE_INTERVAL.get() {
            return;
        }

        let current_sync = node.0.opener.log.sync_under_way();
        if current_sync.is_some_and(|sync| sync > CHECK_INTERVAL.get()) {
            return;
        }
    }
}

/// Asks the node `id` for its vitals (its report on its own health), and records them with the round trip. A node that
/// does not answer is forgotten, unless its connection was just reset.
async fn probe<R: Runtime>(peers: &Peers<R>, id: u64, exchange: &Exchange) {
    let began = R::Instant::now();
    let answer = peers
        .call(id, SERVICE, Bytes::new(), PROBE_TIMEOUT.get())
        .await;
    // A refusal is an answer too: a release without this service sends one.
    let has_answered = matches!(answer, Ok(_) | Err(PeerError::Refused(_)));

    let peer_ids = peers.nodes();
    let mut others = lock(&exchange.others);
    let other = others.entry(id).or_default();

    // Most probes are lost while connections flap, so the last answer holds.
    let resets = peers.resets(id);
    let was_reset = resets != other.resets;
    other.resets = resets;
    if was_reset && !has_answered && other.vitals.is_some() {
        return;
    }

    other.answered(answer.ok().and_then(|answer| Vitals::decode(answer).ok()));
    other.round_trips.push_front(began.elapsed());
    other.round_trips.truncate(ROUND_TRIPS);

    others.retain(|other_id, _| {
        let is_silent = *other_id == id && !has_answered;
        peer_ids.contains(other_id) && !is_silent
    });
}

/// What the watchdog remembers from one round to the next.
struct Watchdog<R: Runtime> {
    /// When a sync was seen under way lately, and for how long it had been.
    syncs: VecDeque<(R::Instant, Duration)>,
    /// [`Peers::resets`] of each node in the recent rounds, oldest first.
    resets: VecDeque<(R::Instant, BTreeMap<u64, u64>)>,
    /// Since when other nodes answer this one, and none of them calls it.
    one_way_since: Option<R::Instant>,
    /// For each group with work that waits: its applied index, and since when it has had that index.
    waiting: BTreeMap<u32, (Option<u64>, R::Instant)>,
    /// Since when each group has been one of [`Findings::leaderless`], or about to become one.
    leaderless_since: BTreeMap<u32, R::Instant>,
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
            leaderless_since: BTreeMap::new(),
            applies: ApplyProgress::new(),
            freeze: None,
        }
    }
}

/// How long the syncs of this node's log take.
#[derive(Clone, Copy)]
struct SyncTimes {
    /// How long the running sync has taken so far; zero if none runs.
    current: Duration,
    /// The longest that was seen in [`SYNC_REMEMBERED`].
    slowest: Duration,
}

impl<R: Runtime> Watchdog<R> {
    /// Runs one round: measures this node, lets it withdraw or come back, and publishes the findings.
    /// A node that has withdrawn acts neither as a leader nor as a candidate.
    fn check(&mut self, node: &Node<R>, exchange: &Exchange) {
        let syncs = self.measure_syncs(node);
        self.applies.update(node);
        let mut findings = Findings {
            stalled: self.stalled(node),
            hung_applies: self.applies.stuck_for(HUNG_AFTER.get()).collect(),
            frozen_shard: self.frozen_shard(node),
            is_disk_stuck: syncs.current > SYNC_STUCK.get(),
            ..Findings::default()
        };

        if let Some(peers) = node.peers() {
            self.compare_with_others(node, peers, exchange, syncs, &mut findings);
        }

        let health = &node.state().health;
        health.set(findings);
        // Calls that wait for a group whose majority this node cannot reach have no timer of their own for that.
        if leader_calls::is_any_cut_off(node) {
            health.cut_off.notify_waiters();
        }
    }

    fn measure_syncs(&mut self, node: &Node<R>) -> SyncTimes {
        let now = R::Instant::now();
        self.syncs
            .retain(|(seen_at, _)| now - *seen_at < SYNC_REMEMBERED.get());

        let current = node.0.opener.log.sync_under_way();
        if let Some(current) = current {
            self.syncs.push_back((now, current));
        }

        let slowest = self.syncs.iter().map(|(_, sync)| *sync).max();
        SyncTimes {
            current: current.unwrap_or_default(),
            slowest: slowest.unwrap_or_default(),
        }
    }

    /// The part of a round that needs a cluster. It decides whether this node withdraws, completes `findings` with
    /// what the other nodes report, and updates the vitals that this node reports to them.
    ///
    /// A node *withdraws* from leading when it has an *impairment*: a fault such as a hung disk or a closed port, which
    /// Raft does not notice. *Vitals* are a node's report on its own health.
    fn compare_with_others(
        &mut self,
        node: &Node<R>,
        peers: &Peers<R>,
        exchange: &Exchange,
        syncs: SyncTimes,
        findings: &mut Findings,
    ) {
        let before = node.state().health.impairment();
        // `nearest` is the round trip to the nearest other node, and `vitals` are the reports of the others.
        let Survey { nearest, vitals } = exchange.survey(syncs.current);
        let symptoms = Symptoms {
            current_sync: syncs.current,
            slowest_sync: syncs.slowest,
            is_one_way: self.is_one_way(peers),
            nearest,
            fewest_resets: self.fewest_resets(peers),
            is_metadata_hung: findings.hung_applies.contains(&METADATA_GROUP),
        };
        findings.impairment = symptoms.impairment(before, &vitals, || voter_sets(node));

        findings.withdrawn = vitals
            .iter()
            .filter(|(_, other)| other.is_withdrawn)
            .map(|(id, _)| *id)
            .collect();
        findings.slow_applies_elsewhere = vitals
            .iter()
            .map(|(id, other)| (*id, other.slow_applies.clone()))
            .collect();

        // With any impairment the node gives up its leaderships. With most it also goes silent in Raft.
        let is_withdrawn = findings.impairment.is_some();
        let is_silent = findings.impairment.is_some_and(Impairment::silences_raft);
        *lock(&exchange.local) = Vitals {
            is_withdrawn,
            slowest_sync_us: syncs.slowest.as_micros() as u64,
            // Zero would mean that it is not known.
            nearest_us: nearest.map_or(0, |nearest| nearest.as_micros().max(1) as u64),
            leads: groups_led_with_progress(node, findings),
            fewest_resets: symptoms.fewest_resets,
            slow_applies: self.applies.stuck_for(SLOW_AFTER.get()).collect(),
            can_be_elected: is_withdrawn && !is_silent,
        };

        findings.leaderless = self.leaderless(node, exchange);
        // Matching withholds the tasks of lost shards, which cannot start until nodes come back.
        let lost_shards = lost_shards(node, exchange);
        node.state()
            .dispatch
            .set_lost_shards(lost_shards, node.now());

        peers.set_withdrawn(is_silent);
        log_change(before, findings.impairment);
    }

    /// Whether other nodes answer this node's calls, while none of them has called it for a while. Then its port is
    /// probably closed.
    fn is_one_way(&mut self, peers: &Peers<R>) -> bool {
        let is_recent =
            |at: Option<R::Instant>| at.is_some_and(|at| at.elapsed() < CONTACT_TIMEOUT.get());
        let contacts = peers.nodes().into_iter().map(|id| peers.contact(id));
        let reached: Vec<Contact<_>> = contacts
            .filter(|contact| is_recent(contact.answered))
            .collect();

        let last_incoming_call = reached.iter().filter_map(|contact| contact.called).max();
        if reached.is_empty() || is_recent(last_incoming_call) {
            self.one_way_since = None;
            return false;
        }

        // After a start, a pause or a partition, one direction works a moment before the other.
        let one_way_since = self.one_way_since.get_or_insert_with(R::Instant::now);
        one_way_since.elapsed() > CONTACT_TIMEOUT.get()
    }

    /// Counts the resets of the connection with each running node in [`RESETS_REMEMBERED`], and returns the lowest
    /// count. It is high only if all connections flap, which points to this node as the cause.
    fn fewest_resets(&mut self, peers: &Peers<R>) -> u64 {
        self.resets
            .retain(|(at, _)| at.elapsed() < RESETS_REMEMBERED.get());
        let totals: BTreeMap<u64, u64> = peers
            .nodes()
            .into_iter()
            .map(|id| (id, peers.resets(id)))
            .collect();

        let is_running = |id: u64| {
            peers
                .last_heard(id)
                .is_some_and(|at| at.elapsed() < ONE_WAY_AFTER.get())
        };
        let oldest_total = |id: &u64| {
            let (_, oldest_totals) = self.resets.front()?;
            oldest_totals.get(id).copied()
        };
        let fewest = totals
            .iter()
            .filter(|(id, _)| is_running(**id))
            .map(|(id, total)| total.saturating_sub(oldest_total(id).unwrap_or(*total)))
            .min();

        self.resets.push_back((R::Instant::now(), totals));
        fewest.unwrap_or_default()
    }

    /// The groups that no node claims to lead with progress, for longer than outdated answers to probes could explain.
    /// With a usable replica here, only the claim of the leader that it knows counts; otherwise that of any other node.
    fn leaderless(&mut self, node: &Node<R>, exchange: &Exchange) -> BTreeSet<u32> {
        let others = lock(&exchange.others);
        let is_led = |group| {
            if groups::has_usable_replica(node, group) {
                // A leader that does not answer in time may only be busy.
                groups::known_leader(node, group)
                    .and_then(|id| others.get(&id))
                    .is_none_or(|leader| leader.may_lead(group))
            } else {
                others.values().any(|other| other.may_lead(group))
            }
        };

        self.leaderless_since = (0..node.group_count())
            .filter(|group| !is_led(*group))
            .map(|group| {
                let since = self.leaderless_since.get(&group).copied();
                (group, since.unwrap_or_else(R::Instant::now))
            })
            .collect();

        self.leaderless_since
            .iter()
            .filter(|(_, since)| since.elapsed() > 2 * PROBE_INTERVAL.get())
            .map(|(group, _)| *group)
            .collect()
    }

    /// The source shard of a split, if its slots have been frozen for longer than [`STALLED_AFTER`].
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

    /// The groups whose replica here has work, and has applied nothing for [`STALLED_AFTER`].
    fn stalled(&mut self, node: &Node<R>) -> BTreeSet<u32> {
        for (number, group) in (0..).zip(node.groups()) {
            let metrics = group.metrics();
            // Work is an entry that is not applied, or a lost quorum that the network does not explain. Voters that do
            // not even answer pings are reported as unreachable instead.
            let is_refusing = group.has_lost_quorum() && !leader_calls::is_cut_off(node, number);
            let has_work = metrics.last > metrics.applied || is_refusing;
            if !has_work || !node.has_replica(number) {
                self.waiting.remove(&number);
                continue;
            }

            let is_new_wait = self
                .waiting
                .get(&number)
                .is_none_or(|(applied, _)| *applied != metrics.applied);
            if is_new_wait {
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

/// The voters of each group that has a replica on this node. A joint configuration gives two sets.
fn voter_sets<R: Runtime>(node: &Node<R>) -> Vec<BTreeSet<u64>> {
    (0..)
        .zip(node.groups())
        .filter(|(number, _)| node.has_replica(*number))
        .flat_map(|(_, group)| group.voter_sets())
        .collect()
}

/// The groups that this node leads and that make progress. A node that has withdrawn claims none.
fn groups_led_with_progress<R: Runtime>(node: &Node<R>, findings: &Findings) -> Vec<u32> {
    if findings.impairment.is_some() {
        return Vec::new();
    }

    // A leader that is cut off refuses commands, so nothing waits to be applied, and it does not count as stalled.
    let is_stuck = |group: u32| {
        findings.stalled.contains(&group)
            || findings.frozen_shard == Some(group)
            || leader_calls::is_cut_off(node, group)
    };
    (0..node.group_count())
        .filter(|group| node.state().leads(*group) && !is_stuck(*group))
        .collect()
}

/// The shards in which no task can start until nodes come back. An election does not make a shard one of them.
fn lost_shards<R: Runtime>(node: &Node<R>, exchange: &Exchange) -> BTreeSet<u32> {
    let is_unavailable = |shard: &u32| {
        readiness::lost_quorum(node, *shard).is_some()
            || lock(&node.state().unusable).contains(shard)
    };
    // This node may not know the current voters. So a shard is not lost while any node reports that it leads it.
    let has_leader = |shard: &u32| {
        let others = lock(&exchange.others);
        let is_led_elsewhere = others.values().any(|other| other.may_lead(*shard));
        is_led_elsewhere || lock(&exchange.local).leads.contains(shard)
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

/// Logs when this node withdraws or comes back. A change from one impairment to another is not logged.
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
    /// See [`SyncTimes::current`].
    current_sync: Duration,
    /// See [`SyncTimes::slowest`].
    slowest_sync: Duration,
    /// Whether it reaches other nodes, and none of them reaches it.
    is_one_way: bool,
    /// The round trip to the nearest other node.
    nearest: Option<Duration>,
    /// See [`Vitals::fewest_resets`].
    fewest_resets: u64,
    /// Whether its replica of the metadata group applies nothing, although it could.
    is_metadata_hung: bool,
}

impl Symptoms {
    /// The reason why the cluster is better off without this node as a leader, if there is one.
    ///
    /// `before` is the result of the last round: a node that has withdrawn must get clearly better to come back.
    /// `voter_sets` gives the voters of each of this node's groups, and is called only if a symptom is serious.
    fn impairment(
        self,
        before: Option<Impairment>,
        others: &BTreeMap<u64, Vitals>,
        voter_sets: impl Fn() -> Vec<BTreeSet<u64>>,
    ) -> Option<Impairment> {
        // For these four the node goes silent, so that the others must elect leaders among themselves.
        if self.has_hung_disk(before, others, &voter_sets) {
            return Some(Impairment::HungDisk);
        }
        // This node reaches the others, but none of them reaches it.
        if self.is_one_way {
            return Some(Impairment::Unreachable);
        }
        if self.is_flapping(before, others, &voter_sets) {
            return Some(Impairment::Flapping);
        }
        if self.is_distant(before, others, &voter_sets) {
            return Some(Impairment::Distant);
        }

        // Its replica of the metadata group applies nothing. For that the node withdraws, but still takes part in Raft.
        if self.has_hung_metadata(others) {
            return Some(Impairment::HungMetadata);
        }
        None
    }

    /// Whether this node should withdraw because it does not apply the metadata. It then hands its groups over and goes
    /// on voting, so the others need no majority without it. One node that can take its work is enough.
    fn has_hung_metadata(self, others: &BTreeMap<u64, Vitals>) -> bool {
        let can_take_over =
            |other: &Vitals| !other.is_withdrawn && !other.slow_applies.contains(&METADATA_GROUP);

        self.is_metadata_hung && others.values().any(can_take_over)
    }

    /// Whether this node should withdraw from leading, or stay withdrawn, because its disk hangs or has hung lately.
    /// `before` is why it was withdrawn in the last round, `others` are the other nodes' reports on their health, and
    /// `voter_sets` gives the voters of each of this node's groups.
    fn has_hung_disk(
        self,
        before: Option<Impairment>,
        others: &BTreeMap<u64, Vitals>,
        voter_sets: &dyn Fn() -> Vec<BTreeSet<u64>>,
    ) -> bool {
        let is_faster = |other: &Vitals| {
            let slowest = Duration::from_micros(other.slowest_sync_us);
            FASTER * slowest < self.slowest_sync && slowest < SYNC_STUCK.get()
        };
        let has_faster_majority =
            |voters: &BTreeSet<u64>| has_better_majority(voters, others, &is_faster);

        // While the disk hangs, a group that has no majority without this node has none with it either. So it is
        // enough that one group gains.
        let hangs = self.current_sync > SYNC_OVERDUE.get();
        if hangs && voter_sets().iter().any(has_faster_majority) {
            return true;
        }

        // Once the disk works again, such a group could use this node. So it stays away only if no group needs it.
        let has_hung =
            before == Some(Impairment::HungDisk) && self.slowest_sync > SYNC_OVERDUE.get();
        has_hung && voter_sets().iter().all(has_faster_majority)
    }

    /// Whether this node should withdraw, or stay withdrawn, because all its connections are reset again and again.
    fn is_flapping(
        self,
        before: Option<Impairment>,
        others: &BTreeMap<u64, Vitals>,
        voter_sets: &dyn Fn() -> Vec<BTreeSet<u64>>,
    ) -> bool {
        let threshold = if before == Some(Impairment::Flapping) {
            1
        } else {
            RESETS_MAX
        };
        let is_steadier = |other: &Vitals| 2 * other.fewest_resets < self.fewest_resets;

        self.fewest_resets >= threshold && self.is_dispensable(others, &voter_sets(), &is_steadier)
    }

    /// Whether this node should withdraw from leading, or stay withdrawn, because it is far from all others while they
    /// are near each other. `before` is why it was withdrawn in the last round. `nearest`, here and in the reports of
    /// the `others`, is a node's round trip to its nearest peer; a report has 0 if that is not known.
    fn is_distant(
        self,
        before: Option<Impairment>,
        others: &BTreeMap<u64, Vitals>,
        voter_sets: &dyn Fn() -> Vec<BTreeSet<u64>>,
    ) -> bool {
        let (withdraw_above, return_below) = DISTANT.get();
        let limit = if before == Some(Impairment::Distant) {
            return_below
        } else {
            withdraw_above
        };
        let Some(nearest) = self.nearest else {
            return false;
        };

        let is_nearer = |other: &Vitals| {
            other.nearest_us > 0 && 2 * Duration::from_micros(other.nearest_us) < nearest
        };
        // This node is dispensable if each of its groups has a majority of other voters that are nearer.
        nearest > limit && self.is_dispensable(others, &voter_sets(), &is_nearer)
    }

    /// Whether every group of this node has a majority of other voters that are better off by `is_better`, and whose
    /// disks work.
    fn is_dispensable(
        self,
        others: &BTreeMap<u64, Vitals>,
        voter_sets: &[BTreeSet<u64>],
        is_better: &dyn Fn(&Vitals) -> bool,
    ) -> bool {
        // A node whose disk hangs cannot withdraw while this one has, so it must not be the reason for this one to stay away.
        let has_hung_disk = |other: &Vitals| {
            Duration::from_micros(other.slowest_sync_us)
                > SYNC_OVERDUE.get().max(FASTER * self.slowest_sync)
        };
        let can_replace = |other: &Vitals| is_better(other) && !has_hung_disk(other);

        !voter_sets.is_empty()
            && voter_sets
                .iter()
                .all(|voters| has_better_majority(voters, others, &can_replace))
    }
}

/// Whether more than half of `voters` are other nodes that can be elected and are better off by `is_better`.
fn has_better_majority(
    voters: &BTreeSet<u64>,
    others: &BTreeMap<u64, Vitals>,
    is_better: &dyn Fn(&Vitals) -> bool,
) -> bool {
    let better_count = voters
        .iter()
        .filter_map(|id| others.get(id))
        .filter(|other| !other.is_withdrawn || other.can_be_elected)
        .filter(|other| is_better(other))
        .count();
    2 * better_count > voters.len()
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
