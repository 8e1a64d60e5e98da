//! Runs in which callers prove who they are.
//!
//! An operator makes keys for the run's own clients and workers, and then has the cluster ask everybody. The ordinary work goes on with those keys,
//! and none of its calls may be denied. Beside it, keys of every role are made, rotated and revoked, and visitors try them at each node, good ones
//! and others. What they meet is judged by `oracle/access.rs`.

mod keepers;
mod ring;
mod staff;
mod visitors;

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::world::World;

pub use ring::{Life, Ring};
pub(crate) use staff::Bearer;

/// Keepers, who make and revoke keys.
const KEEPERS: usize = 2;

/// Begins the run with nobody's keys in mind.
pub fn forget() {
    staff::forget();
}

/// From here on the cluster asks everybody for credentials, and the run's own clients and workers have some.
pub async fn begin(world: &World) {
    let addresses = world.addresses();
    world.clients.spawn(async move { staff::begin(&addresses).await }).await.expect("the operator lives");
}

/// Keepers and visitors at work until a time; then what waits must end with its key.
pub async fn visit(world: &World, until: Duration) {
    let ring = Ring::default();
    let addresses = world.addresses();
    let keeping = (0..KEEPERS).map(|number| {
        let (addresses, ring) = (addresses.clone(), ring.clone());
        world.clients.spawn(async move { keepers::keep(&addresses, number, &ring, until).await })
    });
    let visiting = addresses.iter().map(|address| {
        let (address, ring) = (*address, ring.clone());
        world.clients.spawn(async move { visitors::visit(address, &ring, until).await })
    });
    let working = keeping.chain(visiting).collect::<Vec<_>>();
    let ended = join_all(working).await;
    ended.into_iter().for_each(|one| one.expect("a visitor lives"));
    trace::event("all visitors are gone");
}

/// What waits under a key ends when the key is revoked. To be asked when nothing is broken.
pub async fn end_waiting(world: &World) {
    let addresses = world.addresses();
    let asking = world.clients.spawn(async move { visitors::end_waiting(&addresses).await });
    SimRuntime::timeout(Duration::from_secs(120), asking).await.expect("it ends").expect("the visitor lives");
}
