//! Takes one leadership from the busiest node or, if that cannot help, one replica.
//!
//! The prediction may be wrong, as for the owner of a hot task queue. So the record of a move has the shard's rate, and the shard stays
//! until that has halved or doubled: under a steady load the moves end, whoever leads the metadata group.

use mainstay_api::admin::ShardLoad;
use mainstay_api::record::{LoadMove, ShardReplicas};
use mainstay_base::Knob;

use super::observation::{Observation, Report};
use super::{Change, Trigger};
use crate::cluster::replica_planner::decision;
use crate::state::leader_plan::LEADER_COST;

/// A node is busy from this part of its CPUs on, if that is so many times the mean.
const BUSY_FROM: Knob<f64> = Knob::new("autoscaler: a node is busy from", 0.6, &[0.1]);
const ABOVE_MEAN: Knob<f64> = Knob::new("autoscaler: times the mean of a busy node", 1.25, &[1.05]);
/// The predicted maximum must fall to this part.
const WORTHWHILE: f64 = 0.95;

pub(super) fn best(seen: &Observation<'_>) -> Option<(Trigger, Change)> {
    let from = seen
        .reports()
        .max_by(|one, other| one.cpu_with(0.0).total_cmp(&other.cpu_with(0.0)))?;
    let cpu = from.cpu_with(0.0);
    let mean =
        seen.reports().map(|node| node.cpu_with(0.0)).sum::<f64>() / seen.reports().count() as f64;
    if cpu < BUSY_FROM.get() || cpu < ABOVE_MEAN.get() * mean {
        return None;
    }
    let all = from.load.shards.iter().flat_map(|shard| {
        seen.reports()
            .filter_map(move |to| predict(seen, shard, from, to))
    });
    let is_of_replica =
        |replicas: &ShardReplicas| replicas.load_move.is_some_and(|it| it.is_of_replica);
    let (_, mut replicas) = all
        .filter(|(maximum, _)| *maximum < WORTHWHILE * cpu)
        .min_by(|one, other| {
            is_of_replica(&one.1)
                .cmp(&is_of_replica(&other.1))
                .then(one.0.total_cmp(&other.0))
        })?;
    replicas.reason += &format!(
        ", which used {:.0} % of its CPUs while the mean was {:.0} %",
        100.0 * cpu,
        100.0 * mean
    );
    Some((
        Trigger::BusyNode(from.member.node_id),
        Change::Move(replicas),
    ))
}

/// A move, if it is allowed, with the busy part of the CPUs of the busier of the two nodes after it.
fn predict(
    seen: &Observation<'_>,
    shard: &ShardLoad,
    from: Report<'_>,
    to: Report<'_>,
) -> Option<(f64, ShardReplicas)> {
    let ShardLoad {
        group,
        entries_per_second,
        ..
    } = *shard;
    let known = seen
        .status
        .replicas
        .iter()
        .find(|known| known.group == group);
    let is_steady = |last: LoadMove| {
        (last.entries_per_second / 2..=last.entries_per_second.saturating_mul(2))
            .contains(&entries_per_second)
    };
    let (everybody, ids) = (
        seen.reports().map(|node| node.member.node_id),
        [from, to].map(|node| node.member.node_id),
    );
    let mut nodes = known.map_or_else(|| everybody.collect(), |known| known.nodes.clone());
    let (is_of_replica, by_operator) = (
        !nodes.contains(&ids[1]),
        known.is_some_and(|known| known.by_operator),
    );
    let is_allowed = match is_of_replica {
        true => !by_operator && to.has_room_for(shard.bytes),
        false => {
            from.leads(group)
                && to
                    .status
                    .groups
                    .iter()
                    .any(|it| it.group == group && it.voter)
        }
    };
    let is_decided =
        nodes.contains(&ids[0]) && nodes.len() <= seen.status.replicas_per_shard as usize;
    if !is_allowed
        || !is_decided
        || shard.busy <= 0.0
        || known
            .and_then(|known| known.load_move)
            .is_some_and(is_steady)
    {
        return None;
    }
    // All that the node does is put down to its shards, so the receiver's load is rather overestimated.
    let cost = |shard: &ShardLoad| {
        shard.busy
            * if from.leads(shard.group) {
                LEADER_COST
            } else {
                1.0
            }
    };
    let moved = cost(shard) - if is_of_replica { 0.0 } else { shard.busy };
    let cores = from.load.busy_cores * moved / from.load.shards.iter().map(cost).sum::<f64>();
    nodes
        .iter_mut()
        .filter(|id| is_of_replica && **id == ids[0])
        .for_each(|id| *id = ids[1]);
    let what = if is_of_replica {
        "a replica"
    } else {
        "the leadership"
    };
    let reason = format!("{} took {what} from {}", to.member.name, from.member.name);
    let load_move = Some(LoadMove {
        from: ids[0],
        to: ids[1],
        is_of_replica,
        entries_per_second,
    });
    let replicas = ShardReplicas {
        load_move,
        by_operator,
        ..decision(group, known, nodes, reason)
    };
    Some((from.cpu_with(-cores).max(to.cpu_with(cores)), replicas))
}
