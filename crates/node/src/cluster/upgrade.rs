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
//! Each step can be repeated, and any node can take it: a node that finds the cluster half locked goes on from there.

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

/// How often the leader of the metadata group checks whether the level can rise, and each node persists how long it has run.
const POLL_INTERVAL: Knob<Duration> = Knob::new(
    "cluster upgrade: look every",
    Duration::from_secs(300),
    &[Duration::from_secs(5)],
);
/// How long a member may take to persist a change of its level.
const CHANGE_TIMEOUT: Knob<Duration> =
    Knob::near("cluster upgrade: answers within", Duration::from_secs(5));
/// How often [`apply_inherited`] checks its progress.
const INHERITED_POLL_INTERVAL: Knob<Duration> = Knob::near(
    "cluster upgrade: wait in apply inherited",
    Duration::from_millis(100),
);

/// Persists how long this node has run its release and, as the metadata group's leader, raises the level when it is
/// time. Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.every(POLL_INTERVAL.get()).await {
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

/// Carries out an operator's request to raise the level now, to hold it, or to end a hold. Returns the level that is in
/// force on this node afterwards.
pub(crate) async fn change<R: Runtime>(
    node: &Node<R>,
    action: UpgradeAction,
) -> Result<u32, Error> {
    let status = status::status_of_all(node).await;
    let set_held = |is_held| set_held_everywhere(node, &status, is_held);

    match action {
        UpgradeAction::Finalize => {
            let level = next_level(&status, None).map_err(Error::FailedPrecondition)?;
            raise(node, &status, level).await?;
            set_held(false).await?;
        }
        UpgradeAction::Hold => set_held(true).await?,
        UpgradeAction::Resume => set_held(false).await?,
        UpgradeAction::Unspecified => return Err(Error::invalid("action is not set.")),
    }
    Ok(node.level().now())
}

/// The level to which the cluster can rise now: the newest that every node knows. The error says what is in the way.
///
/// `min_run_time` is how long each node must have run its release. With `None`, an operator wants the level at once,
/// and neither that time nor a postponement (`cluster upgrade --hold`) counts.
fn next_level(
    status: &GetClusterStatusResponse,
    min_run_time: Option<Duration>,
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

    // A release that knows only the first level reports 0.
    let known_level = |node: &NodeStatus| node.knows_level.max(features::FIRST);
    let next = status
        .nodes
        .iter()
        .map(known_level)
        .min()
        .unwrap_or(features::FIRST);
    if next <= status.level.max(features::FIRST) {
        let newest = status.nodes.iter().map(known_level).max().unwrap_or(next);
        let behind = status.nodes.iter().find(|node| known_level(node) < newest);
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

    let Some(min_run_time) = min_run_time else {
        return Ok(next);
    };
    if let Some(holder) = status.nodes.iter().find(|node| node.holds_level) {
        return Err(format!("the level is held at node {}", name(holder)));
    }

    let is_too_recent = |node: &&NodeStatus| Duration::from_secs(node.release_ran_s) < min_run_time;
    if let Some(recent) = status.nodes.iter().find(is_too_recent) {
        return Err(format!(
            "node {} has not run its release for long enough",
            name(recent)
        ));
    }
    Ok(next)
}

/// Raises the level: every member locks out older releases, and then the level is logged in the metadata group.
async fn raise<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
    level: u32,
) -> Result<(), Error> {
    let members = || status.nodes.iter().flat_map(|node| &node.member);

    // A founder gets entries before it has registered as a member, and so before its release is known.
    if !node.is_single_node() {
        let voters = node.group(METADATA_GROUP)?.members().voters;
        let has_registered = |id: &u64| members().any(|member| member.node_id == *id);
        if !voters.iter().all(has_registered) {
            let reason = "a founder of the cluster has not registered yet, so it is not known what it runs; start it, and try again";
            return Err(Error::Unavailable(reason.into()));
        }
    }

    for node_status in &status.nodes {
        let Some(member) = &node_status.member else {
            continue;
        };
        if let Err(error) = change_on_member(node, member.node_id, Change::Lock(level)).await {
            return Err(Error::Unavailable(format!(
                "node {} has not locked out older releases: {error}; feature level {} stays in force, try again",
                member.name, status.level
            )));
        }
    }

    let command = Command {
        op: Some(Op::RaiseLevel(RaiseLevel { level })),
        ..Command::default()
    };
    propose::propose(node, METADATA_GROUP, command).await?;
    tracing::info!(component = "upgrade", level, "the feature level has risen");
    Ok(())
}

/// Sets or ends the hold of the feature level on one member after the other. The hold keeps the level from rising by
/// itself, so that the upgrade can still be undone. It stops at the first member that fails.
async fn set_held_everywhere<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
    is_held: bool,
) -> Result<(), Error> {
    for node_status in &status.nodes {
        // Releases that know only the first level hold it back anyway, and do not know the call.
        let runs_old_release = node_status.answers && node_status.knows_level <= features::FIRST;
        if runs_old_release {
            continue;
        }

        let Some(member) = &node_status.member else {
            continue;
        };
        change_on_member(node, member.node_id, Change::Hold(is_held))
            .await
            .map_err(|error| Error::Unavailable(format!("node {}: {error}", member.name)))?;
    }
    Ok(())
}

/// Has one member, which may be this node, persist a change about its feature level. A lock shuts out releases that do
/// not know a level, and a hold keeps the level from rising by itself.
async fn change_on_member<R: Runtime>(
    node: &Node<R>,
    member_id: u64,
    change: Change,
) -> Result<(), Error> {
    if member_id == node.id() {
        return obey(node, change).await;
    }

    let call = call::Call::ChangeLevel(ChangeLevel {
        change: Some(change),
    });
    let reply = leader_calls::call_node::<_, ()>(
        node,
        member_id,
        ("ChangeFeatureLevel", Role::History),
        call,
        CHANGE_TIMEOUT.get(),
    )
    .await;
    reply
        .map_err(|error| Error::Unavailable(error.to_string()))?
        .result()
}

/// Persists a lock or a hold of the level in this node's data directory, at the request of any member.
pub(crate) async fn obey<R: Runtime>(node: &Node<R>, change: Change) -> Result<(), Error> {
    let level = node.config().level.clone();
    let persisted = R::disk(move || match change {
        Change::Lock(to) => level.lock(to),
        Change::Hold(is_held) => level.record().postpone_upgrade(is_held),
    });
    persisted.await.map_err(Error::FailedPrecondition)
}

/// Waits until this release has applied the entries that another release left in the logs, and notes that for the next
/// start.
pub(crate) async fn apply_inherited<R: Runtime>(node: Node<R>) {
    let record = node.level().record();
    let inherited_ends: Vec<_> = node.groups().map(|group| group.metrics().last).collect();

    let is_applied = |(number, inherited_end): (u32, &Option<u64>)| {
        let Ok(metrics) = node.group(number).map(mainstay_consensus::Group::metrics) else {
            return true;
        };
        // A new leader may have truncated the log before the inherited end.
        !node.has_replica(number) || metrics.applied >= metrics.last.min(*inherited_end)
    };

    while record.is_inherited() && !node.is_stopped() {
        if (0..).zip(&inherited_ends).all(is_applied) {
            record.end_inheritance();
            return;
        }
        node.sleep(INHERITED_POLL_INTERVAL.get()).await;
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
