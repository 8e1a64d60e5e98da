//! How the feature level of a cluster rises.
//!
//! 1. Every member answers, runs a release that knows the next level, and has run it for a day. An operator can have it now, or hold it back.
//! 2. Every member locks out releases that do not know the level: it writes the level into its data directory. From here on it cannot go back.
//! 3. The level is logged in the metadata group, as the first entry that has it. Nodes stamp it from there on, and each group follows with
//!    its next entry.
//!
//! A member that does not answer holds the level back, until it is back or removed. So no node that could still be started with an older
//! release is ever sent an entry that it would apply differently.
//!
//! Each step can be repeated, and any node can take it: who finds the cluster half locked goes on from there.

use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusResponse, NodeStatus, UpgradeAction};
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, RaiseLevel};
use mainstay_api::peer::{ChangeLevel, call, change_level::Change};
use mainstay_base::{Knob, features};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::cluster::status;
use crate::metrics::Role;
use crate::node::Node;
use crate::routing::{leader_calls, propose};

/// How long every node runs a release before its level rises by itself: time to look, and to go back.
pub const LEVEL_RISES_AFTER: Duration = Duration::from_hours(24);

/// How often the leader of the metadata group looks whether it is time, and each node notes how long it has run.
const LOOK_EVERY: Knob<Duration> = Knob::new(
    "cluster upgrade: look every",
    Duration::from_secs(300),
    &[Duration::from_secs(5)],
);
const ANSWERS_WITHIN: Knob<Duration> =
    Knob::near("cluster upgrade: answers within", Duration::from_secs(5));

/// Raises the level by itself when it is time.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.every(LOOK_EVERY.get()).await {
        let record = node.level().record().clone();
        R::disk(move || record.remember()).await;
        if node.is_stopped()
            || !node.state().leads(METADATA_GROUP)
            || node.level().now() >= node.level().newest()
        {
            continue;
        }
        let status = status::status_of_all(&node).await;
        if let Ok(level) = next_level(&status, Some(LEVEL_RISES_AFTER))
            && let Err(error) = raise(&node, &status, level).await
        {
            tracing::warn!(component = "upgrade", level, %error, "the feature level does not rise yet");
        }
    }
}

/// Does what an operator wants of the level, and answers the one in force.
pub(crate) async fn change<R: Runtime>(
    node: &Node<R>,
    action: UpgradeAction,
) -> Result<u32, Error> {
    let status = status::status_of_all(node).await;
    let postpone_upgrade = |held| postpone_everywhere(node, &status, held);
    match action {
        UpgradeAction::Finalize => {
            let level = next_level(&status, None).map_err(Error::FailedPrecondition)?;
            raise(node, &status, level).await?;
            postpone_upgrade(false).await?;
        }
        UpgradeAction::Hold => postpone_upgrade(true).await?,
        UpgradeAction::Resume => postpone_upgrade(false).await?,
        UpgradeAction::Unspecified => return Err(Error::invalid("action is not set.")),
    }
    Ok(node.level().now())
}

/// The newest level that every node knows, if it is above the one in force and nothing stands in its way; else what does. `runs_for`: how
/// long each node must have run its release, unless an operator is in a hurry.
fn next_level(
    status: &GetClusterStatusResponse,
    runs_for: Option<Duration>,
) -> Result<u32, String> {
    let name = |node: &NodeStatus| {
        node.member
            .as_ref()
            .map(|member| member.name.clone())
            .unwrap_or_default()
    };
    if let Some(silent) = status.nodes.iter().find(|node| !node.answers) {
        let name = name(silent);
        return Err(format!(
            "node {name} does not answer, so it is not known what it runs; start it, or if it is permanently gone: mainstay cluster remove {name}"
        ));
    }
    let knows = |node: &NodeStatus| node.knows_level.max(features::FIRST);
    let next = status
        .nodes
        .iter()
        .map(knows)
        .min()
        .unwrap_or(features::FIRST);
    if next <= status.level.max(features::FIRST) {
        let newest = status.nodes.iter().map(knows).max().unwrap_or(next);
        let behind = status.nodes.iter().find(|node| knows(node) < newest);
        return Err(match behind {
            Some(node) => format!(
                "node {} runs release {}, which does not know feature level {newest}; restart it with the new release first",
                name(node),
                features::release_of(node.member.as_ref().map_or("", |member| &member.version))
            ),
            None => format!(
                "feature level {next} is in force, and no node knows a higher one; there is nothing to do"
            ),
        });
    }
    let Some(runs_for) = runs_for else {
        return Ok(next);
    };
    if let Some(held) = status.nodes.iter().find(|node| node.holds_level) {
        return Err(format!("the level is held at node {}", name(held)));
    }
    match status
        .nodes
        .iter()
        .find(|node| Duration::from_secs(node.release_ran_s) < runs_for)
    {
        Some(young) => Err(format!(
            "node {} has not run its release for long enough",
            name(young)
        )),
        None => Ok(next),
    }
}

/// Locks out older releases everywhere, then logs the level.
async fn raise<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
    level: u32,
) -> Result<(), Error> {
    // A founder gets entries before it has registered as a member, and told which release it runs.
    let is_unknown = |id: &u64| {
        status
            .nodes
            .iter()
            .flat_map(|one| &one.member)
            .all(|member| member.node_id != *id)
    };
    if !node.is_single_node()
        && node
            .group(METADATA_GROUP)?
            .members()
            .voters
            .iter()
            .any(is_unknown)
    {
        let reason = "a founder of the cluster has not registered yet, so it is not known what it runs; start it, and try again";
        return Err(Error::Unavailable(reason.into()));
    }
    for one in &status.nodes {
        let Some(member) = &one.member else { continue };
        tell(node, member.node_id, Change::Lock(level)).await.map_err(|error| {
            Error::Unavailable(format!(
                "node {} has not locked out older releases: {error}; feature level {} stays in force, try again",
                member.name, status.level
            ))
        })?;
    }
    let command = Command {
        op: Some(Op::RaiseLevel(RaiseLevel { level })),
        ..Command::default()
    };
    propose::propose(node, METADATA_GROUP, command).await?;
    tracing::info!(component = "upgrade", level, "the feature level has risen");
    Ok(())
}

async fn postpone_everywhere<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
    held: bool,
) -> Result<(), Error> {
    // Old releases hold the level back anyway, and do not know the call.
    for one in status
        .nodes
        .iter()
        .filter(|one| one.knows_level > features::FIRST || !one.answers)
    {
        let Some(member) = &one.member else { continue };
        tell(node, member.node_id, Change::Hold(held))
            .await
            .map_err(|error| Error::Unavailable(format!("node {}: {error}", member.name)))?;
    }
    Ok(())
}

async fn tell<R: Runtime>(node: &Node<R>, member: u64, change: Change) -> Result<(), Error> {
    if member == node.id() {
        return obey(node, change).await;
    }
    let call = call::Call::ChangeLevel(ChangeLevel {
        change: Some(change),
    });
    let asked = leader_calls::call_node::<_, ()>(
        node,
        member,
        ("ChangeFeatureLevel", Role::History),
        call,
        ANSWERS_WITHIN.get(),
    )
    .await;
    asked
        .map_err(|error| Error::Unavailable(error.to_string()))?
        .result()
}

/// Does what a member asks of this node.
pub(crate) async fn obey<R: Runtime>(node: &Node<R>, change: Change) -> Result<(), Error> {
    let level = node.config().level.clone();
    let done = R::disk(move || match change {
        Change::Lock(to) => level.lock(to),
        Change::Hold(held) => level.record().postpone_upgrade(held),
    });
    done.await.map_err(Error::FailedPrecondition)
}

/// Waits until this release has applied what another one left in the logs, and has that noted for the next start.
pub(crate) async fn apply_inherited<R: Runtime>(node: Node<R>) {
    let record = node.level().record();
    let ends: Vec<_> = node.groups().map(|group| group.metrics().last).collect();
    // A new leader may cut the end off.
    let is_applied = |(number, end): (u32, &Option<u64>)| {
        let Ok(metrics) = node.group(number).map(mainstay_consensus::Group::metrics) else {
            return true;
        };
        !node.has_replica(number) || metrics.applied >= metrics.last.min(*end)
    };
    while record.is_inherited() && !node.is_stopped() {
        if (0..).zip(&ends).all(is_applied) {
            return record.end_inheritance();
        }
        node.sleep(
            Knob::near(
                "cluster upgrade: wait in apply inherited",
                Duration::from_millis(100),
            )
            .get(),
        )
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::record::MemberRecord;

    const DAY_S: u64 = 24 * 3_600;

    fn node(name: &str, knows_level: u32, release_ran_s: u64) -> NodeStatus {
        let version = if knows_level > 1 {
            format!("0.1.{}+{knows_level}", knows_level - 1)
        } else {
            "0.1.0".into()
        };
        let member = MemberRecord {
            name: name.into(),
            version,
            ..MemberRecord::default()
        };
        NodeStatus {
            member: Some(member),
            answers: true,
            knows_level,
            release_ran_s,
            ..NodeStatus::default()
        }
    }

    fn next(nodes: Vec<NodeStatus>, runs_for: Option<Duration>) -> Result<u32, String> {
        next_level(
            &GetClusterStatusResponse {
                nodes,
                level: 2,
                ..GetClusterStatusResponse::default()
            },
            runs_for,
        )
    }

    #[test]
    fn the_level_rises_a_day_after_the_last_node_was_upgraded() {
        let all = |ran_s| {
            vec![
                node("a", 3, DAY_S),
                node("b", 3, 2 * DAY_S),
                node("c", 4, ran_s),
            ]
        };
        assert_eq!(next(all(DAY_S), Some(LEVEL_RISES_AFTER)), Ok(3));
        assert!(
            next(all(DAY_S - 1), Some(LEVEL_RISES_AFTER))
                .expect_err("too young")
                .contains("node c")
        );
        assert_eq!(next(all(5), None), Ok(3), "an operator is in a hurry");
    }

    #[test]
    fn what_stands_in_the_way_is_named() {
        let mut silent = node("b", 3, DAY_S);
        silent.answers = false;
        let refused = next(vec![node("a", 3, DAY_S), silent], None).expect_err("b is down");
        assert!(
            refused.contains("node b does not answer") && refused.contains("cluster remove b"),
            "{refused}"
        );
        let refused = next(vec![node("a", 3, DAY_S), node("b", 1, 0)], None).expect_err("b is old");
        assert!(
            refused.contains("node b runs release 0.1.0") && refused.contains("level 3"),
            "{refused}"
        );
        let refused = next(vec![node("a", 2, DAY_S)], None).expect_err("nothing to do");
        assert!(refused.contains("nothing to do"), "{refused}");
        let mut held = node("a", 3, DAY_S);
        held.holds_level = true;
        assert!(
            next(vec![held.clone()], Some(LEVEL_RISES_AFTER))
                .expect_err("held")
                .contains("held at node a")
        );
        assert_eq!(next(vec![held], None), Ok(3), "who finalizes ends the hold");
    }
}
