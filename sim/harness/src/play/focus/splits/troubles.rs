//! What goes wrong at the steps of a split.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_base::mark::Fact;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::net::{self, Effect, Rule, RuleId};
use mainstay_sim_runtime::{Crash, NodeId, SimRuntime, delays, draw, marks, trace};
use tokio::sync::oneshot;

use super::episode::Episode;
use crate::fault::timeline::Scope;
use crate::fault::{Fault, Kind, TARGETS, recent};
use crate::oracle::contracts;
use crate::world::splits;

/// Marks that only some splits pass: most of them follow another trouble.
const DETOURS: [&str; 7] = [
    "split: comparison continues on another page",
    "split: changed rows copied during the freeze",
    "split: all rows compared during the freeze",
    "split: copy restarted in a new session",
    "split: copy of an earlier leader's commit handed over",
    "split: drop continues in another entry",
    "split: attempt failed",
];
/// Replicas apply about so many batches between the request for a split and its publication.
const APPLIES_OF_SPLIT: u64 = 80;
/// The leader reads the new shard so often before the read with which it begins to verify the copy.
const READS_BEFORE_VERIFICATION: u64 = 3;
/// The mark at which a task of an outbox proposes messages to their receivers' shard.
const DELIVERY: &str = "outbox: about to deliver";
/// The turns of work that a trouble adds if it needs writes.
const BUSY_TURNS: u64 = 24;
const CUT_OFF: Kind = Kind::Partition {
    from: true,
    to: true,
};

/// What a trouble does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    /// Nothing but the stall of the task, if there is one.
    Nothing,
    /// One of the usual faults, for so long.
    Fault(Kind, Duration),
    /// The node dies, and stays down until the split is over.
    Outage,
    /// An operator aborts the split.
    Abort,
    /// What the node sends from this very moment on is held back for so long. So what it proposes next arrives after the
    /// entries of the next leader.
    LateProposal(Duration),
    /// The stall outlasts the timeout of the freeze, which must have passed after so long.
    LongFreeze(Duration),
    /// The node can call the others, but gets neither entries nor calls: for so long, and until the split is decided.
    Deafness(Duration),
    /// The other replicas of the old shard apply one more batch of writes, and then nothing for so long. They still store
    /// entries, and answer calls.
    LaggingFollowers(Duration),
    /// Messages that are delivered from now on are acknowledged only after so long.
    LateAcknowledgements(Duration),
    /// The writers get many turns.
    Rush,
}

/// The moment of a trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// Any node reaches this mark.
    Mark(&'static str),
    /// The source's leader has read the new shard, as it does before most of its proposals.
    LeaderReadsTarget,
    /// That leader has applied an entry of the new shard, and so sends the next import.
    LeaderAppliesTarget,
}

/// What the trigger tells the task that does the harm.
struct Triggered {
    node: usize,
    /// The rule of the firewall that holds a late proposal back.
    rule: Option<RuleId>,
}

/// Something that goes wrong at some moment of a split.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trouble {
    trigger: Trigger,
    /// How often that happens before.
    passes: u64,
    /// The task that has set it off stands still for so long, while its node runs on. So it may go on with a split
    /// that another leader has ended.
    stall: Duration,
    /// The time between the trigger and the harm.
    delay: Duration,
    /// The victim is so many places after the node that has set it off.
    victim_offset: usize,
    pub(super) harm: Harm,
}

pub(super) fn pick<T: Copy>(values: &[T]) -> T {
    values[draw(0..values.len() as u64) as usize]
}

/// Draws a time of up to so many milliseconds, each order of magnitude with the same chance.
fn draw_time(millis_max: u64) -> Duration {
    let bound = millis_max >> draw(0..millis_max.ilog2().into());
    Duration::from_micros(draw(bound * 500..bound * 1_000))
}

impl Trouble {
    pub(super) fn draw(nodes: usize) -> Self {
        match draw(0..9) {
            0 => Self::abort_behind_leader(),
            1 if nodes > 1 => Self::stale_leader(),
            2 | 3 if nodes > 2 => Self::late_proposal(),
            4 if nodes > 1 => Self::lagging_followers(),
            _ => Self::draw_any(nodes),
        }
    }

    fn draw_any(nodes: usize) -> Self {
        let (mark, passes) = match draw(0..10) {
            0..=2 => (TARGETS[Kind::AT_ANSWER], draw(0..APPLIES_OF_SPLIT)),
            3..=7 => (pick(&splits::STEPS[..4]), 0),
            8 => (pick(&DETOURS), 0),
            _ => (pick(&[splits::STEPS[4], splits::STEPS_OF_ABORT[0]]), 0),
        };
        let harm = match draw(0..10) {
            0 => Harm::Nothing,
            1 => Harm::Abort,
            2 if nodes > 2 => Harm::Outage,
            _ => Harm::Fault(draw_fault(nodes), Duration::from_millis(draw(300..6_000))),
        };

        let stall_millis = match draw(0..6) {
            0 => draw(1..100),
            1 | 2 => draw(1_000..6_000),
            3 if draw(0..2) == 0 => draw(15_000..40_000),
            _ => 0,
        };
        let delay = if draw(0..2) == 0 {
            Duration::ZERO
        } else {
            draw_time(pick(&[32, 32, 8_192]))
        };
        let hits_other = draw(0..3) == 0;
        Self {
            trigger: Trigger::Mark(mark),
            passes,
            stall: Duration::from_millis(stall_millis),
            delay,
            victim_offset: if hits_other { draw(1..3) as usize } else { 0 },
            harm,
        }
    }

    /// A follower dies before the freeze. Beside a wrong replica, the voters that are left have no majority.
    pub(super) fn outage_of_follower() -> Self {
        Self {
            trigger: Trigger::Mark(splits::BEFORE_FREEZE),
            passes: 0,
            stall: Duration::ZERO,
            delay: Duration::ZERO,
            victim_offset: draw(1..3) as usize,
            harm: Harm::Outage,
        }
    }

    /// The leader's task stands still during the freeze, for longer than the short timeout of its knob.
    pub(super) fn long_freeze() -> Self {
        let stall = Duration::from_secs(8);
        Self {
            trigger: Trigger::Mark(splits::FROZEN),
            passes: 0,
            stall,
            delay: Duration::ZERO,
            victim_offset: 0,
            harm: Harm::LongFreeze(stall),
        }
    }

    /// Writes and the freeze are committed, while the followers have the same rows from before them. They must not outvote
    /// their leader with those.
    fn lagging_followers() -> Self {
        let lag = Duration::from_millis(draw(1_000..2_500));
        Self {
            stall: Duration::from_millis(draw(100..400)),
            ..Self::at(splits::BEFORE_FREEZE, Harm::LaggingFollowers(lag))
        }
    }

    /// The freeze comes between the delivery of messages and their acknowledgement. Then it lasts, while the workflows that
    /// stay send messages to both sides.
    pub(super) fn messages_across_freeze() -> Vec<Self> {
        let stall = Duration::from_millis(draw(100..400));
        let lateness = stall + Duration::from_millis(draw(20..600));
        let before_freeze = Self {
            stall,
            ..Self::at(splits::BEFORE_FREEZE, Harm::LateAcknowledgements(lateness))
        };
        let during_freeze = Self {
            stall: Duration::from_millis(draw(700..2_000)),
            ..Self::at(splits::FROZEN, Harm::Rush)
        };
        vec![before_freeze, during_freeze]
    }

    /// The leader's commit arrives when the next leader counts digests, or after an abort. It gives no digest itself.
    pub(super) fn late_commit(is_aborted: bool) -> Vec<Self> {
        let lateness = Duration::from_millis(draw(1_800..2_800));
        let mut harms = vec![Harm::LateProposal(lateness), Harm::Deafness(2 * lateness)];
        if is_aborted {
            harms.push(Harm::Abort);
        }

        let at_commit = |harm| Self::at(splits::BEFORE_COMMIT, harm);
        harms.into_iter().map(at_commit).collect()
    }

    /// The leader has asked for the final digests, and gets no answer before the next leader has ended the split.
    pub(super) fn unanswered_leader() -> Self {
        let silence = Duration::from_millis(draw(4_000..6_000));
        Self {
            trigger: Trigger::LeaderReadsTarget,
            passes: READS_BEFORE_VERIFICATION,
            ..Self::at(splits::FROZEN, Harm::LateProposal(silence))
        }
    }

    /// Harms the first node that reaches a mark, at once.
    fn at(mark: &'static str, harm: Harm) -> Self {
        Self {
            trigger: Trigger::Mark(mark),
            passes: 0,
            stall: Duration::ZERO,
            delay: Duration::ZERO,
            victim_offset: 0,
            harm,
        }
    }

    /// An abort that races with a leader which has not heard of it: with its freeze, its commit or its hand-over.
    fn abort_behind_leader() -> Self {
        Self {
            trigger: Trigger::Mark(pick(&[
                splits::BEFORE_FREEZE,
                splits::FROZEN,
                splits::FROZEN,
                splits::AFTER_COMMIT,
            ])),
            passes: 0,
            stall: pick(&[Duration::ZERO, draw_time(32), draw_time(4_096)]),
            delay: Duration::ZERO,
            victim_offset: 0,
            harm: Harm::Abort,
        }
    }

    /// The leader loses its shard while its task stands still. That task then goes on beside the next leader's.
    fn stale_leader() -> Self {
        let lasts = Duration::from_millis(draw(1_500..3_000));
        Self {
            trigger: Trigger::Mark(pick(&splits::STEPS[..4])),
            passes: 0,
            stall: draw_time(8_192),
            delay: Duration::ZERO,
            victim_offset: 0,
            harm: Harm::Fault(pick(&[CUT_OFF, Kind::Drain]), lasts),
        }
    }

    /// The leader is cut off as it begins a session, imports rows, commits or hands over. It repeats that proposal at the
    /// next leader, which may have ended the split by then.
    fn late_proposal() -> Self {
        let (trigger, passes) = match draw(0..6) {
            0 | 1 => (Trigger::LeaderReadsTarget, 0),
            2 => (Trigger::LeaderReadsTarget, draw(1..4)),
            3 => (Trigger::LeaderAppliesTarget, draw(0..6)),
            _ => (Trigger::Mark(splits::AFTER_COMMIT), 0),
        };
        Self {
            trigger,
            passes,
            stall: Duration::ZERO,
            delay: Duration::ZERO,
            victim_offset: 0,
            harm: Harm::LateProposal(Duration::from_millis(draw(800..3_000))),
        }
    }

    /// A leader is overtaken at the one proposal which a mistake in the new shard's guards would let through.
    pub(super) fn overtaken_leader() -> Vec<Self> {
        let late = Self {
            harm: Harm::LateProposal(Duration::from_millis(draw(1_800..2_800))),
            ..Self::late_proposal()
        };

        // Only a first import has the number that a shard expects which has ended its import, or begun another one.
        let first_import = Self {
            trigger: Trigger::LeaderReadsTarget,
            passes: 1,
            ..late
        };
        // The hand-over arrives when the next leader has begun its session, and before that one has ended it. Without a
        // commit to go by, that leader freezes again in between.
        let hand_over = Self {
            trigger: Trigger::Mark(splits::AFTER_COMMIT),
            passes: 0,
            ..late
        };
        let slow_successor = Self {
            trigger: Trigger::Mark(splits::FROZEN),
            passes: 1,
            stall: Duration::from_secs(4),
            harm: Harm::Nothing,
            ..late
        };

        if draw(0..2) == 0 {
            vec![first_import]
        } else {
            vec![hand_over, slow_successor]
        }
    }

    /// Sets the trigger at once. The future does the harm, or ends with the split if nothing sets it off.
    pub(super) fn arm<'a>(
        self,
        episode: &'a Episode<'a>,
        leader: usize,
    ) -> impl Future<Output = ()> + 'a {
        let (tell, told) = oneshot::channel();
        let tell = Rc::new(Cell::new(Some(tell)));
        self.set_trigger(episode, leader, Rc::clone(&tell));

        async move {
            let Either::Left((Ok(triggered), _)) = select(told, pin!(episode.await_end())).await
            else {
                return drop(tell.take());
            };

            trace::event(format!("node {} meets {self:?}", triggered.node));
            let _stall = recent::begin("pause");
            let stall_ends = trace::now() + self.stall;
            episode.turns.grant(draw(0..12));
            if !self.delay.is_zero() {
                SimRuntime::sleep(self.delay).await;
            }

            let victim = (triggered.node + self.victim_offset) % episode.world.nodes.len();
            self.harm.strike(episode, victim).await;
            triggered.rule.into_iter().for_each(net::remove_rule);
            SimRuntime::sleep(stall_ends.saturating_sub(trace::now())).await;
        }
    }

    fn set_trigger(
        self,
        episode: &Episode<'_>,
        leader: usize,
        tell: Rc<Cell<Option<oneshot::Sender<Triggered>>>>,
    ) {
        let machines = Vec::from_iter(episode.world.nodes.iter().map(|node| node.handle.id()));
        let mut passes = self.passes;

        // It runs inside the node, and returns whether the trigger is used up.
        let mut set_off = move |machine: NodeId| {
            let Some(node) = machines.iter().position(|id| *id == machine) else {
                return false;
            };
            if passes > 0 {
                passes -= 1;
                return false;
            }

            if let Some(tell) = tell.take() {
                let rule = self.begin_inside(machine);
                let _is_awaited = tell.send(Triggered { node, rule });
            }
            true
        };

        if let Trigger::Mark(mark) = self.trigger {
            return marks::break_at(mark, set_off);
        }
        let target = episode.target();
        contracts::listen(move |node, fact| {
            let is_meant = match (self.trigger, fact) {
                (Trigger::LeaderReadsTarget, Fact::Read { group, .. })
                | (Trigger::LeaderAppliesTarget, Fact::Applied { group, .. }) => group == target,
                _ => false,
            };
            if is_meant && node == leader {
                set_off(marks::machine());
            }
        });
    }

    /// Does what cannot wait for another task.
    fn begin_inside(self, machine: NodeId) -> Option<RuleId> {
        if !self.stall.is_zero() {
            delays::hang_running_task(trace::now() + self.stall);
        }

        let outgoing = Rule {
            from: Some(machine),
            ..Rule::all(Effect::Drop)
        };
        matches!(self.harm, Harm::LateProposal(_)).then(|| net::add_rule(outgoing))
    }
}

fn draw_fault(nodes: usize) -> Kind {
    let of_any_node = [
        Kind::Crash(Crash::Process),
        Kind::Crash(Crash::Power),
        Kind::PlannedStop,
        Kind::Pause,
        Kind::HungApply(draw(1..3)),
        Kind::SlowDisk,
    ];
    let of_cluster = [
        CUT_OFF,
        CUT_OFF,
        CUT_OFF,
        Kind::Drain,
        Kind::Drain,
        Kind::NodeLink(1),
        Kind::ClosedPort { inbound: true },
        Kind::LostAnswers(30),
        Kind::Move(1),
    ];

    if nodes == 1 || draw(0..5) < 2 {
        pick(&of_any_node)
    } else {
        pick(&of_cluster)
    }
}

impl Harm {
    /// Whether the rows of the victim are checked, as after each crash of the usual faults.
    pub(super) fn checks_rows(self) -> bool {
        matches!(self, Self::Fault(Kind::Crash(_) | Kind::PlannedStop, _))
    }

    async fn strike(self, episode: &Episode<'_>, node: usize) {
        let world = episode.world;
        match self {
            Self::Nothing => {}
            Self::Fault(kind, lasts) => {
                let at = trace::now();
                let fault = Fault {
                    at,
                    lasts,
                    node,
                    kind,
                };
                fault.strike(world).await;
            }
            Self::Outage => {
                let _crash = recent::begin("crash");
                let _impairment = world.timeline.begin(Scope::Node(node));
                world.nodes[node].crash(Crash::Process);
                episode.await_end().await;
                world.restart(node).await;
            }
            Self::Abort => episode.abort().await,
            Self::LongFreeze(timeout) => {
                SimRuntime::sleep(timeout).await;
                episode.check_freeze_has_ended();
            }
            Self::LateProposal(lasts) => {
                let _impairment = world.timeline.begin(Scope::Node(node));
                SimRuntime::sleep(lasts).await;
            }
            Self::Deafness(lasts) => deafen(episode, node, lasts).await,
            Self::LaggingFollowers(lasts) => {
                let _impairment = world.timeline.begin(Scope::Cluster);
                hang_other_replicas(episode.source, node, trace::now() + lasts);
                episode.turns.grant(BUSY_TURNS);
                SimRuntime::sleep(lasts).await;
            }
            Self::LateAcknowledgements(lasts) => {
                hang_deliveries(trace::now() + lasts);
                episode.turns.grant(BUSY_TURNS);
                SimRuntime::sleep(lasts).await;
            }
            Self::Rush => episode.turns.grant(BUSY_TURNS),
        }
    }
}

async fn deafen(episode: &Episode<'_>, node: usize, lasts: Duration) {
    let victim = &episode.world.nodes[node];
    let _impairment = episode.world.timeline.begin(Scope::Node(node));
    let closed_port = net::add_rule(Rule {
        to: Some(victim.handle.id()),
        port: Some(victim.peer_address().port()),
        ..Rule::all(Effect::Drop)
    });

    SimRuntime::sleep(lasts).await;
    episode.await_decision().await;
    net::remove_rule(closed_port);
}

/// Hangs the task that applies a group's entries at all nodes but one, after its next batch.
fn hang_other_replicas(hung_group: u32, spared_node: usize, until: Duration) {
    contracts::listen(move |node, fact| {
        let is_of_group = matches!(fact, Fact::Applied { group, .. } if group == hung_group);
        if is_of_group && node != spared_node && trace::now() < until {
            delays::hang_running_task(until);
        }
    });
}

/// Hangs each task that delivers messages, once it has proposed them.
fn hang_deliveries(until: Duration) {
    marks::break_at(DELIVERY, move |_| {
        let is_over = trace::now() >= until;
        if !is_over {
            delays::hang_running_task(until);
        }
        is_over
    });
}
