//! Scenario `upgrade`: a rolling upgrade with downgrades on the way. An operator requests the newest feature level
//! until the cluster has it.

use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusRequest, UpgradeAction, UpgradeClusterRequest};
use mainstay_base::{Prng, features};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use crate::client::{CALL_TIMEOUT, Client};
use crate::fault::{Fault, Kind};
use crate::shape::Shape;
use crate::workload::operation::{Manner, Operation};

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let span = Duration::from_secs(18);
    let mut shape = Shape::of(prng, seed, span).on(prng, 3);
    let count = prng.below(6);
    shape.faults = Fault::draw(prng, count, 3, span);
    if prng.below(2) == 0 {
        shape.purge(prng);
    }
    add(&mut shape, prng, span);
    shape
}

/// The cluster is founded at an earlier level, and every node gets the new release.
pub(super) fn add(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let old = features::FIRST + (shape.seed % u64::from(features::NEWEST - features::FIRST)) as u32;
    (shape.level, shape.upgrades) = (old, true);
    // How the first release takes repeated requests is one of the faults that level 2 corrects.
    let repeats = |it: &&mut Operation| matches!(it.manner, Manner::Late(_) | Manner::Twice);
    for operation in shape.operations.iter_mut().filter(repeats) {
        operation.manner = Manner::Once;
    }
    for node in 0..shape.clocks.len() {
        let at = Duration::from_micros(prng.below(span.as_micros() as u64 * 2 / 3));
        let lasts = Duration::from_millis(1 + prng.below(4_000));
        shape.faults.push(Fault {
            at,
            lasts,
            node,
            kind: Kind::Release(features::NEWEST),
        });
        if prng.below(2) == 0 {
            let at = at + Duration::from_micros(prng.below(8_000_000));
            shape.faults.push(Fault {
                at,
                lasts,
                node,
                kind: Kind::Release(old),
            });
        }
    }
    shape.faults.sort_by_key(|fault| fault.at);
}

/// Ends when the newest level is in force.
pub async fn finalize(client: Client) {
    let mut admin = client.admin;
    loop {
        let status = SimRuntime::timeout(
            CALL_TIMEOUT,
            admin.get_cluster_status(GetClusterStatusRequest {}),
        )
        .await;
        if let Ok(Ok(status)) = status
            && status.get_ref().level >= features::NEWEST
        {
            trace::event("the newest feature level is in force");
            return;
        }
        let request = UpgradeClusterRequest {
            action: UpgradeAction::Finalize as i32,
        };
        // Refused as long as a node is down or runs the old release.
        let _asked = SimRuntime::timeout(CALL_TIMEOUT, admin.upgrade_cluster(request)).await;
        SimRuntime::sleep(Duration::from_millis(draw(100..2_000))).await;
    }
}
