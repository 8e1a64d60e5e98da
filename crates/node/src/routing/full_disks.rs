//! Which nodes of a cluster have a full disk, and what follows from it.
//!
//! A cluster bears a full disk as it bears a dead node: the others take over the node's groups and go on. It refuses new work only where those
//! with room are no majority. Then all still have their reserve for the deletions that make room.
//!
//! A full node says so to the others every second. Nothing is stored, since it may be the log that is full, and nothing is sent while all have room.

use std::time::Duration;

use mainstay_api::peer::{DiskFull, call};
use mainstay_base::{Knob, features};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::{live, replicas_of};

use crate::groups;
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::leader_calls;

const NOTICE_INTERVAL: Knob<Duration> =
    Knob::near("routing full disks: tell every", Duration::from_secs(1));
/// How often work that waits for room looks again.
pub(crate) const RETRY_AFTER: Knob<Duration> = Knob::near(
    "routing full disks: retry after",
    Duration::from_millis(500),
);

/// Whether this node's own stores may not grow.
pub(crate) fn is_full<R: Runtime>(node: &Node<R>) -> bool {
    node.0.disk.room() <= 0
}

/// Whether this node can write nothing at all, not even a deletion.
pub(crate) fn is_exhausted<R: Runtime>(node: &Node<R>) -> bool {
    node.0.disk.is_exhausted()
}

/// The problem and its remedy as operators are told, if the disk is full.
pub(crate) fn problem<R: Runtime>(node: &Node<R>) -> Option<String> {
    is_full(node).then(|| {
        "the disk is full; free disk space, or raise --disk-budget if that is the limit".into()
    })
}

/// Whether this node is in a cluster whose members tell each other of full disks.
fn has_others<R: Runtime>(node: &Node<R>) -> bool {
    !node.is_single_node() && node.level().now() >= features::FULL_DISKS_ARE_TOLD
}

/// Tells the other members for as long as the disk is full.
pub(crate) async fn tell<R: Runtime>(node: Node<R>) {
    while is_full(&node) && !node.is_stopped() {
        if has_others(&node) {
            node.0.full_disks.heard(node.id(), R::Instant::now());
            for member in &node.state().members.now().members {
                if !member.removed && member.node_id != node.id() {
                    R::spawn_supervised("full disk notice", tell_one(node.clone(), member.node_id));
                }
            }
        }
        R::sleep(NOTICE_INTERVAL.get()).await;
    }
}

async fn tell_one<R: Runtime>(node: Node<R>, to: u64) {
    let call = call::Call::DiskFull(DiskFull { node_id: node.id() });
    // A lost notice does no harm, since the next one follows in a second.
    let _reply = leader_calls::call_node::<_, ()>(
        &node,
        to,
        (SHARED_NAME, Role::History),
        call,
        NOTICE_INTERVAL.get(),
    )
    .await;
}

/// Whether a group can take new work. `group` is called only if some disk is full.
pub(crate) fn has_room<R: Runtime>(node: &Node<R>, group: impl FnOnce() -> u32) -> bool {
    if !has_others(node) {
        return !is_full(node);
    }

    // This node knows its own disk better than its last notice says.
    let mut full = node.0.full_disks.full(R::Instant::now());
    full.retain(|id| *id != node.id());
    if is_full(node) {
        full.push(node.id());
    }
    if full.is_empty() {
        return true;
    }

    let group = group();
    let alive: Vec<u64> = live(&node.state().members.now())
        .map(|member| member.node_id)
        .collect();
    can_go_on(
        &voters(node, group),
        groups::known_leader(node, group),
        &alive,
        &full,
    )
}

/// A group's voters as the replica here knows them, or else the nodes that the metadata group has assigned to it.
fn voters<R: Runtime>(node: &Node<R>, group: u32) -> Vec<u64> {
    match node.group(group) {
        Ok(replica) if node.has_replica(group) => replica.members().voters.into_iter().collect(),
        _ => replicas_of(&node.state().replica_assignments.now(), group)
            .map(|assignment| assignment.nodes.clone())
            .unwrap_or_default(),
    }
}

/// Whether no full disk is needed for a group's entries. A group that lacks a majority for other reasons says so itself.
fn can_go_on(voters: &[u64], leader: Option<u64>, alive: &[u64], full: &[u64]) -> bool {
    let with_room = voters
        .iter()
        .filter(|id| alive.contains(id) && !full.contains(id))
        .count();
    let majority_has_room = 2 * with_room > voters.len();
    let is_any_voter_full = voters.iter().any(|id| full.contains(id));
    let is_leader_full = leader.is_some_and(|leader| full.contains(&leader));

    (majority_has_room || !is_any_voter_full) && !is_leader_full
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_goes_on_while_its_leader_and_a_majority_have_room() {
        let all = [1, 2, 3];
        assert!(can_go_on(&all, Some(1), &all, &[3]));
        assert!(
            !can_go_on(&all, Some(3), &all, &[3]),
            "until it has handed the group over"
        );
        assert!(!can_go_on(&all, Some(1), &all, &[2, 3]));
        assert!(
            !can_go_on(&all, Some(1), &[1, 3], &[3]),
            "a dead node has no room either"
        );
        assert!(
            can_go_on(&all, None, &[1, 4], &[4]),
            "the full disk has no replica"
        );
    }
}
