//! An operator who wants the newest feature level, and asks until the cluster has it.

use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusRequest, UpgradeAction, UpgradeClusterRequest};
use mainstay_base::features;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use crate::client::{CALL_TIMEOUT, Client};

/// Ends when the newest level is in force.
pub async fn finalize(client: Client) {
    let mut admin = client.admin;
    loop {
        let status = SimRuntime::timeout(CALL_TIMEOUT, admin.get_cluster_status(GetClusterStatusRequest {})).await;
        if let Ok(Ok(status)) = status
            && status.get_ref().level >= features::NEWEST
        {
            trace::event("the newest feature level is in force");
            return;
        }
        let request = UpgradeClusterRequest { action: UpgradeAction::Finalize as i32 };
        // Refused as long as a node is down or runs the old release.
        let _asked = SimRuntime::timeout(CALL_TIMEOUT, admin.upgrade_cluster(request)).await;
        SimRuntime::sleep(Duration::from_millis(draw(100..2_000))).await;
    }
}
