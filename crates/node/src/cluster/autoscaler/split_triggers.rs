//! Which shards should be split, by one sample.

use std::cmp::Reverse;
use std::ops::Range;

use mainstay_api::admin::ShardLoad;
use mainstay_base::Knob;

use super::observation::{Observation, Report};
use super::{Change, Trigger};
use crate::config::Scaling;

/// The part of the time in which a busy shard applies entries.
const BUSY_FROM: Knob<f64> = Knob::new("autoscaler: a shard is busy from", 0.6, &[0.2]);
/// A node above this part of its CPUs has none left for another shard.
const CPU_MAX: f64 = 0.75;
/// A split helps if it moves such a part. One workflow with more than half of the whole puts it outside.
const EVEN: Range<f64> = 0.25..0.75;

pub(super) fn all(seen: &Observation<'_>) -> Vec<(Trigger, Change)> {
    let led = seen.reports().flat_map(|node| {
        node.load
            .shards
            .iter()
            .filter(move |it| node.leads(it.group))
            .map(move |it| (node, it))
    });
    for_nodes(seen)
        .into_iter()
        .chain(led.filter_map(|(leader, shard)| for_shard(seen, leader, shard)))
        .collect()
}

fn for_nodes(seen: &Observation<'_>) -> Option<(Trigger, Change)> {
    let members = seen
        .status
        .nodes
        .iter()
        .filter_map(|node| node.member.as_ref());
    let (nodes, shards) = (
        members
            .filter(|member| member.alive && !member.leaving)
            .count() as u32,
        seen.placement.shards(),
    );
    let wanted = Scaling::shards_for_nodes(nodes, seen.status.replicas_per_shard);
    let shard = (1..=shards)
        .max_by_key(|shard| (seen.placement.slots_of(*shard).len(), Reverse(*shard)))?;
    let reason = format!("{nodes} nodes need {wanted} shards, and had {shards}");
    (shards < wanted).then_some((
        Trigger::Nodes(seen.status.epoch),
        Change::Split { shard, reason },
    ))
}

fn for_shard(
    seen: &Observation<'_>,
    leader: Report<'_>,
    load: &ShardLoad,
) -> Option<(Trigger, Change)> {
    let shard = load.group;
    // The narrowest shard has no halves, and operators are told.
    let is_even = |share| EVEN.contains(share) || seen.placement.half_of(shard).is_err();
    if load.bytes > seen.scaling.shard_bytes_max && is_even(&load.moving_bytes_share) {
        let reason = format!(
            "it had {} MiB, and the limit is {}",
            load.bytes >> 20,
            seen.scaling.shard_bytes_max >> 20
        );
        return Some((Trigger::LargeShard(shard), Change::Split { shard, reason }));
    }
    // A slow disk makes every shard look busy. Beyond one for each core, more of them would not help.
    let busy_shards = leader
        .load
        .shards
        .iter()
        .filter(|it| it.busy >= BUSY_FROM.get())
        .count();
    let has_idle_cpu = leader.cpu_with(0.0) < CPU_MAX && busy_shards < leader.load.cores as usize;
    (load.busy >= BUSY_FROM.get() && has_idle_cpu && is_even(&load.moving_commands_share)).then(
        || {
            let reason = format!(
                "applying kept it {:.0} % busy while its node had idle CPUs",
                100.0 * load.busy
            );
            (Trigger::BusyShard(shard), Change::Split { shard, reason })
        },
    )
}

/// What keeps a shard from being split until an operator acts.
pub(super) fn obstacle(seen: &Observation<'_>, shard: u32) -> Option<String> {
    if seen.placement.shards() >= seen.scaling.shards_max {
        return Some(format!(
            "automatic splits stop at {} shards",
            seen.scaling.shards_max
        ));
    }
    let is_full = |node: &Report<'_>| {
        node.replica(shard)
            .is_some_and(|it| !node.has_room_for(it.bytes))
    };
    let full = seen
        .reports()
        .any(|node| is_full(&node))
        .then(|| "a disk lacks room for twice its size".to_owned());
    seen.placement.half_of(shard).err().or(full)
}
