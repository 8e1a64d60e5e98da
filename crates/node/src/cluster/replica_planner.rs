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
use mainstay_api::record::{ClusterRecord, MemberRecord, ReplicasRecord, ShardReplicas};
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

const LOOK_EVERY: Knob<Duration> = Knob::near(
    "cluster replica planner: look every",
    Duration::from_secs(1),
);

/// How long the members must stay the same before anything is decided.
const SETTLED_AFTER: Knob<Duration> = Knob::near(
    "cluster replica planner: settled after",
    Duration::from_secs(3),
);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut settled = (0, R::Instant::now());
    while node.every(LOOK_EVERY.get()).await {
        let epoch = node.state().members.now().epoch;
        if settled.0 != epoch {
            settled = (epoch, R::Instant::now());
        }
        if !node.state().leads(METADATA_GROUP)
            || R::Instant::now() - settled.1 < SETTLED_AFTER.get()
        {
            continue;
        }
        let Some(replicas) = next_decision(&node) else {
            continue;
        };
        let (shard, version) = (replicas.group, replicas.version);
        tracing::info!(
            component = "balancer",
            "shard-id" = shard,
            version,
            reason = replicas.reason,
            "decided"
        );
        // If this fails, the next look decides again.
        let _decided = put_for_both_halves(&node, replicas).await;
    }
}

/// The next decision, if there is one.
pub(crate) fn next_decision<R: Runtime>(node: &Node<R>) -> Option<ShardReplicas> {
    let state = node.state();
    let seen = PlannerInput {
        cluster: &state.members.now(),
        record: &state.replica_assignments.now(),
        placement: &state.slots.placement(),
        replicas: node.replicas(),
        level: node.level().now(),
    };
    seen.next()
}

/// Whether a shard's leader must still report the shard's voters.
pub(crate) fn is_undecided<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    group != METADATA_GROUP
        && is_large(&node.state().members.now(), node.replicas())
        && replicas_of(&node.state().replica_assignments.now(), group).is_none()
}

/// Reports a shard's current voters as the first decision about it.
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

/// Moves a replica because an operator asks for it.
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
    let (cluster, record) = (
        node.state().members.now(),
        node.state().replica_assignments.now(),
    );
    let placement = node.state().slots.placement();
    let decided = moved(&cluster, &record, &placement, node.replicas(), &request)
        .map_err(Error::FailedPrecondition)?;
    put_replicas(node, decided.clone()).await?;
    reads::catch_up(node, METADATA_GROUP).await?;
    match replicas_of(&node.state().replica_assignments.now(), decided.group) {
        Some(known) if known.version == decided.version && known.nodes == decided.nodes => {
            sometimes!("replica move: decided by an operator");
            Ok(MoveShardResponse {
                replicas: Some(decided),
            })
        }
        _ => Err(Error::FailedPrecondition(
            "something else was decided about the shard at the same time; try again".into(),
        )),
    }
}

/// The decision that an operator asks for, or why it is refused.
fn moved(
    cluster: &ClusterRecord,
    record: &ReplicasRecord,
    placement: &Placement,
    replicas: usize,
    request: &MoveShardRequest,
) -> Result<ShardReplicas, String> {
    let MoveShardRequest { shard, from, to } = request;
    let find = |name: &str| {
        let members = cluster
            .members
            .iter()
            .filter(|member| !member.removed && member.name == *name);
        members
            .max_by_key(|member| member.alive)
            .ok_or_else(|| format!("there is no node {name} in this cluster"))
    };
    let (from, to) = (find(from)?, find(to)?);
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
    let Some(known) = replicas_of(record, *shard) else {
        return Err(format!(
            "every node has a replica of shard {shard}, as in every cluster of up to {replicas} nodes; add another node first"
        ));
    };
    if !known.placed {
        return Err(format!(
            "shard {shard} is moving: {}; when that is done it can move again",
            known.reason
        ));
    }
    if !known.nodes.contains(&from.node_id) {
        return Err(format!(
            "node {} has no replica of shard {shard}",
            from.name
        ));
    }
    if known.nodes.contains(&to.node_id) {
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
    let nodes = known
        .nodes
        .iter()
        .copied()
        .filter(|id| *id != from.node_id)
        .chain([to.node_id]);
    Ok(ShardReplicas {
        by_operator: true,
        ..decision(*shard, Some(known), nodes, reason)
    })
}

/// Whether there are more members than a shard has replicas.
fn is_large(cluster: &ClusterRecord, replicas: usize) -> bool {
    // A node that lost its disk comes back under its name, perhaps before its old entry is marked as dead.
    able(cluster)
        .map(|member| &member.name)
        .collect::<BTreeSet<_>>()
        .len()
        > replicas
}

/// Members that may get replicas.
fn able(cluster: &ClusterRecord) -> impl Iterator<Item = &MemberRecord> {
    mainstay_shard::live(cluster).filter(|member| !member.leaving)
}

/// The first decision about a shard.
fn first(group: u32, voters: impl IntoIterator<Item = u64>) -> ShardReplicas {
    decision(group, None, voters, "its voters have it".into())
}

fn is_splitting(placement: &Placement, group: u32) -> bool {
    placement
        .under_way()
        .is_some_and(|split| split.source == group || split.target == group)
}

/// Whether a split forbids even the decisions that keep a shard at its number of replicas. Its target follows its source.
fn is_pinned_by_split(placement: &Placement, level: u32, group: u32) -> bool {
    let is_source = placement
        .under_way()
        .is_some_and(|split| split.source == group);
    let may_change = is_source && level >= features::REPLACEMENTS_DURING_SPLITS;
    is_splitting(placement, group) && !may_change
}

pub(super) fn decision(
    group: u32,
    known: Option<&ShardReplicas>,
    nodes: impl IntoIterator<Item = u64>,
    reason: String,
) -> ShardReplicas {
    let nodes: BTreeSet<u64> = nodes.into_iter().collect();
    let version = known.map_or(0, |known| known.version) + 1;
    ShardReplicas {
        group,
        version,
        nodes: nodes.into_iter().collect(),
        reason,
        ..ShardReplicas::default()
    }
}

/// What a decision depends on.
struct PlannerInput<'a> {
    cluster: &'a ClusterRecord,
    record: &'a ReplicasRecord,
    placement: &'a Placement,
    /// Replicas of each shard.
    replicas: usize,
    /// The cluster's feature level.
    level: u32,
}

impl PlannerInput<'_> {
    fn next(&self) -> Option<ShardReplicas> {
        let replaced = self
            .record
            .shards
            .iter()
            .find_map(|known| self.replace(known));
        if replaced.is_some() {
            return replaced;
        }
        let is_undecided = |group| {
            replicas_of(self.record, group).is_none() && !is_splitting(self.placement, group)
        };
        let waits = is_large(self.cluster, self.replicas)
            && (1..=self.placement.shards()).any(is_undecided);
        if waits || self.record.shards.iter().any(|known| !known.placed) {
            return None;
        }
        self.record
            .shards
            .iter()
            .find_map(|known| self.fill(known))
            .or_else(|| self.spread())
    }

    fn name(&self, id: u64) -> &str {
        let member = self
            .cluster
            .members
            .iter()
            .find(|member| member.node_id == id);
        member.map_or("a forgotten node", |member| member.name.as_str())
    }

    /// How many slots a member has replicas of. One that was moved for its load still counts where it was, or another would take
    /// its place there.
    fn weight(&self, id: u64) -> usize {
        let counts = |known: &&ShardReplicas| match known.load_move.filter(|it| it.is_of_replica) {
            Some(moved) if [moved.from, moved.to].contains(&id) => moved.from == id,
            _ => known.nodes.contains(&id),
        };
        self.record
            .shards
            .iter()
            .filter(counts)
            .map(|known| self.placement.slots_of(known.group).len())
            .sum()
    }

    /// The member with the fewest slots, except for these.
    fn least_loaded(&self, but: &[u64]) -> Option<&MemberRecord> {
        let able = able(self.cluster).filter(|member| !but.contains(&member.node_id));
        able.min_by_key(|member| (self.weight(member.node_id), member.node_id))
    }

    /// Replaces a member that is gone for good.
    fn replace(&self, known: &ShardReplicas) -> Option<ShardReplicas> {
        if is_pinned_by_split(self.placement, self.level, known.group) {
            return None;
        }
        let is_gone = |id: &u64| {
            let member = self
                .cluster
                .members
                .iter()
                .find(|member| member.node_id == *id);
            member.is_none_or(|member| is_replaced(self.cluster, member))
        };
        let gone = known.nodes.iter().copied().find(is_gone)?;
        let rest = known.nodes.iter().copied().filter(|id| *id != gone);
        // A node that lost its disk comes back under its name and gets its replicas again.
        let same = able(self.cluster).find(|member| {
            member.name == self.name(gone)
                && member.node_id != gone
                && !known.nodes.contains(&member.node_id)
        });
        match same.or_else(|| self.least_loaded(&known.nodes)) {
            Some(new) => {
                sometimes!("replica move: replacement chosen for a lost member");
                let reason = format!(
                    "{} takes the place of {}, which is gone or on its way out",
                    new.name,
                    self.name(gone)
                );
                Some(decision(
                    known.group,
                    Some(known),
                    rest.chain([new.node_id]),
                    reason,
                ))
            }
            None if known.nodes.len() > 1 => {
                let reason = format!(
                    "{} is gone or on its way out, and nobody can take its place",
                    self.name(gone)
                );
                Some(decision(known.group, Some(known), rest, reason))
            }
            None => None,
        }
    }

    /// Adds a replica to a shard that has too few.
    fn fill(&self, known: &ShardReplicas) -> Option<ShardReplicas> {
        if known.nodes.len() >= self.replicas
            || is_pinned_by_split(self.placement, self.level, known.group)
        {
            return None;
        }
        let new = self.least_loaded(&known.nodes)?;
        let reason = format!(
            "{} makes {} replicas of it",
            new.name,
            known.nodes.len() + 1
        );
        Some(decision(
            known.group,
            Some(known),
            known.nodes.iter().copied().chain([new.node_id]),
            reason,
        ))
    }

    /// Moves a replica from a member with many slots to one with few.
    fn spread(&self) -> Option<ShardReplicas> {
        let mut members =
            Vec::from_iter(able(self.cluster).map(|member| (self.weight(member.node_id), member)));
        members.sort_by_key(|(weight, member)| (*weight, member.node_id));
        members.iter().rev().find_map(|most| {
            members
                .iter()
                .find_map(|least| self.even_out(*most, *least))
        })
    }

    /// A shard's leader mostly follows from its number and its replicas, so the choice of the shard also spreads the leaders.
    fn even_out(
        &self,
        (high, most): (usize, &MemberRecord),
        (low, least): (usize, &MemberRecord),
    ) -> Option<ShardReplicas> {
        let for_load = |known: &ShardReplicas| known.load_move.filter(|it| it.is_of_replica);
        let may_move = |known: &&ShardReplicas| {
            known.nodes.contains(&most.node_id)
                && !known.nodes.contains(&least.node_id)
                && !known.by_operator
                && !is_splitting(self.placement, known.group)
                && for_load(known)
                    .is_none_or(|moved| moved.to != most.node_id && moved.from != least.node_id)
                && evens_out(high, low, self.placement.slots_of(known.group).len())
        };
        self.record.shards.iter().find(may_move)?;
        let after = |known: &ShardReplicas| -> BTreeSet<u64> {
            known
                .nodes
                .iter()
                .copied()
                .filter(|id| *id != most.node_id)
                .chain([least.node_id])
                .collect()
        };
        let mut led: BTreeMap<Option<u64>, i64> = BTreeMap::new();
        for known in &self.record.shards {
            *led.entry(leader_of_able(known.group, known.nodes.iter()).copied())
                .or_default() += 1;
        }
        // How many more shards the new leader then leads than the old one does now.
        let imbalance = |known: &&ShardReplicas| {
            let old = leader_of_able(known.group, known.nodes.iter()).copied();
            let new = leader_of_able(known.group, after(known).iter()).copied();
            let count = |id: Option<u64>| led.get(&id).copied().unwrap_or_default();
            if old == new {
                0
            } else {
                count(new) + 1 - count(old)
            }
        };
        let known = self
            .record
            .shards
            .iter()
            .filter(may_move)
            .min_by_key(imbalance)?;
        let nodes = after(known);
        sometimes!("replica move: decided to even out the load");
        let reason = format!(
            "{} had replicas of {high} slots, and {} of {low}",
            most.name, least.name
        );
        Some(ShardReplicas {
            load_move: for_load(known),
            ..decision(known.group, Some(known), nodes, reason)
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
                    2 if able(&cluster).count() > 3 => cluster.members[chosen].leaving = true,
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
                            .all(|id| able(&cluster).any(|member| member.node_id == **id)),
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
