//! Fault injection: applies a drawn fault to the world at its time, and heals it afterwards.

use std::time::Duration;

use mainstay_base::features;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::{RESERVE_BYTES, SimNode, USUAL_DISK};
use mainstay_sim_runtime::{Crash, NetSim, NodeId, SimRuntime, draw, reset_connections, trace};

use super::{World, engine_bug};
use crate::coverage;
use crate::fault::{Fault, Kind};

impl Fault {
    /// Waits for its time, injects the fault, and heals it.
    pub async fn strike(self, world: &World) {
        SimRuntime::sleep(self.at.saturating_sub(trace::now())).await;
        trace::event(format!("fault: {:?} at node {} for {:?}", self.kind, self.node, self.lasts));
        coverage::begins(self.kind.name());
        self.begin(world).await;
        self.last(world).await;
        self.end(world).await;
        coverage::ends(self.kind.name());
        trace::event(format!("fault over: {:?}", self.kind));
    }

    /// Waits until the fault is over. Resets are repeated meanwhile, so that some calls are sent again and again under
    /// the same id.
    async fn last(&self, world: &World) {
        let over = trace::now() + self.lasts;
        while let Kind::Resets(percent) = self.kind
            && trace::now() < over
        {
            SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
            reset_connections(world.nodes[self.node].handle.id(), percent);
        }
        SimRuntime::sleep(over.saturating_sub(trace::now())).await;
    }

    async fn begin(&self, world: &World) {
        let node = &world.nodes[self.node];
        match self.kind {
            Kind::Crash(crash) => world.kill(node, crash),
            Kind::CrashInDisk(operations, crash) => node.disk.set_trap(Some(operations), crash),
            Kind::CrashInStart(micros) => {
                node.crash(Crash::Power);
                node.restart().await;
                SimRuntime::sleep(Duration::from_micros(micros)).await;
                world.kill(node, if draw(0..2) == 0 { Crash::Power } else { Crash::Process });
            }
            Kind::StalledDisk => node.slow(Duration::from_millis(100)..Duration::from_secs(3)),
            Kind::SlowDisk => node.slow(Duration::from_millis(5)..Duration::from_millis(60)),
            Kind::DiskError(operations) => node.disk.set_failure(Some(operations)),
            // The node notices within a second. What it writes until then fits into the reserve.
            Kind::FullDisk => node.disk.set_room(Some(RESERVE_BYTES)),
            Kind::DamagedLog => drop(node.disk.damage_log(world.groups())),
            Kind::DamagedState => drop(node.disk.damage_state()),
            Kind::Partition { from, to } => world.cut(node.handle.id(), &world.others(self.node), from, to),
            Kind::NodeLink(further) => {
                world.cut(node.handle.id(), &world.another(self.node, further), true, true);
            }
            Kind::WorkerLink => world.cut(node.handle.id(), &[world.workers.id()], true, true),
            Kind::Loss(per_mille) => network(|config| config.packet_loss_rate = per_mille as f64 / 1000.0),
            Kind::SlowNetwork => {
                network(|config| config.send_latency = Duration::from_millis(1)..Duration::from_millis(500));
            }
            Kind::Resets(percent) => reset_connections(node.handle.id(), percent),
            Kind::Pause => node.pause(),
            Kind::ClockJump(millis) => node.jump(millis),
            Kind::WorkersDie => world.kill_workers(),
            Kind::LostDisk => node.lose_disk(),
            Kind::Join => node.restart().await,
            Kind::PlannedStop => world.stop(node).await,
            Kind::Release(newest) => replace_release(world, node, newest).await,
            Kind::EngineBug(workflow) => engine_bug::begin(world, workflow),
        }
    }

    async fn end(&self, world: &World) {
        let node = &world.nodes[self.node];
        match self.kind {
            Kind::Crash(_) | Kind::CrashInStart(_) | Kind::LostDisk | Kind::PlannedStop => node.restart().await,
            Kind::CrashInDisk(_, crash) => node.disk.set_trap(None, crash),
            Kind::StalledDisk | Kind::SlowDisk => node.slow(USUAL_DISK),
            Kind::DiskError(_) => node.disk.set_failure(None),
            Kind::FullDisk => node.disk.set_room(None),
            Kind::Partition { from, to } => world.heal(node.handle.id(), &world.others(self.node), from, to),
            Kind::NodeLink(further) => {
                world.heal(node.handle.id(), &world.another(self.node, further), true, true);
            }
            Kind::WorkerLink => world.heal(node.handle.id(), &[world.workers.id()], true, true),
            Kind::Loss(_) => network(|config| config.packet_loss_rate = world.loss),
            Kind::SlowNetwork => network(|config| config.send_latency = world.latency.clone()),
            Kind::Pause => node.resume(),
            Kind::WorkersDie => world.restart_workers(),
            Kind::EngineBug(_) => engine_bug::end(world),
            // Nobody stays with an old release.
            Kind::Release(newest) if newest < features::NEWEST => replace_release(world, node, features::NEWEST).await,
            Kind::Release(_)
            | Kind::DamagedLog
            | Kind::DamagedState
            | Kind::Resets(_)
            | Kind::ClockJump(_)
            | Kind::Join => {}
        }
    }
}

async fn replace_release(world: &World, node: &SimNode, newest: u32) {
    match draw(0..3) {
        0 => world.kill(node, Crash::Process),
        _ => node.stop().await,
    }
    node.install(newest);
    node.restart().await;
}

fn network(change: impl FnOnce(&mut mainstay_sim_runtime::NetConfig)) {
    NetSim::current().update_config(|config| change(config));
}

/// Holds back, or lets pass, what goes from a node to others and back.
pub(super) fn links(node: NodeId, others: &[NodeId], from: bool, to: bool, change: impl Fn(&NetSim, NodeId, NodeId)) {
    let net = NetSim::current();
    for other in others {
        if from {
            change(&net, node, *other);
        }
        if to {
            change(&net, *other, node);
        }
    }
}
