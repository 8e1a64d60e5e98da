//! Checks the releases and feature levels of the nodes.

use std::collections::BTreeSet;

use mainstay_api::admin::{GetClusterStatusResponse, NodeStatus};
use mainstay_base::features;

use super::findings::Findings;
use crate::durations::DAY_S;

const ABOUT: &str = "release";
/// A feature level that is held for longer was probably forgotten.
const HOLD_DAYS_MAX: u64 = 30;

/// Reports the releases in use, and an upgrade that has been held back for long.
pub fn check(status: &GetClusterStatusResponse, findings: &mut Findings) {
    let releases: BTreeSet<&str> = status.nodes.iter().filter_map(release).collect();
    let level = status.level.max(features::FIRST);
    let releases = releases.into_iter().collect::<Vec<_>>().join(" and ");
    findings.fact(
        ABOUT,
        format!(
            "{releases} at feature level {level}, nodes: {}",
            status.nodes.len()
        ),
    );

    // `holds_level` says that an operator keeps the feature level from rising, so that a downgrade stays possible.
    let has_forgotten_hold =
        |node: &&NodeStatus| node.holds_level && node.release_ran_s > HOLD_DAYS_MAX * DAY_S;
    if let Some(node) = status.nodes.iter().find(has_forgotten_hold) {
        findings.remark(
            ABOUT,
            format!(
                "feature level {} is held back for {} days, and new features wait for it: mainstay cluster upgrade --resume",
                node.knows_level,
                node.release_ran_s / DAY_S
            ),
        );
    }
}

/// Returns the release that a node runs, if the cluster knows it.
fn release(node: &NodeStatus) -> Option<&str> {
    let version = &node.member.as_ref()?.version;
    Some(features::release_of(version)).filter(|release| !release.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_that_somebody_forgot_is_told() {
        let told = |days: u64| {
            let node = NodeStatus {
                holds_level: true,
                knows_level: 3,
                release_ran_s: days * DAY_S,
                ..NodeStatus::default()
            };
            let mut found = Findings::default();
            check(
                &GetClusterStatusResponse {
                    nodes: vec![node],
                    ..GetClusterStatusResponse::default()
                },
                &mut found,
            );
            found.remarks.len()
        };
        assert_eq!((told(29), told(31)), (0, 1));
    }
}
