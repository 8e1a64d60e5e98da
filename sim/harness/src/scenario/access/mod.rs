//! Scenario `access`: authentication and authorization under faults.
//!
//! An operator creates API keys for the run's own clients and workers and enforces authentication. The usual workload
//! runs with those keys, and none of its calls may be denied. Meanwhile key admins create, rotate and revoke keys of
//! every role, and probes use valid and expired ones at each node. `oracle/access.rs` judges the outcomes. Two
//! teams with keys of their own try to act on each other (`workload/tenants/teams`).

mod bootstrap;
mod key_admins;
mod key_registry;
mod probes;

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::credentials;
use crate::fault::{Fault, Kind};
use crate::shape::Shape;
use crate::workload::tenants::Tenant;
use crate::world::World;
use key_registry::KeyRegistry;

/// Concurrent key admins.
const KEY_ADMINS: usize = 2;
/// By then the key admins have made their first keys.
const KEYS_IN_USE: Duration = Duration::from_secs(4);

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (nodes, span) = (
        if prng.below(4) == 0 { 5 } else { 3 },
        Duration::from_secs(45),
    );
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    let count = prng.below(7);
    shape.faults = Fault::draw(prng, count, nodes, span);
    add(&mut shape, prng, span);
    shape.tenants.push(Tenant::draw_teams(prng, span));
    shape
}

/// Callers must authenticate.
pub(super) fn add(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    shape.access = true;
    let nodes = shape.clocks.len() - shape.joiners;
    // By a clock that is an hour off, an old secret is valid for an hour more or less.
    shape
        .faults
        .retain(|fault| !matches!(fault.kind, Kind::ClockJump(_)));
    // Long enough for a key to be revoked, and for the time to pass in which the node may still accept it.
    isolate(shape, prng, nodes, span, 15_000..24_000);
    if prng.below(2) == 0 {
        isolate(shape, prng, nodes, span, 2_000..12_000);
    }
    shape.faults.sort_by_key(|fault| fault.at);
}

/// Clients reach a node, and no other node does.
fn isolate(shape: &mut Shape, prng: &mut Prng, nodes: usize, span: Duration, millis: Range<u64>) {
    let at = KEYS_IN_USE
        + Duration::from_micros(prng.below(span.saturating_sub(KEYS_IN_USE).as_micros() as u64));
    let lasts = Duration::from_millis(millis.start + prng.below(millis.end - millis.start));
    let node = prng.below(nodes as u64) as usize;
    shape
        .faults
        .extend((1..shape.clocks.len()).map(|further| Fault {
            at,
            lasts,
            node,
            kind: Kind::NodeLink(further),
        }));
}

/// Drops the keys of an earlier run on this thread.
pub fn forget() {
    credentials::forget();
}

/// Gives keys to the run's own clients and workers, and enforces authentication.
pub async fn begin(world: &World) {
    let addresses = world.addresses();
    world
        .clients
        .spawn(async move { bootstrap::begin(&addresses).await })
        .await
        .expect("the operator lives");
}

/// Runs key admins and probes until a time.
pub async fn probe(world: &World, until: Duration) {
    let registry = KeyRegistry::default();
    let addresses = world.addresses();
    let admins = (0..KEY_ADMINS).map(|number| {
        let (addresses, registry) = (addresses.clone(), registry.clone());
        world
            .clients
            .spawn(async move { key_admins::churn(&addresses, number, &registry, until).await })
    });
    let probing = addresses.iter().map(|address| {
        let (address, registry, timeline) = (*address, registry.clone(), world.timeline.clone());
        world.clients.spawn(
            probes::Visitor {
                address,
                registry,
                timeline,
                until,
            }
            .run(),
        )
    });
    let working = admins.chain(probing).collect::<Vec<_>>();
    let ended = join_all(working).await;
    ended
        .into_iter()
        .for_each(|one| one.expect("a probe task lives"));
    trace::event("all visitors are gone");
}

/// Checks that revoking a key cancels its long polls. Call it when no fault is active.
pub async fn check_polls_cancelled(world: &World) {
    let addresses = world.member_addresses();
    let asking = world
        .clients
        .spawn(async move { probes::check_polls_cancelled(&addresses).await });
    SimRuntime::timeout(Duration::from_secs(120), asking)
        .await
        .expect("it ends")
        .expect("the probe task lives");
}
