//! A node that misses a change of the metadata group, such as the beginning of a lease, and then gets to lead shards.
//!
//! Its replicas of the shards keep up or catch up, and only that of the metadata group stays behind.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use mainstay_base::mark::Fact;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::METADATA_GROUP;
use mainstay_sim_runtime::net::{self, Effect, Rule, RuleId};
use mainstay_sim_runtime::{Crash, SimRuntime, delays, draw, trace};

use crate::oracle::contracts;
use crate::world::{World, membership};

/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(24 * 3_600);
/// A node that cannot read the metadata group serves so long after its start.
const SERVES_AFTER: Duration = Duration::from_secs(23);
/// Time for the others to elect leaders.
const ELECTION: Duration = Duration::from_millis(2_500);

/// Why it misses the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// It is down, and starts again without a link to the metadata group's leader.
    Down,
    /// It is cut off from the other nodes, and then only from that leader.
    CutOff,
    /// Its replica of the metadata group hangs in apply, from the next entry on.
    HungApply,
}

/// The fault, while it lasts.
pub struct Straggler<'a> {
    world: &'a World,
    cause: Cause,
    /// The node that is behind.
    pub node: usize,
    /// The metadata group's leader when the fault began.
    leader: usize,
    /// A third node, with which the straggler can elect itself.
    partner: usize,
    /// The links that are cut now.
    cuts: Vec<RuleId>,
    /// Whether the next entry of the metadata group is still to hang its apply.
    will_hang: Rc<Cell<bool>>,
}

impl<'a> Straggler<'a> {
    /// None unless the cluster has three members that all run, and a leader of its metadata group.
    pub async fn begin(world: &'a World) -> Option<Self> {
        let members = world.members();
        if members.len() != 3 || !members.iter().all(|node| world.nodes[*node].is_up()) {
            return None;
        }

        // Operators call the first member, and would stay with it.
        let leader = metadata_leader(world).await?;
        let node = *members[1..].iter().rfind(|node| **node != leader)?;
        let partner = *members.iter().find(|it| ![node, leader].contains(it))?;
        let causes = [
            Cause::Down,
            Cause::CutOff,
            Cause::CutOff,
            Cause::HungApply,
            Cause::HungApply,
        ];
        let mut straggler = Self {
            world,
            cause: causes[draw(0..causes.len() as u64) as usize],
            node,
            leader,
            partner,
            cuts: Vec::new(),
            will_hang: Rc::default(),
        };
        trace::event(format!("node {node} straggles: {:?}", straggler.cause));

        match straggler.cause {
            Cause::Down => world.nodes[node].crash(Crash::Process),
            Cause::CutOff => straggler.cut(node, &[leader, partner]),
            Cause::HungApply => straggler.hang_next_apply(),
        }
        Some(straggler)
    }

    /// The change is made. The node takes part in the shards again.
    pub async fn rejoin(&mut self) {
        if self.cause == Cause::HungApply {
            // It stands for election only if the others cannot do without it, so its logs must get ahead of its partner's.
            self.cut(self.partner, &[self.node, self.leader]);
            return;
        }

        self.cut(self.node, &[self.leader]);
        if self.cause == Cause::Down {
            self.world.restart(self.node).await;
            SimRuntime::sleep(SERVES_AFTER).await;
        }
    }

    /// Brings about elections that the node can win.
    pub async fn contend(&mut self) {
        if self.cause == Cause::HungApply {
            self.cut(self.leader, &[self.node, self.partner]);
            return SimRuntime::sleep(2 * ELECTION).await;
        }

        for _ in 0..2 {
            let partner = &self.world.nodes[self.partner];
            partner.pause();
            SimRuntime::sleep(Duration::from_millis(draw(500..2_000))).await;
            partner.resume();
            SimRuntime::sleep(ELECTION).await;
        }
    }

    /// Lets the node catch up.
    pub async fn end(mut self) {
        self.heal();
        self.will_hang.set(false);
        if self.cause == Cause::HungApply {
            self.world.nodes[self.node].crash(Crash::Process);
        }
        self.world.restart(self.node).await;
    }

    fn hang_next_apply(&self) {
        self.will_hang.set(true);
        let will_hang = Rc::clone(&self.will_hang);
        let straggler = self.node;

        contracts::listen(move |node, fact| {
            let is_metadata =
                matches!(fact, Fact::Applied { group, .. } if group == METADATA_GROUP);
            if node == straggler && is_metadata && will_hang.replace(false) {
                delays::hang_running_task(trace::now() + FOR_EVER);
            }
        });
    }

    /// From now on these links, and no others, are cut.
    fn cut(&mut self, node: usize, others: &[usize]) {
        self.heal();
        trace::event(format!("node {node} is cut off from {others:?}"));

        let machine = |node: usize| self.world.nodes[node].handle.id();
        for other in others {
            for (from, to) in [(node, *other), (*other, node)] {
                let rule = Rule::link(machine(from), machine(to), Effect::Drop);
                self.cuts.push(net::add_rule(rule));
            }
        }
    }

    fn heal(&mut self) {
        self.cuts.drain(..).for_each(net::remove_rule);
    }
}

async fn metadata_leader(world: &World) -> Option<usize> {
    let status = membership::status(world).await?;
    let leader = status.nodes.iter().find(|node| {
        let mut groups = node.groups.iter();
        groups.any(|group| group.group == METADATA_GROUP && group.leads)
    })?;

    let id = leader.member.as_ref()?.node_id;
    world.nodes.iter().position(|node| node.id() == id)
}
