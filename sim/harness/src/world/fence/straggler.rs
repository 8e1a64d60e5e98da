//! A node that misses a change of the metadata group, such as the beginning of a lease, and then gets to lead shards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use mainstay_api::admin::PutArchiveRequest;
use mainstay_api::record::ArchiveRecord;
use mainstay_base::mark::Fact;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::METADATA_GROUP;
use mainstay_sim_runtime::net::{self, Effect, Rule, RuleId};
use mainstay_sim_runtime::{Crash, SimRuntime, delays, draw, trace};

use super::operate;
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::oracle::contracts;
use crate::world::bucket::ADDRESS;
use crate::world::{World, membership};

/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(24 * 3_600);
/// A node whose replica of the metadata group hangs has handed its shards over after this time.
const HANDS_OVER_WITHIN: Duration = Duration::from_secs(5);
/// Time for elections, and for their winner to take commands.
const CONTEND_FOR: Duration = Duration::from_secs(4);

/// Why it misses the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// It is down. When it is back, its replicas catch up while leaders are elected.
    Down,
    /// The same, but it runs and is cut off from the other nodes.
    CutOff,
    /// Its replica of the metadata group hangs in apply. Those of the shards keep up.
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
    /// The third node.
    partner: usize,
    /// The links that are cut now.
    cuts: Vec<RuleId>,
}

impl<'a> Straggler<'a> {
    /// None unless the cluster has three members that all run, of which the first leads the metadata group. Operators call that one.
    pub async fn begin(world: &'a World) -> Option<Self> {
        let members = world.members();
        let [leader, mut partner, mut node] = members[..] else {
            return None;
        };
        let are_up = members.iter().all(|node| world.nodes[*node].is_up());
        if !are_up || !leads_metadata(world, leader).await {
            return None;
        }

        if draw(0..2) == 0 {
            std::mem::swap(&mut partner, &mut node);
        }
        let cause = match draw(0..6) {
            0 => Cause::Down,
            1 => Cause::CutOff,
            _ => Cause::HungApply,
        };
        trace::event(format!("node {node} straggles: {cause:?}"));

        let mut straggler = Self {
            world,
            cause,
            node,
            leader,
            partner,
            cuts: Vec::new(),
        };
        match cause {
            Cause::Down => world.nodes[node].crash(Crash::Process),
            Cause::CutOff => straggler.cut_off(node),
            Cause::HungApply => {
                hang_metadata_apply(world, node).await;
                if draw(0..3) == 0 {
                    SimRuntime::sleep(HANDS_OVER_WITHIN).await;
                }

                // It will stand for election only if the others cannot do without it, so its logs must get ahead of its partner's.
                straggler.cut_off(partner);
            }
        }
        Some(straggler)
    }

    /// The node takes part in elections, and the former leader does not.
    pub async fn contend(&mut self) {
        self.cut_off(self.leader);
        self.world.restart(self.node).await;
        SimRuntime::sleep(CONTEND_FOR).await;
    }

    /// Lets all nodes catch up.
    pub async fn end(mut self) {
        self.heal();
        if self.cause == Cause::HungApply {
            self.world.nodes[self.node].crash(Crash::Process);
        }
        self.world.restart(self.node).await;
    }

    /// From now on this node, and no other, is cut off from its peers.
    fn cut_off(&mut self, node: usize) {
        self.heal();
        trace::event(format!("node {node} is cut off from its peers"));

        let machine = |node: usize| self.world.nodes[node].handle.id();
        let peers = [self.node, self.leader, self.partner].into_iter();
        for peer in peers.filter(|peer| *peer != node) {
            for (from, to) in [(node, peer), (peer, node)] {
                let rule = Rule::link(machine(from), machine(to), Effect::Drop);
                self.cuts.push(net::add_rule(rule));
            }
        }
    }

    fn heal(&mut self) {
        self.cuts.drain(..).for_each(net::remove_rule);
    }
}

/// Hangs the task that applies a node's replica of the metadata group, until the node is restarted.
pub async fn hang_metadata_apply(world: &World, straggler: usize) {
    let is_armed = Rc::new(Cell::new(true));
    let shared = Rc::clone(&is_armed);
    contracts::listen(move |node, fact| {
        let is_metadata = matches!(fact, Fact::Applied { group, .. } if group == METADATA_GROUP);
        if node == straggler && is_metadata && shared.replace(false) {
            delays::hang_running_task(trace::now() + FOR_EVER);
        }
    });

    // The task hangs after its next entry. This one changes an archive that never was, and so nothing.
    let request = PutArchiveRequest {
        archive: Some(ArchiveRecord {
            address: ADDRESS.into(),
            begun_ns: 1,
            ..ArchiveRecord::default()
        }),
    };
    let put = |operator: Client| async move {
        // The second is committed and not applied, by which the node notices the hang.
        for _ in 0..2 {
            let _put = insist!(operator.admin, CALL_TIMEOUT, put_archive, request.clone());
        }
    };
    operate(world, "entries without effect", put).await;
    is_armed.set(false);
}

pub async fn leads_metadata(world: &World, node: usize) -> bool {
    let id = world.nodes[node].id();
    let status = membership::status(world).await.unwrap_or_default();

    let of_node = status
        .nodes
        .iter()
        .filter(|status| status.member.as_ref().is_some_and(|it| it.node_id == id));
    of_node
        .flat_map(|status| &status.groups)
        .any(|group| group.group == METADATA_GROUP && group.leads)
}
