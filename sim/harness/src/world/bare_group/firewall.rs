//! Faults of the network between the nodes of a bare group.

use std::time::Duration;

use mainstay_sim_runtime::net::{self, Effect, Rule, RuleId};
use mainstay_sim_runtime::trace;

use super::{BareCluster, PORT};

/// A fault of the network that lasts until it is healed.
#[must_use = "the fault lasts until it is healed"]
#[derive(Default)]
pub struct NetworkFault {
    name: String,
    rules: Vec<RuleId>,
}

impl NetworkFault {
    fn begin(name: String, rules: impl IntoIterator<Item = Rule>) -> Self {
        trace::event(format!("fault: {name}"));
        let rules = rules.into_iter().map(net::add_rule).collect();

        Self { name, rules }
    }

    /// Makes another fault a part of this one, so that both are healed together.
    pub fn extend(&mut self, other: Self) {
        if !self.name.is_empty() {
            self.name += ", and ";
        }
        self.name += &other.name;
        self.rules.extend(other.rules);
    }

    /// Ends the fault, if it still lasts. What it has held back is retransmitted.
    pub fn heal(&mut self) {
        if !self.rules.is_empty() {
            trace::event(format!("fault over: {}", self.name));
        }
        self.rules.drain(..).for_each(net::remove_rule);
    }
}

impl BareCluster {
    /// Drops all packets between two sets of nodes.
    pub fn cut(&self, side: &[u64], other_side: &[u64]) -> NetworkFault {
        let mut rules = Vec::new();
        for one in side.iter().map(|node| self.machine(*node)) {
            for other in other_side.iter().map(|node| self.machine(*node)) {
                rules.push(Rule::link(one, other, Effect::Drop));
                rules.push(Rule::link(other, one, Effect::Drop));
            }
        }

        NetworkFault::begin(format!("{side:?} are cut from {other_side:?}"), rules)
    }

    /// Cuts some nodes off from all others. They still reach each other.
    pub fn isolate(&self, nodes: &[u64]) -> NetworkFault {
        let mut others = self.nodes();
        others.retain(|other| !nodes.contains(other));

        self.cut(nodes, &others)
    }

    /// These nodes answer calls, and their own calls reach no other node. So they can neither be elected nor replicate.
    pub fn mute(&self, nodes: &[u64]) -> NetworkFault {
        let rules = nodes.iter().map(|node| Rule {
            from: Some(self.machine(*node)),
            port: Some(PORT),
            ..Rule::all(Effect::Drop)
        });

        NetworkFault::begin(format!("{nodes:?} are muted"), rules)
    }

    /// The packets from one node to another take so much longer.
    pub fn delay(&self, from: u64, to: u64, by: Duration) -> NetworkFault {
        let effect = Effect::Delay(by..by + Duration::from_millis(1));
        let rule = Rule::link(self.machine(from), self.machine(to), effect);

        NetworkFault::begin(format!("{from} reaches {to} {by:?} later"), [rule])
    }
}
