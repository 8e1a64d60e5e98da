//! A cluster that sizes itself gets the shards that its nodes need, none without a cause, and comes to rest with even leaders.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_base::{features, sometimes};
use mainstay_node::Scaling;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use super::{World, membership};
use crate::oracle::voters;
use crate::shape::Autoscaling;
use crate::violation::{Invariant, ensure};

/// Three splits, and the moves after each.
const AT_REST_WITHIN: Duration = Duration::from_secs(200);
/// In seconds. Longer than a decision may be on its way.
const AT_REST_FOR: u32 = 12;

pub(super) fn settings(drawn: Option<Autoscaling>) -> Scaling {
    let Some(Autoscaling {
        delay,
        shard_bytes_max,
        shards_max,
        entry_cost,
    }) = drawn
    else {
        return Scaling {
            allows_splits: false,
            ..Scaling::default()
        };
    };
    Scaling {
        allows_splits: true,
        delay,
        shard_bytes_max,
        shards_max,
        entry_cost,
        cores: 4,
    }
}

/// Ends the triggers of size and load, waits until nothing changes any more, and turns the autoscaler off for the other oracles.
pub async fn check(world: &World, drawn: Autoscaling) {
    let calm = Autoscaling {
        shard_bytes_max: u64::MAX,
        entry_cost: Duration::ZERO,
        ..drawn
    };
    world.config.scaling.set(settings(Some(calm)));
    let (until, mut seconds, mut last) = (trace::now() + AT_REST_WITHIN, 0, Err(String::new()));
    while seconds < AT_REST_FOR {
        SimRuntime::sleep(Duration::from_secs(1)).await;
        let status = membership::status(world)
            .await
            .ok_or_else(|| "no node tells its status".to_owned());
        status
            .iter()
            .for_each(|status| check_causes(status, world, drawn));
        let now = status.and_then(|status| terms_at_rest(&status, drawn));
        seconds = if now.is_ok() && now == last {
            seconds + 1
        } else {
            0
        };
        ensure(
            now.is_ok() && seconds > 0 || trace::now() < until,
            Invariant::LoadIsBalanced,
            || format!("{last:?}, then {now:?}"),
        );
        last = now;
    }
    world.config.scaling.set(settings(None));
}

fn needed(nodes: usize, status: &GetClusterStatusResponse) -> u32 {
    nodes as u32
        * if nodes as u32 > status.replicas_per_shard {
            2
        } else {
            1
        }
}

fn check_causes(status: &GetClusterStatusResponse, world: &World, drawn: Autoscaling) {
    for split in status
        .splits
        .iter()
        .filter(|split| !split.reason.is_empty() && !split.reason.contains("operator"))
    {
        // The shard of an aborted split has no slots, and does not count.
        let aborted_before = status
            .splits
            .iter()
            .filter(|earlier| earlier.target < split.target && earlier.is_aborted());
        let shards = split.target - aborted_before.count() as u32;

        let has_cause = match &split.reason {
            reason if reason.contains("nodes need") => shards <= needed(world.nodes.len(), status),
            reason if reason.contains("MiB") => drawn.shard_bytes_max < u64::MAX,
            _ => !drawn.entry_cost.is_zero(),
        };
        ensure(
            has_cause && shards <= drawn.shards_max,
            Invariant::SplitsHaveCauses,
            || format!("{split:?} with {drawn:?}"),
        );
    }
}

/// The terms of all groups, or what is still to happen.
fn terms_at_rest(
    status: &GetClusterStatusResponse,
    drawn: Autoscaling,
) -> Result<Vec<u64>, String> {
    let groups = voters::leaders(status)?;
    let terms = Ok(groups.iter().map(|group| group.term).collect());
    if status.splits.iter().any(|it| !it.is_over()) || status.replicas.iter().any(|it| !it.placed) {
        return Err(format!(
            "{:?} or {:?} are under way",
            status.splits.last(),
            status.replicas
        ));
    }
    if status.level < features::AUTO_SCALING {
        return terms;
    }
    if status
        .nodes
        .iter()
        .flat_map(|node| &node.member)
        .any(|it| it.drained)
    {
        sometimes!("excuse: a cluster with a drained node does not scale");
        return terms;
    }
    let lacks_shards =
        (status.shards.len() as u32) < needed(status.nodes.len(), status).min(drawn.shards_max);
    let is_left_to_operator = lacks_shards && is_widest_shard_left_to_operator(status);
    sometimes!(
        is_left_to_operator,
        "rare excuse: a shard is not split again after aborts"
    );
    if lacks_shards && !is_left_to_operator {
        return Err(format!(
            "{} nodes have {} shards",
            status.nodes.len(),
            status.shards.len()
        ));
    }
    let slots = |group| {
        status
            .shards
            .iter()
            .find(|it| it.group == group)
            .map_or(0, |it| it.to - it.from)
    };
    let mut led: BTreeMap<u64, u32> = BTreeMap::new();
    groups
        .iter()
        .for_each(|group| *led.entry(group.leader).or_default() += slots(group.group));
    let by_weight = status.replicas.iter().all(|it| it.load_move.is_none());
    sometimes!(
        !by_weight,
        "excuse: leaders are not even by slots after a move for load"
    );
    // Neither the metadata group nor the shard of an aborted split has slots, so their leaders even nothing out.
    for group in groups.iter().filter(|it| slots(it.group) > 0 && by_weight) {
        if group
            .voters
            .iter()
            .any(|id| led.get(id).unwrap_or(&0) + slots(group.group) * 3 / 2 < led[&group.leader])
        {
            return Err(format!(
                "the nodes lead {led:?} slots, and another leader of {group:?} would even that out"
            ));
        }
    }
    terms
}

/// Whether an operator has aborted the last split of the shard that is next, or its last three have aborted themselves.
fn is_widest_shard_left_to_operator(status: &GetClusterStatusResponse) -> bool {
    let widest = status
        .shards
        .iter()
        .max_by_key(|range| (range.to - range.from, Reverse(range.group)));
    let newest_first = status.splits.iter().rev();
    let aborts: Vec<_> = newest_first
        .filter(|split| widest.is_some_and(|range| range.group == split.source))
        .map_while(|split| split.abort.as_ref())
        .collect();

    aborts.len() >= 3 || aborts.first().is_some_and(|abort| abort.by_operator)
}
