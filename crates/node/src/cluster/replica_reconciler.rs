//! Makes the members of a group match the decisions. The group's leader does it, one small step at a time.
//!
//! Every live member gets a replica, or every one that [`crate::cluster::replica_planner`] chose. When the group has
//! exactly those members, its leader reports it. A member that is to leave stops voting when another takes its place,
//! or at once if there is none; before that it hands over what it leads ([`crate::cluster::members`]). A member that
//! lost its disk comes back under its name with a new id, because it has forgotten its votes. The old id stops voting
//! when the new one has caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, PutMember};
use mainstay_api::record::{ClusterRecord, MemberRecord, ShardReplicas};
use mainstay_base::{Knob, sometimes};
use mainstay_consensus::Members;
use mainstay_runtime::{Runtime, select2};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::replicas_of;

use crate::cluster::departures::Departures;
use crate::cluster::{member_keys, replica_planner};
use crate::groups;
use crate::node::Node;
use crate::routing::propose;
use crate::state::cluster::is_replaced;
use crate::state::leader_plan::leader_of_able;

const LOOK_EVERY: Knob<Duration> = Knob::near(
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
    AddLearner(u64, String),
    Voters(BTreeSet<u64>),
    Remove(BTreeSet<u64>),
}

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut departures = Departures::<R>::default();
    while node.every(LOOK_EVERY.get()).await {
        let cluster = node.state().members.now();
        for number in 0..node.group_count() {
            // A node that is to leave hands over its groups first.
            let leaves = cluster
                .members
                .iter()
                .any(|member| member.node_id == node.id() && member.leaving);
            if !node.state().leads(number) || node.is_leaving() || leaves {
                continue;
            }
            let Ok(group) = node.group(number) else {
                continue;
            };
            let members = group.members();
            let near = group.positions().map(|positions| {
                let last = positions.last.unwrap_or_default();
                let near = positions
                    .peers
                    .into_iter()
                    .filter(|(_, at)| at.is_some_and(|at| last - at.min(last) <= LAG_MAX.get()));
                near.map(|(id, _)| id).collect::<BTreeSet<u64>>()
            });
            let max = node.voters_max(number);
            if replica_planner::is_undecided(&node, number) && !members.changing {
                // If this fails, the next look tries again.
                let _decided = replica_planner::decide_first(&node, number, &members).await;
                continue;
            }
            let record = node.state().replica_assignments.now();
            let decided = replicas_of(&record, number);
            let findings = node.state().health.now();
            let is_unfit = |id: u64| findings.is_unfit_to_lead(id, number);
            if let Some(to) = decided
                .and_then(|decided| next_leader(&cluster, decided, &members, node.id(), is_unfit))
            {
                if !is_unfit(to) {
                    sometimes!("replica move: leader hands over before it leaves");
                    // A voter that is behind refuses. The next look tries again.
                    let _handed = group.transfer_leader(to).await;
                }
                continue;
            }
            let postponed = (number == METADATA_GROUP)
                .then(|| postpone_departures(&node, &cluster))
                .flatten();
            let cluster = postponed.as_ref().unwrap_or(&cluster);
            let step = near
                .ok()
                .map(|near| next_step(cluster, decided, &members, &near, max));
            // If this fails, the next look tries again.
            let _done = match step.flatten() {
                None => {
                    report_placed(&node, decided, &members).await;
                    Ok(())
                }
                Some(Step::AddLearner(id, address)) => group.add_learner(id, address).await,
                Some(Step::Voters(voters)) => {
                    // What makes a departure safe holds only until another node leads.
                    select2(
                        groups::lost(&node, number),
                        departures.change_voters(&node, number, cluster, voters),
                    )
                    .await;
                    Ok(())
                }
                Some(Step::Remove(gone)) => group.remove_learners(gone).await,
            };
        }
        if node.state().leads(METADATA_GROUP) {
            member_keys::record(&node, &cluster).await;
            record_lost_founders(&node, &cluster).await;
            forget_replaced(&node, &cluster).await;
        }
    }
}

/// The next leader, if this node is to lose its replica: a live voter that keeps its own, and if possible one that is fit to lead.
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

fn next_step(
    cluster: &ClusterRecord,
    decided: Option<&ShardReplicas>,
    members: &Members,
    near: &BTreeSet<u64>,
    max: usize,
) -> Option<Step> {
    if members.changing {
        sometimes!("membership: joint configuration completed by a later attempt");
        // The leader that began this change may have died. Nobody else would complete it.
        return Some(Step::Voters(members.target.clone()));
    }
    if members.voters.is_empty() {
        return None;
    }
    let known = |id: &u64| members.voters.contains(id) || members.learners.contains(id);
    let is_unwanted = |id: &u64| decided.is_some_and(|decided| !decided.nodes.contains(id));
    let gone = cluster
        .members
        .iter()
        .filter(|member| is_replaced(cluster, member) || is_unwanted(&member.node_id));
    let gone: BTreeSet<u64> = gone.map(|member| member.node_id).collect();
    let live: Vec<&MemberRecord> = mainstay_shard::live(cluster)
        .filter(|member| !gone.contains(&member.node_id))
        .collect();
    if let Some(new) = live.iter().find(|member| !known(&member.node_id)) {
        return Some(Step::AddLearner(new.node_id, new.peer_address.clone()));
    }
    let learners: BTreeSet<u64> = gone.intersection(&members.learners).copied().collect();
    if !learners.is_empty() {
        sometimes!("membership: learner removed");
        return Some(Step::Remove(learners));
    }
    let live: BTreeSet<u64> = live.into_iter().map(|member| member.node_id).collect();
    let able = members
        .learners
        .iter()
        .copied()
        .filter(|id| live.contains(id) && near.contains(id));
    let mut voters: BTreeSet<u64> = members.voters.difference(&gone).copied().collect();
    // An even number of voters survives no more failures than one less.
    let wanted = (live.len().min(max).saturating_sub(1) / 2 * 2 + 1).max(members.voters.len());
    let missing = wanted.saturating_sub(voters.len());
    voters.extend(able.take(missing));
    // A voter leaves only when another one comes, if that is possible, since fewer voters survive fewer failures. A
    // chosen member that is dead may come back. For one that is gone, the planner has yet to say whether another comes.
    let all_came = |decided: &ShardReplicas| decided.nodes.iter().all(|id| voters.contains(id));
    let nobody_comes = live.iter().all(|id| voters.contains(id))
        && decided.is_none_or(all_came)
        && !voters.is_empty();
    let leaving = |id: &u64| {
        is_unwanted(id)
            || cluster
                .members
                .iter()
                .any(|member| member.node_id == *id && member.leaving)
    };
    // The new shard of a split may begin with a lost member and its successor.
    let name = |id: &u64| {
        cluster
            .members
            .iter()
            .find(|member| member.node_id == *id)
            .map(|member| &member.name)
    };
    let successor_votes = |id: &u64| voters.iter().any(|other| name(other) == name(id));
    let only_wanted = members
        .voters
        .difference(&voters)
        .all(|id| leaving(id) || successor_votes(id));
    let enough = voters.len() >= members.voters.len() || (nobody_comes && only_wanted);
    sometimes!(
        enough && !members.voters.is_subset(&voters) && !voters.is_subset(&members.voters),
        "membership: voter replaced"
    );
    (voters != members.voters && enough).then_some(Step::Voters(voters))
}

/// Reports that the group has exactly the members that were decided.
async fn report_placed<R: Runtime>(
    node: &Node<R>,
    decided: Option<&ShardReplicas>,
    members: &Members,
) {
    let Some(decided) = decided.filter(|decided| !decided.placed && !members.changing) else {
        return;
    };
    let wanted: BTreeSet<u64> = decided.nodes.iter().copied().collect();
    let all: BTreeSet<u64> = members.voters.union(&members.learners).copied().collect();
    if all == wanted {
        let report = ShardReplicas {
            placed: true,
            ..decided.clone()
        };
        sometimes!(decided.version > 1, "replica move: completed");
        // If it fails, the next look tries again.
        let _told = replica_planner::put_replicas(node, report).await;
    }
}

/// A founder votes from the beginning, but is a member only once it has registered. If it lost its disk before that,
/// nothing would say that the node which has its name now replaces it.
async fn record_lost_founders<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) {
    let founders = node
        .clustering()
        .into_iter()
        .flat_map(|clustering| &clustering.founders);
    let unknown = founders.filter(|founder| {
        cluster
            .members
            .iter()
            .all(|member| member.node_id != founder.node_id)
    });
    let lost = unknown.map(|founder| MemberRecord {
        alive: false,
        ..founder.clone()
    });
    for member in lost
        .filter(|founder| is_replaced(cluster, founder))
        .collect::<Vec<_>>()
    {
        sometimes!("membership: founder replaced that never registered");
        let put = PutMember {
            member: Some(member),
            ..PutMember::default()
        };
        let command = Command {
            op: Some(Op::PutMember(put)),
            ..Command::default()
        };
        // If it fails, the next look tries again.
        let _put = propose::propose(node, METADATA_GROUP, command).await;
    }
}

/// The members as the metadata group sees them, if that differs. It lets a member go last: without its entries the member
/// might never learn that it is to leave, and keep the shards that it leads.
fn postpone_departures<R: Runtime>(
    node: &Node<R>,
    cluster: &ClusterRecord,
) -> Option<ClusterRecord> {
    let stays = |member: &MemberRecord| {
        member.leaving && !member.removed && is_in_group(node, member.node_id, 1)
    };
    cluster.members.iter().any(stays).then(|| {
        let members = cluster.members.iter().map(|it| MemberRecord {
            leaving: it.leaving && !stays(it),
            ..it.clone()
        });
        ClusterRecord {
            members: members.collect(),
            ..cluster.clone()
        }
    })
}

/// Whether any group from number `first` on may still have a replica on a node.
fn is_in_group<R: Runtime>(node: &Node<R>, id: u64, first: u32) -> bool {
    let record = node.state().replica_assignments.now();
    let is_in_decision = record
        .shards
        .iter()
        .any(|known| known.nodes.contains(&id) || !known.placed);

    // The new shard of a split counts from the moment of its decision, since it begins with the voters of that moment.
    let last = node.state().slots.placement().shards();
    let mut undecided = (first..=last).filter(|number| replicas_of(&record, *number).is_none());

    is_in_decision || undecided.any(|number| may_be_in_undecided_group(node, id, number))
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

/// Marks a replaced member as removed when no group has it any more.
async fn forget_replaced<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) {
    for member in cluster
        .members
        .iter()
        .filter(|member| !member.removed && is_replaced(cluster, member))
    {
        if !is_in_group(node, member.node_id, METADATA_GROUP) {
            if member.leaving {
                member_keys::revoke(node, cluster, member).await;
            }
            sometimes!(member.leaving, "membership: member removed on request");
            sometimes!(!member.leaving, "membership: replaced member forgotten");
            let put = PutMember {
                member: Some(MemberRecord {
                    removed: true,
                    alive: false,
                    ..member.clone()
                }),
                expected_incarnation: member.incarnation,
                ..PutMember::default()
            };
            let command = Command {
                op: Some(Op::PutMember(put)),
                ..Command::default()
            };
            // If it fails, the next look tries again.
            let _put = propose::propose(node, METADATA_GROUP, command).await;
        }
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
