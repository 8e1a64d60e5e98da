//! Makes the members of a group match the decisions. The group's leader does it, one small step at a time.
//!
//! Every live member gets a replica, or every one that [`crate::cluster::replica_planner`] chose. When the group has
//! exactly those members, its leader reports it. A member that is to leave stops voting when another takes its place,
//! or at once if there is none; before that it hands over what it leads ([`crate::cluster::members`]). A member that
//! lost its disk comes back under its name with a new id, because it has forgotten its votes. The old id stops voting
//! when the new one has caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::log::PutMember;
use mainstay_api::record::{ClusterRecord, MemberRecord, ShardReplicas};
use mainstay_base::{Knob, sometimes};
use mainstay_consensus::Members;
use mainstay_runtime::{Runtime, select2};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::replicas_of;

use crate::cluster::departures::Departures;
use crate::cluster::members::put_member_command;
use crate::cluster::{member_keys, replica_planner};
use crate::groups;
use crate::node::Node;
use crate::routing::propose;
use crate::state::cluster::is_replaced;
use crate::state::leader_plan::leader_of_able;

const POLL_INTERVAL: Knob<Duration> = Knob::near(
    "cluster replica reconciler: look every",
    Duration::from_secs(1),
);

/// A learner may vote if it misses no more entries than this.
const LAG_MAX: Knob<u64> = Knob::new(
    "membership: entries that a new voter may lack",
    1_000,
    &[16],
);

/// The next change of a group's members.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Adds the node with this id and peer address as a learner.
    AddLearner(u64, String),
    /// Makes exactly these nodes the voters.
    Voters(BTreeSet<u64>),
    /// Removes these learners.
    Remove(BTreeSet<u64>),
}

/// Reconciles the groups that this node leads, round after round, until the node stops. A step that fails is not
/// reported: the next round finds the same difference, and tries again.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut departures = Departures::<R>::default();

    while node.every(POLL_INTERVAL.get()).await {
        let cluster = node.state().members.now();

        // A node that is being removed reconciles no group. It hands its groups over first.
        let is_being_removed = is_leaving(&cluster, node.id());
        for number in 0..node.group_count() {
            if node.state().leads(number) && !node.is_leaving() && !is_being_removed {
                reconcile(&node, number, &cluster, &mut departures).await;
            }
        }

        if node.state().leads(METADATA_GROUP) {
            member_keys::record(&node, &cluster).await;
            record_lost_founders(&node, &cluster).await;
            forget_replaced(&node, &cluster).await;
        }
    }
}

/// Takes at most one step towards the decided members of a group that this node leads. A *decision* is the replica
/// planner's list of the nodes that are to have a shard. Without one, every live member is to have a replica.
async fn reconcile<R: Runtime>(
    node: &Node<R>,
    number: u32,
    cluster: &ClusterRecord,
    departures: &mut Departures<R>,
) {
    let Ok(group) = node.group(number) else {
        return;
    };
    let members = group.members();
    let caught_up = caught_up_peers(node, number);
    let voters_max = node.voters_max(number);

    // The first decision about a shard only records its current voters, which its leader knows best.
    if replica_planner::is_undecided(node, number) && !members.changing {
        let _decided = replica_planner::decide_first(node, number, &members).await;
        return;
    }

    // A leader that is to lose its replica leaves the change to its successor.
    let assignments = node.state().replica_assignments.now();
    let decided = replicas_of(&assignments, number);
    let findings = node.state().health.now();
    let is_unfit = |id: u64| findings.is_unfit_to_lead(id, number);
    if let Some(decided) = decided
        && let Some(successor) = next_leader(cluster, decided, &members, node.id(), is_unfit)
    {
        if !is_unfit(successor) {
            sometimes!("replica move: leader hands over before it leaves");
            // A voter that is behind refuses.
            let _handed = group.transfer_leader(successor).await;
        }
        return;
    }

    // A leaving member stays in the metadata group until it has lost its replicas of all shards. `postponed` is a copy
    // of the record in which such members are not leaving yet.
    let postponed = if number == METADATA_GROUP {
        postpone_departures(node, cluster)
    } else {
        None
    };
    let cluster = postponed.as_ref().unwrap_or(cluster);

    // `caught_up` is `None`, and no step is taken, if this node cannot tell how far the logs of its peers are.
    let step = caught_up
        .and_then(|caught_up| next_step(cluster, decided, &members, &caught_up, voters_max));
    match step {
        // No step is to be taken. If the group has the decided members now, the planner is told.
        None => report_placed(node, decided, &members).await,
        Some(Step::AddLearner(id, address)) => {
            let _added = group.add_learner(id, address).await;
        }
        Some(Step::Voters(voters)) => {
            // The check that a voter may leave holds only for this leadership, so the change is dropped when it ends.
            select2(
                groups::leadership_lost(node, number),
                departures.change_voters(node, number, cluster, voters),
            )
            .await;
        }
        Some(Step::Remove(learners)) => {
            let _removed = group.remove_learners(learners).await;
        }
    }
}

/// The peers whose logs lack no more than [`LAG_MAX`] entries of a group. `None` if this node cannot tell their positions.
fn caught_up_peers<R: Runtime>(node: &Node<R>, number: u32) -> Option<BTreeSet<u64>> {
    let positions = node.group(number).ok()?.positions().ok()?;
    let last = positions.last.unwrap_or_default();
    let has_caught_up = |index: u64| last.saturating_sub(index) <= LAG_MAX.get();

    let caught_up = positions
        .peers
        .into_iter()
        .filter(|(_, index)| index.is_some_and(has_caught_up))
        .map(|(id, _)| id);
    Some(caught_up.collect())
}

/// Whether an operator has asked for the removal of the member with this id.
fn is_leaving(cluster: &ClusterRecord, id: u64) -> bool {
    cluster
        .members
        .iter()
        .any(|member| member.node_id == id && member.leaving)
}

/// The next leader, if the node `me` is to lose its replica: a live voter that keeps its replica, and if possible one
/// that is fit to lead.
fn next_leader(
    cluster: &ClusterRecord,
    decided: &ShardReplicas,
    members: &Members,
    me: u64,
    is_unfit: impl Fn(u64) -> bool,
) -> Option<u64> {
    if decided.nodes.contains(&me) {
        return None;
    }

    let is_live = |id: u64| mainstay_shard::live(cluster).any(|member| member.node_id == id);
    let staying: Vec<u64> = decided
        .nodes
        .iter()
        .copied()
        .filter(|id| members.voters.contains(id) && is_live(*id))
        .collect();

    let (unfit, fit): (Vec<u64>, Vec<u64>) = staying.into_iter().partition(|id| is_unfit(*id));
    let best = if fit.is_empty() { unfit } else { fit };
    leader_of_able(decided.group, best.iter()).copied()
}

/// The next change of a group's members, or `None` if none is needed or possible now. Missing learners are added
/// first, then unwanted learners are removed, and the voters change last.
///
/// Without a decision of the planner, every live member is wanted. Only learners in `caught_up` may become voters.
fn next_step(
    cluster: &ClusterRecord,
    decided: Option<&ShardReplicas>,
    members: &Members,
    caught_up: &BTreeSet<u64>,
    voters_max: usize,
) -> Option<Step> {
    if members.changing {
        sometimes!("membership: joint configuration completed by a later attempt");
        // The leader that began this change may have died, and Raft does not complete it by itself.
        return Some(Step::Voters(members.target.clone()));
    }
    if members.voters.is_empty() {
        return None;
    }

    // A member is unwanted if it was removed, is leaving, has come back under another id after it lost its disk, or is
    // not in the planner's decision.
    let unwanted: BTreeSet<u64> = cluster
        .members
        .iter()
        .filter(|member| is_replaced(cluster, member) || is_excluded(decided, member.node_id))
        .map(|member| member.node_id)
        .collect();
    let wanted: Vec<&MemberRecord> = mainstay_shard::live(cluster)
        .filter(|member| !unwanted.contains(&member.node_id))
        .collect();

    let has_replica = |id: &u64| members.voters.contains(id) || members.learners.contains(id);
    if let Some(new) = wanted.iter().find(|member| !has_replica(&member.node_id)) {
        return Some(Step::AddLearner(new.node_id, new.peer_address.clone()));
    }

    let unwanted_learners: BTreeSet<u64> =
        unwanted.intersection(&members.learners).copied().collect();
    if !unwanted_learners.is_empty() {
        sometimes!("membership: learner removed");
        return Some(Step::Remove(unwanted_learners));
    }

    // The count of voters grows towards an odd number: an even number survives no more failures than one less.
    let wanted: BTreeSet<u64> = wanted.into_iter().map(|member| member.node_id).collect();
    let largest_odd_count = wanted.len().min(voters_max).saturating_sub(1) / 2 * 2 + 1;
    let target_count = largest_odd_count.max(members.voters.len());

    let mut voters: BTreeSet<u64> = members.voters.difference(&unwanted).copied().collect();
    let vacancies = target_count.saturating_sub(voters.len());
    let promotable = members
        .learners
        .iter()
        .copied()
        .filter(|id| wanted.contains(id) && caught_up.contains(id));
    voters.extend(promotable.take(vacancies));

    // Fewer voters survive fewer failures, so a voter leaves only when another one comes, if that is possible.
    let is_acceptable = voters.len() >= members.voters.len()
        || may_shrink(cluster, decided, &members.voters, &voters, &wanted);
    sometimes!(
        is_acceptable && !members.voters.is_subset(&voters) && !voters.is_subset(&members.voters),
        "membership: voter replaced"
    );
    if !is_acceptable || voters == members.voters {
        return None;
    }
    Some(Step::Voters(voters))
}

/// Whether the planner has decided about a group, and gave this node no replica of it.
fn is_excluded(decided: Option<&ShardReplicas>, id: u64) -> bool {
    decided.is_some_and(|decided| !decided.nodes.contains(&id))
}

/// Whether a group may go from `old_voters` to the fewer `new_voters`: no further voter is to be expected, and each
/// one that is dropped is meant to go. `wanted` are the live members that should have a replica.
fn may_shrink(
    cluster: &ClusterRecord,
    decided: Option<&ShardReplicas>,
    old_voters: &BTreeSet<u64>,
    new_voters: &BTreeSet<u64>,
    wanted: &BTreeSet<u64>,
) -> bool {
    // All members that the planner has chosen must vote. One that is dead may come back. For one that is gone, the
    // planner has yet to say whether another comes.
    let all_chosen_vote =
        decided.is_none_or(|decided| decided.nodes.iter().all(|id| new_voters.contains(id)));
    let all_wanted_vote = wanted.iter().all(|id| new_voters.contains(id));
    if !all_wanted_vote || !all_chosen_vote || new_voters.is_empty() {
        return false;
    }

    // The new shard of a split may begin with both a member that lost its disk and its successor of the same name.
    let name = |id: &u64| {
        cluster
            .members
            .iter()
            .find(|member| member.node_id == *id)
            .map(|member| &member.name)
    };
    let successor_votes = |id: &u64| new_voters.iter().any(|other| name(other) == name(id));

    old_voters
        .difference(new_voters)
        .all(|id| is_excluded(decided, *id) || is_leaving(cluster, *id) || successor_votes(id))
}

/// Reports to the metadata group that a decision was carried out, if the group has exactly the decided members.
async fn report_placed<R: Runtime>(
    node: &Node<R>,
    decided: Option<&ShardReplicas>,
    members: &Members,
) {
    let Some(decided) = decided else {
        return;
    };
    if decided.placed || members.changing {
        return;
    }

    let wanted: BTreeSet<u64> = decided.nodes.iter().copied().collect();
    let actual: BTreeSet<u64> = members.voters.union(&members.learners).copied().collect();
    if actual != wanted {
        return;
    }

    let report = ShardReplicas {
        placed: true,
        ..decided.clone()
    };
    sometimes!(decided.version > 1, "replica move: completed");
    // If it fails, the next round tries again.
    let _reported = replica_planner::put_replicas(node, report).await;
}

/// Records founders that lost their disk before they registered, as dead members.
///
/// A founder votes from the beginning, but is a member only once it has registered. Without an entry, nothing would say
/// that the node which has its name now replaces it.
async fn record_lost_founders<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) {
    let Some(clustering) = node.clustering() else {
        return;
    };

    for founder in &clustering.founders {
        let has_registered = cluster
            .members
            .iter()
            .any(|member| member.node_id == founder.node_id);
        if has_registered {
            continue;
        }

        let dead_founder = MemberRecord {
            alive: false,
            ..founder.clone()
        };
        // A founder counts as replaced if it has lost its disk and come back under another id.
        if !is_replaced(cluster, &dead_founder) {
            continue;
        }

        sometimes!("membership: founder replaced that never registered");
        let command = put_member_command(PutMember {
            member: Some(dead_founder),
            ..PutMember::default()
        });
        // If it fails, the next round tries again.
        let _put = propose::propose(node, METADATA_GROUP, command).await;
    }
}

/// A copy of the record in which members that may still have a replica of a shard do not count as leaving. `None` if
/// there is no such member.
///
/// The metadata group is reconciled with this copy, so it lets a member go last. Without that group's entries the member
/// might never learn that it is to leave, and keep the shards that it leads.
fn postpone_departures<R: Runtime>(
    node: &Node<R>,
    cluster: &ClusterRecord,
) -> Option<ClusterRecord> {
    const FIRST_SHARD: u32 = 1;
    let must_stay = |member: &MemberRecord| {
        member.leaving && !member.removed && may_have_replica(node, member.node_id, FIRST_SHARD)
    };
    if !cluster.members.iter().any(must_stay) {
        return None;
    }

    let members = cluster.members.iter().map(|member| MemberRecord {
        leaving: member.leaving && !must_stay(member),
        ..member.clone()
    });
    Some(ClusterRecord {
        members: members.collect(),
        ..cluster.clone()
    })
}

/// Whether the node `id` may still have a replica of any group from number `first_group` on. While any replica is
/// being moved, every node may.
fn may_have_replica<R: Runtime>(node: &Node<R>, id: u64, first_group: u32) -> bool {
    let assignments = node.state().replica_assignments.now();
    let may_be_in_decided_group = assignments
        .shards
        .iter()
        .any(|decided| decided.nodes.contains(&id) || !decided.placed);

    // The new shard of a split counts from the moment of its decision, since it begins with the voters of that moment.
    let last_group = node.state().slots.placement().shards();
    let mut undecided =
        (first_group..=last_group).filter(|number| replicas_of(&assignments, *number).is_none());

    may_be_in_decided_group || undecided.any(|number| may_be_in_undecided_group(node, id, number))
}

/// Whether a node may have a replica of a group about which nothing was decided. Only this node's own replica can tell.
fn may_be_in_undecided_group<R: Runtime>(node: &Node<R>, id: u64, number: u32) -> bool {
    let Ok(group) = node.group(number) else {
        return true;
    };
    let members = group.members();
    let is_member = |id: u64| members.voters.contains(&id) || members.learners.contains(&id);

    // A replica that the group's leader has not added yet is empty, and knows nothing of the members.
    let knows_members = is_member(node.id());
    !knows_members || is_member(id)
}

/// Marks each member that is leaving or was replaced as removed, once no group has it any more.
async fn forget_replaced<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) {
    for member in &cluster.members {
        let awaits_removal = !member.removed && is_replaced(cluster, member);
        // The metadata group has the lowest number, so this asks about all groups.
        if !awaits_removal || may_have_replica(node, member.node_id, METADATA_GROUP) {
            continue;
        }

        // The certificate keys of a member that leaves are revoked. One that only lost its disk keeps them, since its
        // successor may use the same certificate.
        if member.leaving && member_keys::revoke(node, cluster, member).await.is_err() {
            // The member stays in the record, so the next round tries again.
            continue;
        }

        sometimes!(member.leaving, "membership: member removed on request");
        sometimes!(!member.leaving, "membership: replaced member forgotten");
        let command = put_member_command(PutMember {
            member: Some(MemberRecord {
                removed: true,
                alive: false,
                ..member.clone()
            }),
            expected_incarnation: member.incarnation,
            ..PutMember::default()
        });
        // If it fails, the next round tries again.
        let _put = propose::propose(node, METADATA_GROUP, command).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    fn cluster(members: &[(u64, &str, bool)]) -> ClusterRecord {
        let members = members.iter().map(|(node_id, name, alive)| MemberRecord {
            node_id: *node_id,
            name: (*name).into(),
            alive: *alive,
            ..MemberRecord::default()
        });
        ClusterRecord {
            epoch: 1,
            members: members.collect(),
        }
    }

    #[test]
    fn a_change_that_another_leader_began_is_ended() {
        let three = cluster(&[(1, "a", true), (2, "b", true), (3, "c", true)]);
        let halfway = Members {
            changing: true,
            target: set(&[1, 3]),
            ..group(&[1, 2, 3], &[])
        };
        assert_eq!(
            next_step(&three, None, &halfway, &set(&[]), 5),
            Some(Step::Voters(set(&[1, 3])))
        );
    }

    fn group(voters: &[u64], learners: &[u64]) -> Members {
        Members {
            voters: set(voters),
            learners: set(learners),
            ..Members::default()
        }
    }

    #[test]
    fn a_new_member_learns_first_and_votes_when_it_makes_the_group_odd() {
        let four = cluster(&[
            (1, "a", true),
            (2, "b", true),
            (3, "c", true),
            (4, "d", true),
        ]);
        let step = next_step(&four, None, &group(&[1, 2, 3], &[]), &set(&[]), 5);
        assert_eq!(step, Some(Step::AddLearner(4, String::new())));
        assert_eq!(
            next_step(&four, None, &group(&[1, 2, 3], &[4]), &set(&[4]), 5),
            None
        );
        let five = cluster(&[
            (1, "a", true),
            (2, "b", true),
            (3, "c", true),
            (4, "d", true),
            (5, "e", true),
        ]);
        assert_eq!(
            next_step(&five, None, &group(&[1, 2, 3], &[4, 5]), &set(&[]), 5),
            None,
            "nobody has caught up"
        );
        let step = next_step(&five, None, &group(&[1, 2, 3], &[4, 5]), &set(&[4, 5]), 5);
        assert_eq!(step, Some(Step::Voters(set(&[1, 2, 3, 4, 5]))));
        assert_eq!(
            next_step(&five, None, &group(&[1, 2, 3], &[4, 5]), &set(&[4, 5]), 3),
            None
        );
    }

    #[test]
    fn a_member_that_lost_its_disk_is_replaced_once_it_has_caught_up() {
        let lost = cluster(&[
            (1, "a", true),
            (2, "b", false),
            (3, "c", true),
            (12, "b", true),
        ]);
        assert_eq!(
            next_step(&lost, None, &group(&[1, 2, 3], &[12]), &set(&[]), 5),
            None
        );
        let step = next_step(&lost, None, &group(&[1, 2, 3], &[12]), &set(&[12]), 5);
        assert_eq!(step, Some(Step::Voters(set(&[1, 3, 12]))));
        let step = next_step(&lost, None, &group(&[1, 2, 3, 12], &[]), &set(&[]), 3);
        assert_eq!(
            step,
            Some(Step::Voters(set(&[1, 3, 12]))),
            "its successor votes already"
        );
    }

    fn leaving(mut cluster: ClusterRecord, id: u64) -> ClusterRecord {
        cluster
            .members
            .iter_mut()
            .filter(|member| member.node_id == id)
            .for_each(|member| member.leaving = true);
        cluster
    }

    #[test]
    fn who_is_to_leave_goes_when_another_takes_its_place() {
        let four = leaving(
            cluster(&[
                (1, "a", true),
                (2, "b", true),
                (3, "c", true),
                (4, "d", true),
            ]),
            2,
        );
        assert_eq!(
            next_step(&four, None, &group(&[1, 2, 3], &[4]), &set(&[]), 3),
            None,
            "nobody has caught up"
        );
        let step = next_step(&four, None, &group(&[1, 2, 3], &[4]), &set(&[4]), 3);
        assert_eq!(step, Some(Step::Voters(set(&[1, 3, 4]))));
        assert_eq!(
            next_step(&four, None, &group(&[1, 3, 4], &[]), &set(&[]), 3),
            None,
            "it does not come back"
        );
        let step = next_step(&four, None, &group(&[1, 3, 4], &[2]), &set(&[]), 3);
        assert_eq!(step, Some(Step::Remove(set(&[2]))));
    }

    #[test]
    fn who_is_to_leave_goes_though_nobody_comes() {
        let three = leaving(
            cluster(&[(1, "a", true), (2, "b", false), (3, "c", true)]),
            2,
        );
        let step = next_step(&three, None, &group(&[1, 2, 3], &[]), &set(&[]), 3);
        assert_eq!(step, Some(Step::Voters(set(&[1, 3]))));
        let one = leaving(cluster(&[(2, "b", true)]), 2);
        assert_eq!(
            next_step(&one, None, &group(&[2], &[]), &set(&[]), 3),
            None,
            "the last one stays"
        );
    }

    fn decided(nodes: &[u64]) -> ShardReplicas {
        ShardReplicas {
            group: 1,
            nodes: nodes.to_vec(),
            ..ShardReplicas::default()
        }
    }

    #[test]
    fn a_replica_moves_when_the_new_one_has_caught_up() {
        let five = cluster(&[
            (1, "a", true),
            (2, "b", true),
            (3, "c", true),
            (4, "d", true),
            (5, "e", true),
        ]);
        let decided = decided(&[1, 3, 4]);
        let step = |voters: &[u64], learners: &[u64], near: &[u64]| {
            next_step(
                &five,
                Some(&decided),
                &group(voters, learners),
                &set(near),
                3,
            )
        };
        assert_eq!(
            step(&[1, 2, 3], &[5], &[5]),
            Some(Step::AddLearner(4, String::new()))
        );
        assert_eq!(
            step(&[1, 2, 3], &[4, 5], &[5]),
            Some(Step::Remove(set(&[5]))),
            "it is no member of this group"
        );
        assert_eq!(step(&[1, 2, 3], &[4], &[]), None, "nobody has caught up");
        assert_eq!(
            step(&[1, 2, 3], &[4], &[4]),
            Some(Step::Voters(set(&[1, 3, 4])))
        );
        assert_eq!(step(&[1, 3, 4], &[2], &[]), Some(Step::Remove(set(&[2]))));
        assert_eq!(step(&[1, 3, 4], &[], &[]), None, "it is done");
    }

    #[test]
    fn a_replica_does_not_go_before_the_new_one_comes_though_that_is_dead() {
        let dead = cluster(&[
            (1, "a", true),
            (2, "b", true),
            (3, "c", true),
            (4, "d", false),
        ]);
        let decided = decided(&[1, 3, 4]);
        assert_eq!(
            next_step(&dead, Some(&decided), &group(&[1, 2, 3], &[]), &set(&[]), 3),
            None
        );
        assert_eq!(
            next_step(
                &dead,
                Some(&decided),
                &group(&[1, 2, 3], &[4]),
                &set(&[]),
                3
            ),
            None
        );
    }

    #[test]
    fn who_is_to_leave_votes_until_the_planner_has_looked_for_another() {
        let four = leaving(
            cluster(&[
                (1, "a", true),
                (2, "b", true),
                (3, "c", true),
                (4, "d", true),
            ]),
            2,
        );
        let step = |nodes: &[u64]| {
            next_step(
                &four,
                Some(&decided(nodes)),
                &group(&[1, 2, 3], &[]),
                &set(&[]),
                3,
            )
        };
        assert_eq!(step(&[1, 2, 3]), None);
        assert_eq!(step(&[1, 3]), Some(Step::Voters(set(&[1, 3]))));
    }

    #[test]
    fn who_is_to_go_hands_over_to_one_that_stays() {
        let decided = decided(&[1, 3, 4]);
        let next = |alive: [bool; 2], voters: &[u64], me| {
            let four = cluster(&[
                (1, "a", alive[0]),
                (2, "b", true),
                (3, "c", alive[1]),
                (4, "d", true),
            ]);
            next_leader(&four, &decided, &group(voters, &[4]), me, |_| false)
        };
        assert_eq!(next([true; 2], &[1, 2, 3], 1), None);
        assert!(matches!(next([true; 2], &[1, 2, 3], 2), Some(1 | 3)));
        assert_eq!(next([true, false], &[1, 2, 3], 2), Some(1));
        assert_eq!(next([false, true], &[1, 2, 3], 2), Some(3));
        assert_eq!(next([true; 2], &[2], 2), None, "nobody can");
    }

    #[test]
    fn who_is_to_go_passes_over_a_voter_whose_apply_hangs() {
        let three = cluster(&[(1, "a", true), (2, "b", true), (3, "c", true)]);
        let members = group(&[1, 2, 3], &[]);
        let next = |hung: u64| next_leader(&three, &decided(&[1, 3]), &members, 2, |id| id == hung);

        assert_eq!(next(1), Some(3));
        assert_eq!(next(3), Some(1));
    }

    #[test]
    fn a_member_that_is_only_dead_keeps_its_vote() {
        let dead = cluster(&[(1, "a", true), (2, "b", false), (3, "c", true)]);
        assert_eq!(
            next_step(&dead, None, &group(&[1, 2, 3], &[]), &set(&[3]), 5),
            None
        );
    }
}
