//! A node that is down, cut off or paused until the log that it lacks is purged.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_shard::METADATA_GROUP;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::net::{self, Effect, Rule, RuleId};
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use serde_json::json;

use crate::client::namespace::pick;
use crate::fault::recent::{self, Disturbance};
use crate::fault::timeline::{Impairment, Scope};
use crate::models::episode::unique;
use crate::play::focus::caller::Caller;
use crate::violation::{Invariant, ensure};
use crate::world::World;

/// Entries that may be on their way to a node when it leaves, and that it gets when it returns.
const ENTRIES_IN_FLIGHT: u64 = 10;
/// Several flushes, and time to write more entries than a log keeps.
const PURGED_WITHIN: Duration = Duration::from_secs(90);
const WRITE_EVERY: Duration = Duration::from_millis(300);

pub(super) struct Absence<'a> {
    world: &'a World,
    node: usize,
    manner: Manner,
    /// The last entry of the metadata group that the node had.
    last_index: u64,
    _disturbance: Disturbance,
    _impairment: Impairment,
}

enum Manner {
    /// Its next process fills the caches from the old rows, before the snapshot comes.
    Down,
    CutOff([RuleId; 2]),
    Paused,
}

impl<'a> Absence<'a> {
    pub(super) fn begin(world: &'a World, node: usize) -> Self {
        let machine = &world.nodes[node];
        let manner = match draw(0..3) {
            0 => {
                world.kill(machine, pick(&[Crash::Process, Crash::Power]));
                Manner::Down
            }
            1 => Manner::CutOff(cut_off(machine)),
            _ => {
                machine.pause();
                Manner::Paused
            }
        };

        let bounds = machine.disk.log().bounds(METADATA_GROUP);
        Self {
            world,
            node,
            manner,
            last_index: bounds.expect("the log can be read").last.unwrap_or(0),
            _disturbance: recent::begin("partition"),
            _impairment: world.timeline.begin(Scope::Node(node)),
        }
    }

    /// Changes metadata until no other node has the entries that this one needs next.
    pub(super) async fn await_purge(&self, operator: &Caller<'_>) {
        let deadline = trace::now() + PURGED_WITHIN;
        let mut others = self.world.running_nodes();
        others.retain(|node| *node != self.node);
        let has_purged = |node: &usize| {
            let bounds = self.world.nodes[*node].disk.log().bounds(METADATA_GROUP);
            bounds.is_ok_and(|bounds| bounds.purged > Some(self.last_index + ENTRIES_IN_FLIGHT))
        };

        while !others.iter().all(has_purged) {
            ensure(
                trace::now() < deadline,
                Invariant::DueDecisionsAreMade,
                || format!("for {PURGED_WITHIN:?} a log is kept for a node that is away"),
            );
            let update = json!({"update_info": {"description": unique()}});
            operator.change("UpdateNamespace", update).await;
            SimRuntime::sleep(WRITE_EVERY).await;
        }
    }

    pub(super) async fn end(self) {
        match self.manner {
            Manner::Down => self.world.restart(self.node).await,
            Manner::CutOff(rules) => rules.into_iter().for_each(net::remove_rule),
            Manner::Paused => self.world.nodes[self.node].resume(),
        }
        trace::event(format!("node {} is back", self.node));
    }
}

fn cut_off(node: &SimNode) -> [RuleId; 2] {
    trace::event(format!("{}: cut off", node.name));
    let machine = Some(node.handle.id());
    let outgoing = Rule {
        from: machine,
        ..Rule::all(Effect::Drop)
    };
    let incoming = Rule {
        to: machine,
        ..Rule::all(Effect::Drop)
    };
    [outgoing, incoming].map(net::add_rule)
}
