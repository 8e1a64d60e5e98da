//! `cluster upgrade`: shows which releases the nodes run and when the cluster's feature level rises, and lets the operator
//! raise or hold that level.

use mainstay_api::admin::{
    GetClusterStatusResponse, NodeStatus, UpgradeAction, UpgradeClusterRequest,
};
use mainstay_base::features;
use mainstay_node::LEVEL_RISES_AFTER;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde::Serialize;

use super::flags::Upgrade;
use super::status;
use crate::client::{ClientError, Target};
use crate::global_flags::Global;
use crate::output::{print, say, to_json};

/// Applies `--finalize`, `--hold` or `--resume` if one is given, and prints the progress of the upgrade.
pub fn run(global: &Global, flags: &Upgrade) -> Result<(), ClientError> {
    let mut runtime = TokioRuntime::new(1);
    let action = match (flags.finalize, flags.hold, flags.resume) {
        (true, ..) => Some(UpgradeAction::Finalize),
        (_, true, _) => Some(UpgradeAction::Hold),
        (.., true) => Some(UpgradeAction::Resume),
        _ => None,
    };

    let status = runtime.block_on(async {
        let target = Target::new(&flags.client.connect, None)?;
        if let Some(action) = action {
            let request = UpgradeClusterRequest {
                action: action as i32,
            };
            let response = target.admin().await?.upgrade_cluster(request).await;
            response.map_err(|status| target.call_error(&status))?;
        }
        status::of(&target).await
    })?;

    if global.ignored.output.as_deref() == Some("json") {
        say(json(&status));
    } else {
        print(describe(&status));
    }
    Ok(())
}

/// The highest feature level that a node's release supports.
fn supported_level(node: &NodeStatus) -> u32 {
    node.knows_level.max(features::FIRST)
}

fn name_and_release(node: &NodeStatus) -> (&str, &str) {
    node.member.as_ref().map_or(("", ""), |member| {
        (&member.name, features::release_of(&member.version))
    })
}

/// Formats a duration in whole hours, or in minutes below one hour.
fn hours(seconds: u64) -> String {
    match seconds / 3_600 {
        0 => format!("{} minutes", seconds / 60),
        1 => "1 hour".into(),
        hours => format!("{hours} hours"),
    }
}

/// The text output: the level in force, a line for each node, and what the operator can do next.
fn describe(status: &GetClusterStatusResponse) -> String {
    let level = status.level.max(features::FIRST);
    // The level can rise only to the lowest one that the nodes support.
    let next = status
        .nodes
        .iter()
        .map(supported_level)
        .min()
        .unwrap_or(level);
    let newest = status
        .nodes
        .iter()
        .map(supported_level)
        .max()
        .unwrap_or(level);

    let mut text = match next {
        next if next > level => {
            format!("feature level {level} is in force; every node knows level {next}\n")
        }
        _ if newest > level => {
            format!("feature level {level} is in force; not every node knows level {newest}\n")
        }
        _ => format!("feature level {level} is in force, the newest that the nodes know\n"),
    };

    for node in &status.nodes {
        let (name, release) = name_and_release(node);
        let support = match node {
            node if !node.answers => "does not answer".into(),
            node if supported_level(node) > level => {
                format!(
                    "knows {}, for {}",
                    supported_level(node),
                    hours(node.release_ran_s)
                )
            }
            node => format!("knows {}", supported_level(node)),
        };
        let name = if name.is_empty() { "this node" } else { name };
        text += &format!("  {name:<12} {release:<8} {support}\n");
    }

    if newest <= level {
        return text;
    }
    if next <= level {
        return text
            + &format!(
                "restart the nodes that do not know level {newest} with the new release, one after the other\n"
            );
    }

    // Every node knows the next level, so it rises by itself unless an operator holds it back.
    let downgrade_release = features::first_release_with(level).unwrap_or_default();
    if status.nodes.iter().any(|node| node.holds_level) {
        text += &format!(
            "level {next} is held back, and each node can go back to release {downgrade_release}\n  let it rise: mainstay cluster upgrade --resume\n"
        );
    } else {
        text += &format!(
            "level {next} starts when every node has run its release for {}. Until then each node can go back to release {downgrade_release}.\n  \
             start it now: mainstay cluster upgrade --finalize      keep a downgrade possible: mainstay cluster upgrade --hold\n",
            hours(LEVEL_RISES_AFTER.as_secs())
        );
    }
    text
}

#[derive(Serialize)]
struct Report<'a> {
    level: u32,
    nodes: Vec<NodeReport<'a>>,
}

#[derive(Serialize)]
struct NodeReport<'a> {
    name: &'a str,
    release: &'a str,
    answers: bool,
    knows: u32,
    ran_s: u64,
    held: bool,
}

/// What `-o json` prints.
fn json(status: &GetClusterStatusResponse) -> String {
    let nodes = status.nodes.iter().map(|node| {
        let (name, release) = name_and_release(node);
        NodeReport {
            name,
            release,
            answers: node.answers,
            knows: supported_level(node),
            ran_s: node.release_ran_s,
            held: node.holds_level,
        }
    });
    to_json(&Report {
        level: status.level.max(features::FIRST),
        nodes: nodes.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::record::MemberRecord;

    fn cluster(knows: [u32; 2]) -> GetClusterStatusResponse {
        let node = |(name, knows_level): (&str, u32)| NodeStatus {
            member: Some(MemberRecord {
                name: name.into(),
                version: "0.1.1+2".into(),
                ..MemberRecord::default()
            }),
            answers: true,
            knows_level,
            release_ran_s: 4 * 3_600,
            ..NodeStatus::default()
        };
        let nodes = ["a", "b"].into_iter().zip(knows).map(node).collect();
        GetClusterStatusResponse {
            nodes,
            level: 1,
            ..GetClusterStatusResponse::default()
        }
    }

    #[test]
    fn people_are_told_what_comes_next() {
        let text = describe(&cluster([2, 2]));
        assert!(
            text.starts_with("feature level 1 is in force; every node knows level 2\n"),
            "{text}"
        );
        assert!(
            text.contains("a            0.1.1    knows 2, for 4 hours\n"),
            "{text}"
        );
        assert!(
            text.contains("go back to release 0.1.0") && text.contains("--finalize"),
            "{text}"
        );
        assert!(describe(&cluster([2, 1])).contains("restart the nodes that do not know level 2"));
        assert!(describe(&cluster([1, 1])).starts_with("feature level 1 is in force, the newest"));
        let mut held = cluster([2, 2]);
        held.nodes[0].holds_level = true;
        assert!(describe(&held).contains("--resume"));
    }

    #[test]
    fn programs_are_told_the_same() {
        let text = json(&cluster([2, 2]));
        assert!(text.starts_with(
            r#"{"level":1,"nodes":[{"name":"a","release":"0.1.1","answers":true,"knows":2,"ran_s":14400,"#
        ));
    }
}
