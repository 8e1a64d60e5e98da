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

/// A node is busy if it uses at least this fraction of its CPUs, and at least [`ABOVE_MEAN`] times the mean of all nodes.
const BUSY_FROM: Knob<f64> = Knob::new("autoscaler: a node is busy from", 0.6, &[0.1]);
const ABOVE_MEAN: Knob<f64> = Knob::new("autoscaler: times the mean of a busy node", 1.25, &[1.05]);
/// A move is worthwhile if afterwards both nodes are predicted to be below this fraction of the busy node's load.
const WORTHWHILE: f64 = 0.95;

/// A possible move, with its predicted effect.
struct Prediction {
    /// The shard's assignment after the move.
    replicas: ShardReplicas,
    /// Whether a replica moves, and not only the leadership.
    is_of_replica: bool,
    /// The fraction of its CPUs that the busier of the two nodes uses afterwards.
    peak_cpu: f64,
}

/// The move that relieves the busiest node best, if that node is busy and any move is worthwhile.
pub(super) fn best(seen: &Observation<'_>) -> Option<(Trigger, Change)> {
    let busiest = seen
        .reports()
        .max_by(|one, other| one.cpu().total_cmp(&other.cpu()))?;
    let cpu = busiest.cpu();
    let mean = seen.reports().map(|node| node.cpu()).sum::<f64>() / seen.reports().count() as f64;
    if cpu < BUSY_FROM.get() || cpu < ABOVE_MEAN.get() * mean {
        return None;
    }

    let predictions = busiest.load.shards.iter().flat_map(|shard| {
        seen.reports()
            .filter_map(move |to| predict(seen, shard, busiest, to))
    });
    // Any move of a leadership is preferred to one of a replica, which has to be copied.
    let best = predictions
        .filter(|prediction| prediction.peak_cpu < WORTHWHILE * cpu)
        .min_by(|one, other| {
            let by_kind = one.is_of_replica.cmp(&other.is_of_replica);
            by_kind.then(one.peak_cpu.total_cmp(&other.peak_cpu))
        })?;

    let mut replicas = best.replicas;
    replicas.reason += &format!(
        ", which used {:.0} % of its CPUs while the mean was {:.0} %",
        100.0 * cpu,
        100.0 * mean
    );
    Some((
        Trigger::BusyNode(busiest.member.node_id),
        Change::Move(replicas),
    ))
}

/// Predicts the higher of the two nodes' CPU loads after a shard's work has moved between them. If `to` has a replica
/// of the shard, the leadership moves; otherwise the replica does. `None` if the move is not allowed or is pointless.
fn predict(
    seen: &Observation<'_>,
    shard: &ShardLoad,
    from: Report<'_>,
    to: Report<'_>,
) -> Option<Prediction> {
    let group = shard.group;
    let from_id = from.member.node_id;
    let to_id = to.member.node_id;

    // Without an assignment every node has a replica. If that is more than a shard should have, the replica planner
    // has yet to choose among them, and the shard is left alone.
    let assignment = seen
        .status
        .replicas
        .iter()
        .find(|assignment| assignment.group == group);
    let mut nodes = match assignment {
        Some(assignment) => assignment.nodes.clone(),
        None => seen.reports().map(|node| node.member.node_id).collect(),
    };
    let is_decided =
        nodes.contains(&from_id) && nodes.len() <= seen.status.replicas_per_shard as usize;

    let is_of_replica = !nodes.contains(&to_id);
    let by_operator = assignment.is_some_and(|assignment| assignment.by_operator);
    let is_allowed = if is_of_replica {
        !by_operator && to.has_room_for(shard.bytes)
    } else {
        from.leads(group) && to.votes_in(group)
    };

    // A shard moves again only after its rate has halved or doubled, so that moves end under a steady load.
    let is_idle = shard.busy <= 0.0;
    let was_moved_at_this_rate = assignment
        .and_then(|assignment| assignment.load_move)
        .is_some_and(|last_move| is_rate_steady(last_move, shard));
    if !is_allowed || !is_decided || is_idle || was_moved_at_this_rate {
        return None;
    }

    let cores = moved_cores(from, shard, is_of_replica);
    let peak_cpu = from.cpu_with(-cores).max(to.cpu_with(cores));

    if is_of_replica {
        // `decision` sorts the nodes.
        nodes.retain(|id| *id != from_id);
        nodes.push(to_id);
    }
    let what = if is_of_replica {
        "a replica"
    } else {
        "the leadership"
    };
    let reason = format!("{} took {what} from {}", to.member.name, from.member.name);
    let replicas = ShardReplicas {
        load_move: Some(LoadMove {
            from: from_id,
            to: to_id,
            is_of_replica,
            entries_per_second: shard.entries_per_second,
        }),
        by_operator,
        ..decision(group, assignment, nodes, reason)
    };
    Some(Prediction {
        replicas,
        is_of_replica,
        peak_cpu,
    })
}

/// Whether a shard's rate of entries is still between half and twice of what it was at its last move.
fn is_rate_steady(last_move: LoadMove, shard: &ShardLoad) -> bool {
    let earlier = last_move.entries_per_second;
    (earlier / 2..=earlier.saturating_mul(2)).contains(&shard.entries_per_second)
}

/// Estimates how many cores of work leave the node `from` with its replica of a shard, or with the leadership alone.
///
/// All that the node does is put down to its shards, so the receiver's load is rather overestimated.
fn moved_cores(from: Report<'_>, shard: &ShardLoad, is_of_replica: bool) -> f64 {
    let cost = |shard: &ShardLoad| {
        let factor = if from.leads(shard.group) {
            LEADER_COST
        } else {
            1.0
        };
        shard.busy * factor
    };

    // A former leader goes on applying the shard's entries as a follower.
    let remaining_cost = if is_of_replica { 0.0 } else { shard.busy };
    let moved_cost = cost(shard) - remaining_cost;
    let total_cost: f64 = from.load.shards.iter().map(cost).sum();
    from.load.busy_cores * moved_cost / total_cost
}
