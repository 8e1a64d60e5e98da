//! The shape of a run: everything that is drawn before it begins.
//!
//! The seed decides twice: a generator of its own draws the shape (machines, clocks, faults, operations), so that the
//! shape does not depend on how tasks interleave; everything else is drawn by the world as it goes. A shape can be made
//! smaller and played again with the same seed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use mainstay_base::{Prng, features, knob};
use mainstay_sim_runtime::Settings;
use mainstay_sim_runtime::delays;
use mainstay_sim_runtime::net::Conditions;

use crate::fault::outbox_mistakes::OutboxMistakes;
use crate::fault::{Fault, Kind};
use crate::mutants::Mutant;
use crate::worker::Habits;
use crate::workload::operation::{Action, Manner, Mix, Operation};
use crate::workload::tenants::Tenant;

/// A run that takes longer than this spins. Long, since the machine may have other work.
const PATIENCE: Duration = Duration::from_secs(600);

/// In [`Shape::chosen_knobs`], an index that is beyond the alternatives of any knob.
pub(crate) const PRODUCTION_VALUE: usize = 100;

/// A node trusts its own clock while that is so near those of the others.
const CLOCKS_AGREE_WITHIN: Duration = Duration::from_secs(2);
/// A clock that is further behind the time in the logs is known to be wrong.
const LOGS_CONTRADICT_FROM: Duration = Duration::from_secs(60);

/// What is drawn before a run begins.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Shape {
    /// The seed.
    pub seed: u64,
    /// Shards of the cluster.
    pub shards: u32,
    /// Replicas of each shard.
    pub replicas: u32,
    /// For each node: its wall clock's distance from true time in nanoseconds, and the drift of its clocks in parts of
    /// a million.
    pub clocks: Vec<(i64, i64)>,
    /// How many of the nodes, the last ones, are not there at the beginning.
    pub joiners: usize,
    /// Packets in a thousand that are lost.
    pub loss: u64,
    /// Bytes that a connection buffers in each direction.
    pub buffer_bytes: usize,
    /// Reads and writes of sockets in a hundred that take only a part.
    pub short_io: u64,
    /// Buggify: a seed, and the percentage of production's knobs that it gives other values.
    pub knobs: (u64, u64),
    /// Knobs that have the alternative of this index, by name. One beyond the last is production's value.
    pub chosen_knobs: BTreeMap<String, usize>,
    /// Whether a probe at each node measures availability.
    pub probes: bool,
    /// Whether clients and workers connect through a load balancer while the faults strike.
    pub has_balancer: bool,
    /// Most latency of a packet.
    pub latency: Duration,
    /// How workers behave.
    pub habits: Habits,
    /// Clients.
    pub clients: usize,
    /// How long nothing happens before the end.
    pub rest: Duration,
    /// What breaks.
    pub faults: Vec<Fault>,
    /// How the tasks of the nodes are delayed, if they are.
    pub delays: Option<delays::Plan>,
    /// The mistakes that leaders are made to commit amid fan-out.
    pub outbox_mistakes: Option<OutboxMistakes>,
    /// What clients do.
    pub operations: Vec<Operation>,
    /// Workloads in other namespaces.
    pub tenants: Vec<Tenant>,
    /// Whether more is damaged than the server promises to bear.
    pub beyond: bool,
    /// A node may also stop itself for a reason that has one of these texts.
    pub stops_for: Vec<String>,
    /// How long each operation of every disk takes, if not as usual.
    pub disks: Option<Range<Duration>>,
    /// The newest feature level that the nodes know at first.
    pub level: u32,
    /// Whether an operator has the newest feature level as soon as all nodes know it.
    pub upgrades: bool,
    /// For how long backups are made.
    pub backups: Option<Duration>,
    /// Whether the cluster archives itself.
    pub archives: bool,
    /// Whether there is a store for closed histories that never fails.
    pub has_archival: bool,
    /// Whether a standby takes over after the faults, while clients work.
    pub promotes: bool,

    /// Whether the nodes inject the faults of `mainstay test` into workflows.
    pub has_chaos: bool,
    /// In a script: those faults by this plan, with a journal whose notes it can count.
    pub chaos_plan: Option<mainstay_chaos::Plan>,
    /// Whether the majority is lost in the end.
    pub loses_majority: bool,
    /// Whether that happens at some step of a split.
    pub splits_at_loss: bool,
    /// Where a row is planted before a last split, if one is.
    pub wrong_row: Option<WrongRow>,
    /// Whether callers must authenticate.
    pub access: bool,
    /// How nodes flush their state and purge their log, if not as usual.
    pub purges: Option<Purges>,
    /// How the cluster sizes itself, if it does.
    pub autoscaling: Option<Autoscaling>,
    /// The part of the recorded conformance scenarios that is played in place of all other work.
    pub conformance_part: Option<u64>,
    /// Set for a case of the baseline.
    pub script: Option<Script>,
    /// A deliberate bug.
    pub mutant: Option<Mutant>,
    /// Those whose steps and checks join the usual work.
    pub focuses: Vec<Focus>,
    /// Set if this focus plays the run by itself, in place of the usual work.
    pub sole_focus: Option<Focus>,
}

/// One node with nothing to do. A stored shape has this for each field that is newer than it.
impl Default for Shape {
    fn default() -> Self {
        Self {
            seed: 0,
            shards: 4,
            replicas: mainstay_node::REPLICAS,
            clocks: vec![(0, 0)],
            joiners: 0,
            loss: 0,
            buffer_bytes: Conditions::default().buffer_bytes,
            short_io: 0,
            knobs: (0, 0),
            chosen_knobs: BTreeMap::new(),
            probes: false,
            has_balancer: false,
            latency: Duration::from_millis(3),
            habits: Habits {
                pollers: 1,
                ..Habits::default()
            },
            clients: 1,
            rest: Duration::ZERO,
            faults: Vec::new(),
            delays: None,
            outbox_mistakes: None,
            operations: Vec::new(),
            tenants: Vec::new(),
            beyond: false,
            stops_for: Vec::new(),
            disks: None,
            level: features::NEWEST,
            upgrades: false,
            backups: None,
            archives: false,
            has_archival: false,
            promotes: false,

            has_chaos: false,
            chaos_plan: None,
            loses_majority: false,
            splits_at_loss: false,
            wrong_row: None,
            access: false,
            purges: None,
            autoscaling: None,
            conformance_part: None,
            script: None,
            mutant: None,
            focuses: Vec::new(),
            sole_focus: None,
        }
    }
}

/// A mechanism or a kind of mistake at which a run is aimed. It needs a state that random faults rarely build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Focus {
    /// A node starts from an old copy of its directory while another one is behind.
    CommitFloor,
    /// Replicas whose rows or logs differ.
    Divergence,
    /// Replicas that are quarantined and rebuilt.
    Quarantine,
    /// Entries that fail in apply, and the verdicts on them.
    Discards,
    /// Messages between shards that are repeated and come late.
    LowWaterMarks,
    /// A shard that is split amid writes.
    Splits,
    /// Shards that a quorum loss has left at different points.
    Reconcile,
    /// Parents, children and schedules of which a quorum loss leaves one side only.
    LostRelatives,
    /// Parents, children and schedules whose runs a retention rule deletes before a quorum loss.
    ExpiredRelatives,
    /// A primary that is fenced while its standby is promoted.
    Fence,
    /// Nodes whose clocks disagree.
    ClockCheck,
    /// Changes that move a due time, whose effect is then awaited.
    DueTimes,
    /// Refusals with their accepted twins, and booleans of requests sent both ways.
    Guards,
    /// Metadata that is deleted and made again while a node is away.
    StaleCaches,
    /// Calm runs in which a policy must make a decision.
    DueDecisions,
    /// Work that reaches limits in bytes.
    ByteLimits,
}

/// A row that no entry wrote, in the slots that a split moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum WrongRow {
    /// Only the leader has it, from whose replica the rows are copied.
    InLeader,
    /// Only one follower has it.
    InFollower,
    /// The same, and the leader dies after the commit. So the voters that are left have no majority.
    InFollowerOfLostLeader,
    /// The same, and the copy has the row too, as if that follower had led and compared before it learnt of the commit.
    InCopyOfLostLeader,
    /// All replicas get it after the rows were copied, like a write that the split has failed to track.
    Untracked,
}

/// Clients make the same requests with any seed, and the wall clock begins at a fixed time.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Script {
    /// Of all that clients draw.
    pub seed: u64,
    /// How the run is played.
    pub extent: Extent,
}

/// How much of a scripted run is played.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Extent {
    /// Until the clients are done. They act at fixed times and disks are fast, so that nothing races.
    Lockstep,
    /// Until the clients are done, with the usual disks.
    Work,
    /// Also the oracles and restores that follow.
    Whole,
}

/// Thresholds of the autoscaler that a short run reaches.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Autoscaling {
    /// How long a trigger must hold.
    pub delay: Duration,
    /// A larger shard is split.
    pub shard_bytes_max: u64,
    /// No shard is split beyond so many.
    pub shards_max: u32,
    /// What applying an entry counts for.
    pub entry_cost: Duration,
}

/// How a node flushes its state and purges its log.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Purges {
    /// How often.
    pub every: Duration,
    /// Entries of a group that are left.
    pub keep: u64,
    /// Entries that are left beyond those for a node that lags.
    pub hold: u64,
}

impl Shape {
    /// Whether every group has five sound voters throughout, so that the cluster serves while any two nodes fail.
    #[must_use]
    pub fn tolerates_two(&self) -> bool {
        let takes_replica = |fault: &Fault| {
            matches!(
                fault.kind,
                Kind::LostDisk
                    | Kind::FailingDisk(_)
                    | Kind::DamagedBlock
                    | Kind::EngineBug(_)
                    | Kind::Remove
                    | Kind::Join
            )
        };
        self.replicas == 5 && self.clocks.len() == 5 && !self.faults.iter().any(takes_replica)
    }

    /// One node with a random workload over `span`, and no faults: what the scenarios start from.
    pub(crate) fn of(prng: &mut Prng, seed: u64, span: Duration) -> Self {
        let clients = 1 + prng.below(5);
        let workflows = 1 + prng.below(8);
        let often = |prng: &mut Prng, most: u64| {
            if prng.below(2) == 0 {
                0
            } else {
                prng.below(most)
            }
        };
        let habits = Habits {
            pollers: 1 + prng.below(4) as usize,
            forgets: often(prng, 50),
            fails: often(prng, 50),
            confuses: often(prng, 100),
            sticky: prng.below(3) != 0,
            more_sticky_polls: seed % 4,
            versioned: false,
        };
        let count = 20 + prng.below(100);
        let slowest = if prng.below(4) == 0 { 40 } else { 4 };
        Self {
            seed,
            shards: 1 + prng.below(4) as u32,
            clocks: vec![Self::clock(prng)],
            loss: if prng.below(5) == 0 { 10 } else { 0 },
            latency: Duration::from_millis(1 + prng.below(slowest)),
            habits,
            clients: clients as usize,
            operations: Operation::draw(prng, Mix::EVEN, count, clients, workflows, span),
            ..Self::default()
        }
    }

    /// The log is purged soon, and leaves little.
    pub(crate) fn purge(&mut self, prng: &mut Prng) {
        let every = Duration::from_millis(500 + prng.below(6000));
        // Often none are left: only then does a purge that goes too far matter.
        let mut entries = || {
            if prng.below(2) == 0 {
                0
            } else {
                prng.below(60)
            }
        };
        let (keep, hold) = (entries(), entries());
        self.purges = Some(Purges { every, keep, hold });
    }

    /// When the last fault is over.
    #[must_use]
    pub fn healed_at(&self) -> Duration {
        self.faults
            .iter()
            .map(|fault| fault.at + fault.lasts)
            .max()
            .unwrap_or_default()
    }

    /// The same on more nodes.
    pub(crate) fn on(mut self, prng: &mut Prng, nodes: usize) -> Self {
        self.clocks = (0..nodes).map(|_| Self::clock(prng)).collect();
        self
    }

    /// A shard or two are split, often with something that breaks on the way.
    pub(crate) fn split(&mut self, prng: &mut Prng, nodes: usize, span: Duration) {
        for number in 0..1 + prng.below(2) {
            let at = Duration::from_micros(prng.below(span.as_micros() as u64));
            // The second may be of what the first split off.
            let shard = 1 + prng.below(u64::from(self.shards) + number) as u32;
            self.operations.push(Operation {
                label: format!("split-{number}"),
                // Nobody else waits for it.
                client: self.clients,
                at,
                workflow: 0,
                action: Action::Split { shard },
                manner: Manner::Insist,
            });
            if prng.below(2) == 0 {
                let fault = Fault::on_the_way(prng, nodes);
                self.faults.push(Fault {
                    at: at + Duration::from_micros(prng.below(3_000_000)),
                    ..fault
                });
            }
        }
        self.clients += 1;
        self.operations.sort_by_key(|operation| operation.at);
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// Wall clocks differ by less than the servers promise to bear.
    pub(crate) fn clock(prng: &mut Prng) -> (i64, i64) {
        (
            prng.below(400_000_000) as i64 - 200_000_000,
            prng.below(401) as i64 - 200,
        )
    }

    /// What the simulated world is given.
    #[must_use]
    pub fn settings(&self, print: bool) -> Settings {
        let latency = Duration::from_micros(200)..self.latency;
        let network = Conditions {
            latency,
            loss: self.loss,
            buffer_bytes: self.buffer_bytes,
            short_io: self.short_io,
        };
        let knobs = knob::Draw {
            seed: self.knobs.0,
            percent: self.knobs.1,
        };
        let mut settings = Settings {
            print,
            network,
            knobs,
            patience: PATIENCE,
            ..Settings::new(self.seed)
        };

        // Days pass there while the nodes are off or frozen, which costs nothing.
        if self.sole_focus == Some(Focus::ClockCheck) {
            settings.limit = Duration::from_hours(30 * 24);
        }
        settings
    }

    /// How long the network may hold up the tenant that makes the most calls one after the other.
    #[must_use]
    pub fn serial_calls_time(&self) -> Duration {
        // A call crosses the network about six times: to its node, to the leader, to a follower, and back. A packet takes half
        // of the longest latency on average.
        let calls = self.tenants.iter().map(Tenant::serial_calls).max();
        3 * self.latency * calls.unwrap_or(0)
    }

    /// How long what was dated by a clock that was ahead may wait for its time.
    #[must_use]
    pub fn ahead(&self) -> Duration {
        self.trusted(|millis| u64::try_from(millis).unwrap_or_default())
    }

    /// How far the time may be behind while the earlier of two clocks decides: the jumps back, up to what the logs contradict.
    #[must_use]
    pub fn behind(&self) -> Duration {
        let back = self
            .jumps()
            .filter_map(|(_, millis)| u64::try_from(-millis).ok().map(Duration::from_millis));
        back.sum::<Duration>()
            .min(LOGS_CONTRADICT_FROM + self.healed_at())
    }

    /// How far a wall clock may be ahead of true time at a start, beyond its usual distance: a node that starts after a
    /// jump can only trust its clock, unless the others outvote it.
    #[must_use]
    pub fn trusted_jump(&self) -> Duration {
        self.trusted(i64::unsigned_abs)
    }

    /// The sum of the clocks' jumps, each as large as `size` says, as far as the servers cannot tell that it is wrong.
    fn trusted(&self, size: impl Fn(i64) -> u64) -> Duration {
        let (nodes, sizes): (BTreeSet<usize>, Vec<u64>) =
            self.jumps().map(|(node, by)| (node, size(by))).unzip();
        let sum = Duration::from_millis(sizes.iter().sum());
        if self.clocks.len() - self.joiners >= 3 && nodes.len() == 1 {
            sum.min(CLOCKS_AGREE_WITHIN)
        } else {
            sum
        }
    }

    /// The node and the milliseconds of each jump of a clock.
    fn jumps(&self) -> impl Iterator<Item = (usize, i64)> {
        self.faults.iter().filter_map(|fault| match fault.kind {
            Kind::ClockJump(millis) => Some((fault.node, millis)),
            _ => None,
        })
    }
}
