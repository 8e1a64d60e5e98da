//! What goes wrong at the steps of a split.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, NodeId, SimRuntime, delays, draw, marks, trace};
use tokio::sync::oneshot;

use super::episode::Episode;
use crate::fault::timeline::Scope;
use crate::fault::{Fault, Kind, TARGETS, recent};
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
}

/// Something that goes wrong when a node reaches a mark.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trouble {
    mark: &'static str,
    /// How often the mark is passed before.
    passes: u64,
    /// The task that has reached the mark stands still for so long, while its node runs on. So it may go on with a split
    /// that another leader has ended.
    stall: Duration,
    /// The time between the mark and the harm.
    delay: Duration,
    /// The victim is so many places after the node that has reached the mark.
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
        match draw(0..8) {
            0 => Self::abort_behind_leader(),
            1 if nodes > 1 => Self::stale_leader(),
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
            2 if nodes > 1 => Harm::Outage,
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
            mark,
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
            mark: splits::BEFORE_FREEZE,
            passes: 0,
            stall: Duration::ZERO,
            delay: Duration::ZERO,
            victim_offset: draw(1..3) as usize,
            harm: Harm::Outage,
        }
    }

    /// An abort that races with a leader which has not heard of it: with its freeze, its commit or its hand-over.
    fn abort_behind_leader() -> Self {
        Self {
            mark: pick(&[
                splits::BEFORE_FREEZE,
                splits::FROZEN,
                splits::FROZEN,
                splits::AFTER_COMMIT,
            ]),
            passes: 0,
            stall: draw_time(4_096),
            delay: Duration::ZERO,
            victim_offset: 0,
            harm: Harm::Abort,
        }
    }

    /// The leader loses its shard while its task stands still. That task then goes on beside the next leader's.
    fn stale_leader() -> Self {
        let lasts = Duration::from_millis(draw(1_500..3_000));
        Self {
            mark: pick(&splits::STEPS[..4]),
            passes: 0,
            stall: draw_time(8_192),
            delay: Duration::ZERO,
            victim_offset: 0,
            harm: Harm::Fault(pick(&[CUT_OFF, Kind::Drain]), lasts),
        }
    }

    /// Sets the breakpoint at once. The future does the harm, or ends with the split if the mark is not reached.
    pub(super) fn arm<'a>(self, episode: &'a Episode<'a>) -> impl Future<Output = ()> + 'a {
        let (tell, told) = oneshot::channel();
        let tell = Rc::new(Cell::new(Some(tell)));
        let machines = Vec::from_iter(episode.world.nodes.iter().map(|node| node.handle.id()));
        self.break_at_mark(machines, Rc::clone(&tell));

        async move {
            let Either::Left((Ok(node), _)) = select(told, Box::pin(episode.await_end())).await
            else {
                return drop(tell.take());
            };

            trace::event(format!("node {node} meets {self:?}"));
            let _stall = recent::begin("pause");
            let stall_ends = trace::now() + self.stall;
            episode.turns.grant(draw(0..12));
            if !self.delay.is_zero() {
                SimRuntime::sleep(self.delay).await;
            }

            let victim = (node + self.victim_offset) % episode.world.nodes.len();
            self.harm.strike(episode, victim).await;
            SimRuntime::sleep(stall_ends.saturating_sub(trace::now())).await;
        }
    }

    fn break_at_mark(self, machines: Vec<NodeId>, tell: Rc<Cell<Option<oneshot::Sender<usize>>>>) {
        let mut passes = self.passes;
        marks::break_at(self.mark, move |machine| {
            let Some(node) = machines.iter().position(|id| *id == machine) else {
                return false;
            };
            if passes > 0 {
                passes -= 1;
                return false;
            }

            if let Some(tell) = tell.take() {
                if !self.stall.is_zero() {
                    delays::hang_running_task(trace::now() + self.stall);
                }
                let _is_awaited = tell.send(node);
            }
            true
        });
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
        }
    }
}
