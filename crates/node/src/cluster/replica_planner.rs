//! Decides which members have replicas of which shards. The metadata group's leader makes these decisions, one at a
//! time, each with its reason.
//!
//! If a cluster has no more nodes than a shard has replicas, every member has everything and nothing is decided. In a
//! larger cluster, each shard's leader first reports the current voters, since only the leader surely knows them. From
//! then on each shard keeps the number of replicas that the cluster was founded with. They are spread by the slots of
//! their shards. A member that leaves or lost its disk is replaced in every shard, but one that is only
//! down keeps its replicas. What an operator decided stays while its nodes are members.
//!
//! The two shards of a split stay on the same nodes. While it runs, they only get the replicas that they lack, by a decision
//! about the old shard that holds for both.
//!
//! The leaders of the shards carry the decisions out step by step ([`crate::cluster::replica_reconciler`]) and report.
//! Only then comes the next decision, so that no more than one shard is copied at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::admin::{MoveShardRequest, MoveShardResponse};
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, PutReplicas};
use mainstay_api::record::{ClusterRecord, LoadMove, MemberRecord, ReplicasRecord, ShardReplicas};
use mainstay_base::{Knob, features, sometimes};
use mainstay_consensus::Members;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::{Placement, replicas_of};

use crate::node::Node;
use crate::routing::{propose, reads};
use crate::state::cluster::is_replaced;
use crate::state::leader_plan::{evens_out, leader_of_able};

const POLL_INTERVAL: Knob<Duration> = Knob::near(
    "cluster replica planner: look every",
    Duration::from_secs(1),
);

/// How long the members must stay the same before anything is decided.
const SETTLED_AFTER: Knob<Duration> = Knob::near(
    "cluster replica planner: settled after",
    Duration::from_secs(3),
);

/// Makes at most one decision in each round while this node leads the metadata group, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut epoch = 0;
    let mut epoch_since = R::Instant::now();

    while node.every(POLL_INTERVAL.get()).await {
        let current_epoch = node.state().members.now().epoch;
        if epoch != current_epoch {
            epoch = current_epoch;
            epoch_since = R::Instant::now();
        }
        // Nothing is decided until the members have stayed the same for a while.
        if !node.state().leads(METADATA_GROUP)
            || R::Instant::now() - epoch_since < SETTLED_AFTER.get()
        {
            continue;
        }

        let Some(replicas) = next_decision(&node) else {
            continue;
        };
        tracing::info!(
            component = "balancer",
            "shard-id" = replicas.group,
            version = replicas.version,
            reason = replicas.reason,
            "decided"
        );
        // If this fails, the next round decides again.
        let _decided = put_for_both_halves(&node, replicas).await;
    }
}

/// The decision that the planner would make next, by this node's copy of the metadata. Nothing is proposed.
pub(crate) fn next_decision<R: Runtime>(node: &Node<R>) -> Option<ShardReplicas> {
    let state = node.state();
    let input = PlannerInput {
        cluster: &state.members.now(),
        record: &state.replica_assignments.now(),
        placement: &state.slots.placement(),
        replicas: node.replicas(),
        level: node.level().now(),
    };
    input.next()
}

/// Whether a shard's leader must still report the shard's voters.
pub(crate) fn is_undecided<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    group != METADATA_GROUP
        && is_large(&node.state().members.now(), node.replicas())
        && replicas_of(&node.state().replica_assignments.now(), group).is_none()
}

/// Reports a shard's current voters as the first decision about it. Does nothing while a split forbids that.
pub(crate) async fn decide_first<R: Runtime>(
    node: &Node<R>,
    group: u32,
    members: &Members,
) -> Result<(), Error> {
    let placement = node.state().slots.placement();
    if is_pinned_by_split(&placement, node.level().now(), group) || members.voters.is_empty() {
        return Ok(());
    }

    put_for_both_halves(node, first(group, members.voters.iter().copied())).await
}

/// Proposes a decision. If its shard is being split, it holds for the new shard too.
async fn put_for_both_halves<R: Runtime>(
    node: &Node<R>,
    replicas: ShardReplicas,
) -> Result<(), Error> {
    let includes_split_target = is_splitting(&node.state().slots.placement(), replicas.group);
    sometimes!(
        includes_split_target,
        "replica move: decided during a split"
    );
    put(node, replicas, includes_split_target).await
}

/// Proposes a decision, or the report that the last one was carried out.
pub(crate) async fn put_replicas<R: Runtime>(
    node: &Node<R>,
    replicas: ShardReplicas,
) -> Result<(), Error> {
    put(node, replicas, false).await
}

/// Proposes a shard's assignment to the metadata group, and waits until its leader has applied it.
/// `includes_split_target` says that the shard is being split, and that the assignment holds for its new shard too.
async fn put<R: Runtime>(
    node: &Node<R>,
    replicas: ShardReplicas,
    includes_split_target: bool,
) -> Result<(), Error> {
    debug_assert!(
        !replicas.nodes.is_empty(),
        "a shard without replicas is lost"
    );

    let put = PutReplicas {
        replicas: Some(replicas),
        includes_split_target,
    };
    let command = Command {
        op: Some(Op::PutReplicas(put)),
        ..Command::default()
    };
    propose::propose(node, METADATA_GROUP, command)
        .await
        .map(drop)
}

/// Decides to move a replica because an operator asks for it. Returns once the decision is recorded, which is before
/// the replica has moved.
pub(crate) async fn decide_move<R: Runtime>(
    node: &Node<R>,
    request: MoveShardRequest,
) -> Result<MoveShardResponse, Error> {
    if node.is_single_node() {
        return Err(Error::FailedPrecondition(
            "this server is not a cluster; there is nowhere to move a shard to".into(),
        ));
    }

    reads::catch_up(node, METADATA_GROUP).await?;
    let cluster = node.state().members.now();
    let record = node.state().replica_assignments.now();
    let placement = node.state().slots.placement();
    let decided = moved(&cluster, &record, &placement, node.replicas(), &request)
        .map_err(Error::FailedPrecondition)?;
    put_replicas(node, decided.clone()).await?;

    // The proposal succeeds even if a concurrent decision has won, so read back what was recorded.
    reads::catch_up(node, METADATA_GROUP).await?;
    let record = node.state().replica_assignments.now();
    let is_recorded = replicas_of(&record, decided.group).is_some_and(|recorded| {
        recorded.version == decided.version && recorded.nodes == decided.nodes
    });
    if !is_recorded {
        return Err(Error::FailedPrecondition(
            "something else was decided about the shard at the same time; try again".into(),
        ));
    }

    sometimes!("replica move: decided by an operator");
    Ok(MoveShardResponse {
        replicas: Some(decided),
    })
}

/// The decision for the move that an operator asks for, or why it is refused.
fn moved(
    cluster: &ClusterRecord,
    record: &ReplicasRecord,
    placement: &Placement,
    replicas: usize,
    request: &MoveShardRequest,
) -> Result<ShardReplicas, String> {
    let MoveShardRequest { shard, from, to } = request;

    // A node that lost its disk may be there twice for a while. The live one is meant.
    let find = |name: &str| {
        cluster
            .members
            .iter()
            .filter(|member| !member.removed && member.name == *name)
            .max_by_key(|member| member.alive)
            .ok_or_else(|| format!("there is no node {name} in this cluster"))
    };
    let from = find(from)?;
    let to = find(to)?;

    if !(1..=placement.shards()).contains(shard) {
        return Err(format!(
            "there is no shard {shard}; the shards are 1 to {}",
            placement.shards()
        ));
    }
    if is_splitting(placement, *shard) {
        return Err(format!(
            "shard {shard} is being split; when that is done it can move"
        ));
    }
    let Some(current) = replicas_of(record, *shard) else {
        return Err(format!(
            "every node has a replica of shard {shard}, as in every cluster of up to {replicas} nodes; add another node first"
        ));
    };
    // An assignment is `placed` once the group has exactly the assigned members.
    if !current.placed {
        return Err(format!(
            "shard {shard} is moving: {}; when that is done it can move again",
            current.reason
        ));
    }

    if !current.nodes.contains(&from.node_id) {
        return Err(format!(
            "node {} has no replica of shard {shard}",
            from.name
        ));
    }
    if current.nodes.contains(&to.node_id) {
        return Err(format!(
            "node {} has a replica of shard {shard} already",
            to.name
        ));
    }
    if !to.alive || to.leaving {
        return Err(format!(
            "node {} is down or being removed; it cannot take a replica",
            to.name
        ));
    }

    let reason = format!("moved from {} to {} by an operator", from.name, to.name);
    let nodes = nodes_after_move(current, from.node_id, to.node_id);
    Ok(ShardReplicas {
        by_operator: true,
        ..decision(*shard, Some(current), nodes, reason)
    })
}

/// The nodes that have a shard once its replica on `from` has moved to `to`.
fn nodes_after_move(current: &ShardReplicas, from: u64, to: u64) -> BTreeSet<u64> {
    let staying = current.nodes.iter().copied().filter(|id| *id != from);
    staying.chain([to]).collect()
}

/// Whether there are more members than a shard has replicas.
fn is_large(cluster: &ClusterRecord, replicas: usize) -> bool {
    // Names are counted: a node that lost its disk comes back under its name, perhaps before its old entry is marked as dead.
    let names: BTreeSet<_> = eligible(cluster).map(|member| &member.name).collect();
    names.len() > replicas
}

/// The members that may get replicas: those that are alive and not being removed.
fn eligible(cluster: &ClusterRecord) -> impl Iterator<Item = &MemberRecord> {
    mainstay_shard::live(cluster).filter(|member| !member.leaving)
}

/// The first decision about a shard, which leaves it with its current voters.
fn first(group: u32, voters: impl IntoIterator<Item = u64>) -> ShardReplicas {
    decision(group, None, voters, "its voters have it".into())
}

/// Whether a shard is the source or the target of the split that is under way.
fn is_splitting(placement: &Placement, group: u32) -> bool {
    placement
        .under_way()
        .is_some_and(|split| split.source == group || split.target == group)
}

/// Whether a split forbids even the decisions that keep a shard at its number of replicas. That always holds for the
/// split's target, which follows the decisions about its source. It holds for the source at older feature levels.
fn is_pinned_by_split(placement: &Placement, level: u32, group: u32) -> bool {
    let is_source = placement
        .under_way()
        .is_some_and(|split| split.source == group);
    let may_change = is_source && level >= features::REPLACEMENTS_DURING_SPLITS;
    is_splitting(placement, group) && !may_change
}

/// Builds the decision that `nodes` shall have a shard. It gets the version after that of the `current` decision.
pub(super) fn decision(
    group: u32,
    current: Option<&ShardReplicas>,
    nodes: impl IntoIterator<Item = u64>,
    reason: String,
) -> ShardReplicas {
    let sorted_nodes: BTreeSet<u64> = nodes.into_iter().collect();
    let version = current.map_or(0, |current| current.version) + 1;
    ShardReplicas {
        group,
        version,
        nodes: sorted_nodes.into_iter().collect(),
        reason,
        ..ShardReplicas::default()
    }
}

/// The autoscaler's last move of a shard, if it moved a replica and not only the leadership.
fn replica_moved_for_load(assignment: &ShardReplicas) -> Option<LoadMove> {
    assignment.load_move.filter(|moved| moved.is_of_replica)
}

/// Everything that a decision depends on.
struct PlannerInput<'a> {
    cluster: &'a ClusterRecord,
    /// The decisions so far.
    record: &'a ReplicasRecord,
    placement: &'a Placement,
    /// How many replicas each shard should have.
    replicas: usize,
    /// The cluster's feature level.
    level: u32,
}

/// A member with its [weight](PlannerInput::weight).
#[derive(Clone, Copy)]
struct WeightedMember<'a> {
    member: &'a MemberRecord,
    weight: usize,
}

impl PlannerInput<'_> {
    /// The most urgent decision: to replace a lost member, else to add a missing replica, else to even out the members.
    /// A decision is the new list of the nodes that are to have one shard. `None` if nothing is to be decided now.
    fn next(&self) -> Option<ShardReplicas> {
        let assignments = &self.record.shards;

        // This does not wait for moves under way, since one to a lost member would never end.
        let replacement = assignments.iter().find_map(|current| self.replace(current));
        if replacement.is_some() {
            return replacement;
        }

        // The other decisions wait until every move has ended, which `placed` tells. In a large cluster, one with more
        // nodes than a shard has replicas, they also wait until each shard's leader has reported its voters.
        let is_undecided = |group| {
            replicas_of(self.record, group).is_none() && !is_splitting(self.placement, group)
        };
        let awaits_first_reports = is_large(self.cluster, self.replicas)
            && (1..=self.placement.shards()).any(is_undecided);
        let is_any_moving = assignments.iter().any(|current| !current.placed);
        if awaits_first_reports || is_any_moving {
            return None;
        }

        assignments
            .iter()
            .find_map(|current| self.fill(current))
            .or_else(|| self.spread())
    }

    fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.cluster
            .members
            .iter()
            .find(|member| member.node_id == id)
    }

    /// The name of a node, for the reason of a decision.
    fn name(&self, id: u64) -> &str {
        self.member(id)
            .map_or("a forgotten node", |member| member.name.as_str())
    }

    /// How many slots a member has replicas of. A replica that the autoscaler moved for its load still counts where it
    /// was, or the planner would put another one in its place.
    fn weight(&self, id: u64) -> usize {
        let counts = |assignment: &&ShardReplicas| match replica_moved_for_load(assignment) {
            Some(moved) if moved.from == id => true,
            Some(moved) if moved.to == id => false,
            _ => assignment.nodes.contains(&id),
        };

        self.record
            .shards
            .iter()
            .filter(counts)
            .map(|assignment| self.placement.slots_of(assignment.group).len())
            .sum()
    }

    /// The eligible member with the lowest weight that is not in `excluded`.
    fn least_loaded(&self, excluded: &[u64]) -> Option<&MemberRecord> {
        eligible(self.cluster)
            .filter(|member| !excluded.contains(&member.node_id))
            .min_by_key(|member| (self.weight(member.node_id), member.node_id))
    }

    /// If one of a shard's nodes is gone for good or being removed: the decision that replaces it, or that drops it if
    /// no member can take its place. A shard's only node is never dropped.
    fn replace(&self, current: &ShardReplicas) -> Option<ShardReplicas> {
        // The new shard of a split follows the decisions about its source. At older feature levels the source is not
        // changed during the split either.
        if is_pinned_by_split(self.placement, self.level, current.group) {
            return None;
        }

        let is_gone = |id: &u64| {
            self.member(*id)
                .is_none_or(|member| is_replaced(self.cluster, member))
        };
        let gone = current.nodes.iter().copied().find(is_gone)?;
        let gone_name = self.name(gone);

        // A node that lost its disk comes back under its name and gets its replicas again.
        let namesake = eligible(self.cluster).find(|member| {
            member.name == gone_name
                && member.node_id != gone
                && !current.nodes.contains(&member.node_id)
        });
        if let Some(successor) = namesake.or_else(|| self.least_loaded(&current.nodes)) {
            sometimes!("replica move: replacement chosen for a lost member");
            let reason = format!(
                "{} takes the place of {gone_name}, which is gone or on its way out",
                successor.name
            );
            let nodes = nodes_after_move(current, gone, successor.node_id);
            return Some(decision(current.group, Some(current), nodes, reason));
        }

        if current.nodes.len() <= 1 {
            return None;
        }
        let reason =
            format!("{gone_name} is gone or on its way out, and nobody can take its place");
        let staying = current.nodes.iter().copied().filter(|id| *id != gone);
        Some(decision(current.group, Some(current), staying, reason))
    }

    /// The decision that adds a replica to a shard, if it has too few.
    fn fill(&self, current: &ShardReplicas) -> Option<ShardReplicas> {
        if current.nodes.len() >= self.replicas
            || is_pinned_by_split(self.placement, self.level, current.group)
        {
            return None;
        }

        let new = self.least_loaded(&current.nodes)?;
        let reason = format!(
            "{} makes {} replicas of it",
            new.name,
            current.nodes.len() + 1
        );
        let nodes = current.nodes.iter().copied().chain([new.node_id]);
        Some(decision(current.group, Some(current), nodes, reason))
    }

    /// A decision that moves a replica from a member with many slots to one with few. The heaviest member is tried
    /// first as the source, and the lightest as the destination.
    fn spread(&self) -> Option<ShardReplicas> {
        let mut members: Vec<WeightedMember<'_>> = eligible(self.cluster)
            .map(|member| WeightedMember {
                member,
                weight: self.weight(member.node_id),
            })
            .collect();
        members.sort_by_key(|weighted| (weighted.weight, weighted.member.node_id));

        members
            .iter()
            .rev()
            .find_map(|from| members.iter().find_map(|to| self.even_out(*from, *to)))
    }

    /// A decision that moves one replica between these two members, if any such move evens out their weights.
    /// A member's weight counts the slots that it has replicas of.
    ///
    /// A shard's leader mostly follows from its number and its replicas. So of the shards that may move, this picks the
    /// one that spreads the leaders best.
    fn even_out(&self, from: WeightedMember<'_>, to: WeightedMember<'_>) -> Option<ShardReplicas> {
        let from_id = from.member.node_id;
        let to_id = to.member.node_id;

        let may_move = |current: &&ShardReplicas| {
            // A move that the autoscaler made to relieve a busy node is not taken back.
            let undoes_load_move = replica_moved_for_load(current)
                .is_some_and(|moved| moved.to == from_id || moved.from == to_id);
            current.nodes.contains(&from_id)
                && !current.nodes.contains(&to_id)
                && !current.by_operator
                && !undoes_load_move
                && !is_splitting(self.placement, current.group)
                && evens_out(
                    from.weight,
                    to.weight,
                    self.placement.slots_of(current.group).len(),
                )
        };
        // Most pairs have nothing to move, and need no count of leaders.
        self.record.shards.iter().find(may_move)?;

        let mut led_shards: BTreeMap<Option<u64>, i64> = BTreeMap::new();
        for current in &self.record.shards {
            let leader = leader_of_able(current.group, current.nodes.iter()).copied();
            *led_shards.entry(leader).or_default() += 1;
        }

        // How many more shards the new leader then leads than the old one does now.
        let imbalance = |current: &&ShardReplicas| {
            let new_nodes = nodes_after_move(current, from_id, to_id);
            let old_leader = leader_of_able(current.group, current.nodes.iter()).copied();
            let new_leader = leader_of_able(current.group, new_nodes.iter()).copied();
            let count = |leader: Option<u64>| led_shards.get(&leader).copied().unwrap_or_default();
            if old_leader == new_leader {
                0
            } else {
                count(new_leader) + 1 - count(old_leader)
            }
        };
        let chosen = self
            .record
            .shards
            .iter()
            .filter(may_move)
            .min_by_key(imbalance)?;

        sometimes!("replica move: decided to even out the load");
        let nodes = nodes_after_move(chosen, from_id, to_id);
        let reason = format!(
            "{} had replicas of {} slots, and {} of {}",
            from.member.name, from.weight, to.member.name, to.weight
        );
        Some(ShardReplicas {
            load_move: replica_moved_for_load(chosen),
            ..decision(chosen.group, Some(chosen), nodes, reason)
        })
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::split_record::Phase;
    use mainstay_api::record::{SplitRecord, SplitsRecord};

    use super::*;

    const SHARDS: u32 = 8;

    fn cluster(members: &[(u64, &str)]) -> ClusterRecord {
        let members = members.iter().map(|(node_id, name)| MemberRecord {
            node_id: *node_id,
            name: (*name).into(),
            alive: true,
            ..MemberRecord::default()
        });
        ClusterRecord {
            epoch: 1,
            members: members.collect(),
        }
    }

    fn next(
        cluster: &ClusterRecord,
        record: &ReplicasRecord,
        splits: &SplitsRecord,
    ) -> Option<ShardReplicas> {
        let placement = Placement::of(SHARDS, splits);
        PlannerInput {
            cluster,
            record,
            placement: &placement,
            replicas: 3,
            level: features::NEWEST,
        }
        .next()
    }

    /// Carries out one decision.
    fn take(record: &mut ReplicasRecord, decided: ShardReplicas) {
        let decided = ShardReplicas {
            placed: true,
            ..decided
        };
        match record
            .shards
            .binary_search_by_key(&decided.group, |known| known.group)
        {
            Ok(at) => record.shards[at] = decided,
            Err(at) => record.shards.insert(at, decided),
        }
    }

    /// Carries out decisions until there are none. Returns how many there were.
    fn settle(cluster: &ClusterRecord, record: &mut ReplicasRecord) -> usize {
        if is_large(cluster, 3) {
            let undecided = (1..=SHARDS).filter(|group| replicas_of(record, *group).is_none());
            undecided
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|group| take(record, first(group, [1, 2, 3])));
        }
        let mut count = 0;
        while let Some(decided) = next(cluster, record, &SplitsRecord::default()) {
            take(record, decided);
            count += 1;
            assert!(count < 200, "it goes round in circles");
        }
        count
    }

    fn loads(cluster: &ClusterRecord, record: &ReplicasRecord) -> Vec<usize> {
        let load = |id: u64| {
            record
                .shards
                .iter()
                .filter(|known| known.nodes.contains(&id))
                .count()
        };
        cluster
            .members
            .iter()
            .map(|member| load(member.node_id))
            .collect()
    }

    fn leaving(mut cluster: ClusterRecord, id: u64) -> ClusterRecord {
        cluster
            .members
            .iter_mut()
            .filter(|member| member.node_id == id)
            .for_each(|member| member.leaving = true);
        cluster
    }

    const FIVE: [(u64, &str); 5] = [(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "e")];

    #[test]
    fn a_cluster_of_three_needs_no_decisions() {
        assert_eq!(
            settle(&cluster(&FIVE[..3]), &mut ReplicasRecord::default()),
            0
        );
        assert!(
            !is_large(&cluster(&[(1, "a"), (2, "b"), (3, "c"), (12, "b")]), 3),
            "b comes back as another"
        );
        assert!(is_large(&cluster(&FIVE[..4]), 3));
    }

    #[test]
    fn replicas_are_spread_and_no_more_is_moved_than_needed() {
        let (five, mut record) = (cluster(&FIVE), ReplicasRecord::default());
        let count = settle(&five, &mut record);
        let loads = loads(&five, &record);
        assert_eq!(loads.iter().sum::<usize>(), 3 * SHARDS as usize);
        assert!(loads.iter().all(|load| (4..=5).contains(load)), "{loads:?}");
        assert_eq!(
            count,
            loads[3] + loads[4],
            "one move for each replica of the new nodes"
        );
    }

    #[test]
    fn a_fourth_node_leaves_the_leaders_spread() {
        let (four, mut record) = (cluster(&FIVE[..4]), ReplicasRecord::default());
        let placement = Placement::of(16, &SplitsRecord::default());
        (1..=16).for_each(|group| take(&mut record, first(group, [1, 2, 3])));
        loop {
            let next = PlannerInput {
                cluster: &four,
                record: &record,
                placement: &placement,
                replicas: 3,
                level: features::NEWEST,
            }
            .next();
            let Some(decided) = next else { break };
            take(&mut record, decided);
        }
        let leaders = || {
            record
                .shards
                .iter()
                .map(|known| leader_of_able(known.group, known.nodes.iter()))
        };
        let led = [1, 2, 3, 4].map(|id| leaders().filter(|leader| *leader == Some(&id)).count());
        assert!(led.iter().all(|count| (3..=5).contains(count)), "{led:?}");
    }

    #[test]
    fn who_leaves_is_replaced_everywhere_and_one_that_is_down_is_not() {
        let (mut five, mut record) = (cluster(&FIVE), ReplicasRecord::default());
        settle(&five, &mut record);
        five.members[1].alive = false;
        assert_eq!(settle(&five, &mut record), 0);
        five.members[1].alive = true;
        let five = leaving(five, 2);
        settle(&five, &mut record);
        assert_eq!(loads(&five, &record), [6, 0, 6, 6, 6]);
        // At first as many members as replicas, then fewer.
        let three = leaving(leaving(five, 5), 4);
        settle(&three, &mut record);
        assert!(
            record.shards.iter().all(|known| known.nodes == [1, 3]),
            "{record:?}"
        );
    }

    #[test]
    fn a_node_that_lost_its_disk_gets_its_replicas_again() {
        let (mut four, mut record) = (cluster(&FIVE[..4]), ReplicasRecord::default());
        settle(&four, &mut record);
        let before = loads(&four, &record);
        four.members[0].alive = false;
        let again = MemberRecord {
            node_id: 11,
            alive: true,
            ..four.members[0].clone()
        };
        four.members.push(again);
        settle(&four, &mut record);
        let after = loads(&four, &record);
        assert_eq!((after[0], after[4]), (0, before[0]));
    }

    #[test]
    fn one_shard_at_a_time_and_none_that_is_split() {
        let (five, mut record) = (cluster(&FIVE), ReplicasRecord::default());
        for group in 1..=SHARDS {
            assert_eq!(
                next(&five, &record, &SplitsRecord::default()),
                None,
                "the leader of {group} decides first"
            );
            take(&mut record, first(group, [1, 2, 3]));
        }
        let split = SplitRecord {
            source: 1,
            target: 9,
            from: 0,
            to: 9,
            phase: Phase::Copying as i32,
            ..Default::default()
        };
        let splits = SplitsRecord {
            shards: SHARDS,
            splits: vec![split],
        };
        let decided = next(&five, &record, &splits).expect("there is much to do");
        assert_eq!((decided.group, decided.version), (2, 2));
        record.shards[1] = decided;
        assert_eq!(
            next(&five, &record, &splits),
            None,
            "the last one is not carried out"
        );
    }

    #[test]
    fn an_operator_is_obeyed_and_told_why_not() {
        let (four, mut record) = (cluster(&FIVE[..4]), ReplicasRecord::default());
        let placement = Placement::of(SHARDS, &SplitsRecord::default());
        let ask = |record: &ReplicasRecord, shard, from: &str, to: &str| {
            moved(
                &four,
                record,
                &placement,
                3,
                &MoveShardRequest {
                    shard,
                    from: from.into(),
                    to: to.into(),
                },
            )
        };
        assert!(
            ask(&record, 1, "a", "d")
                .expect_err("is refused")
                .contains("every node has a replica")
        );
        settle(&four, &mut record);
        let known = record.shards[0].clone();
        let missing = (1..=4)
            .find(|id| !known.nodes.contains(id))
            .expect("one has none");
        let name = |id: u64| FIVE[id as usize - 1].1;
        let decided = ask(&record, 1, name(known.nodes[0]), name(missing)).expect("moves");
        assert!(
            decided.by_operator
                && decided.nodes.contains(&missing)
                && !decided.nodes.contains(&known.nodes[0])
        );
        assert!(
            ask(&record, 1, name(missing), name(known.nodes[0]))
                .expect_err("is refused")
                .contains("has no replica")
        );
        assert!(
            ask(&record, 1, name(known.nodes[0]), name(known.nodes[1]))
                .expect_err("is refused")
                .contains("already")
        );
        assert!(
            ask(&record, 99, "a", "b")
                .expect_err("is refused")
                .contains("the shards are 1 to 8")
        );
        assert!(
            ask(&record, 1, "a", "x")
                .expect_err("is refused")
                .contains("there is no node x")
        );
        let wanted = decided.nodes.clone();
        take(&mut record, decided);
        settle(&four, &mut record);
        assert_eq!(record.shards[0].nodes, wanted, "it stays there");
        record.shards[0].placed = false;
        assert!(
            ask(&record, 1, "a", "b")
                .expect_err("is refused")
                .contains("is moving")
        );
    }

    /// Members come, go, die and return in any order. No decision may lose a shard's last copy or place one where none can be.
    #[test]
    fn whatever_happens_to_members_each_shard_keeps_replicas_on_members_that_can_have_them() {
        let mut seed = 7u64;
        let mut random = |below: usize| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize % below
        };
        for _ in 0..50 {
            let (mut cluster, mut record) = (cluster(&FIVE), ReplicasRecord::default());
            settle(&cluster, &mut record);
            for _ in 0..20 {
                let chosen = random(cluster.members.len());
                match random(4) {
                    0 => cluster.members[chosen].alive = false,
                    1 => cluster.members[chosen].alive = true,
                    2 if eligible(&cluster).count() > 3 => cluster.members[chosen].leaving = true,
                    _ => {
                        let node_id = 10 + cluster.members.len() as u64;
                        let name = format!("n{node_id}");
                        cluster.members.push(MemberRecord {
                            node_id,
                            name,
                            alive: true,
                            ..MemberRecord::default()
                        });
                    }
                }
                let mut count = 0;
                while let Some(decided) = next(&cluster, &record, &SplitsRecord::default()) {
                    count += 1;
                    assert!(count < 200, "it goes round in circles");
                    let before = replicas_of(&record, decided.group)
                        .expect("its leader decided first")
                        .nodes
                        .clone();
                    let new: Vec<&u64> = decided
                        .nodes
                        .iter()
                        .filter(|id| !before.contains(id))
                        .collect();
                    assert!(
                        !decided.nodes.is_empty() && new.len() <= 1,
                        "{before:?} {decided:?}"
                    );
                    assert!(
                        new.iter()
                            .all(|id| eligible(&cluster).any(|member| member.node_id == **id)),
                        "{decided:?}"
                    );
                    assert!(
                        before.len() == 1 || decided.nodes.iter().any(|id| before.contains(id)),
                        "one has the rows"
                    );
                    take(&mut record, decided);
                }
            }
        }
    }
}
