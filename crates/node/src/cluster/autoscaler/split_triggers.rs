//! Which shards should be split, by one sample.

use std::cmp::Reverse;
use std::ops::Range;

use mainstay_api::admin::ShardLoad;
use mainstay_api::record::SplitRecord;
use mainstay_base::Knob;
use mainstay_shard::SPLITS_MAX;

use super::observation::{Observation, Report};
use super::{Change, Trigger};
use crate::config::Scaling;

/// A shard is busy if it spends this fraction of the time applying entries.
const BUSY_FROM: Knob<f64> = Knob::new("autoscaler: a shard is busy from", 0.6, &[0.2]);
/// A node that uses this fraction of its CPUs has none left for another shard.
const CPU_MAX: f64 = 0.75;
/// A split helps if the fraction of bytes or commands that it moves is in this range. One workflow that makes up more
/// than half of the shard puts the fraction outside.
const EVEN: Range<f64> = 0.25..0.75;
/// After so many of a shard's splits in a row have aborted themselves, the next one is left to an operator.
const ABORTS_MAX: usize = 3;

/// All splits that a sample calls for. The one for the number of nodes comes first. Each shard is judged by its
/// leader's report.
pub(super) fn all(seen: &Observation<'_>) -> Vec<(Trigger, Change)> {
    let mut splits = Vec::from_iter(for_nodes(seen));

    for node in seen.reports() {
        for load in &node.load.shards {
            if node.leads(load.group) {
                splits.extend(for_shard(seen, node, load));
            }
        }
    }
    splits
}

/// A split of the shard with the most slots, if the cluster has too few shards for its live members.
fn for_nodes(seen: &Observation<'_>) -> Option<(Trigger, Change)> {
    let nodes = seen
        .status
        .nodes
        .iter()
        .filter_map(|node| node.member.as_ref())
        .filter(|member| member.alive && !member.leaving)
        .count() as u32;
    let shards = seen.placement.serving().len() as u32;
    let wanted = Scaling::shards_for_nodes(nodes, seen.status.replicas_per_shard);
    let has_too_few_shards = shards < wanted;
    if !has_too_few_shards {
        return None;
    }

    // Of equally wide shards, the one with the lowest number is split.
    let shard = (1..=seen.placement.shards())
        .max_by_key(|shard| (seen.placement.slots_of(*shard).len(), Reverse(*shard)))?;
    let reason = format!("{nodes} nodes need {wanted} shards, and had {shards}");
    Some((
        Trigger::Nodes(seen.status.epoch),
        Change::Split { shard, reason },
    ))
}

/// A split of one shard, if it is too large or too busy and a split would help. `leader` is the report of the node that
/// leads the shard. A split moves half of the shard's slots, the hash buckets of its workflows, to a new shard.
fn for_shard(
    seen: &Observation<'_>,
    leader: Report<'_>,
    load: &ShardLoad,
) -> Option<(Trigger, Change)> {
    let shard = load.group;
    // A split helps only if it moves a fair share of the bytes or commands. A shard with too few slots to be split
    // passes this test, so that operators are told of that obstacle.
    let is_even = |share| EVEN.contains(share) || seen.placement.half_of(shard).is_err();

    let is_large = load.bytes > seen.scaling.shard_bytes_max;
    if is_large && is_even(&load.moving_bytes_share) {
        let reason = format!(
            "it had {} MiB, and the limit is {}",
            load.bytes >> 20,
            seen.scaling.shard_bytes_max >> 20
        );
        return Some((Trigger::LargeShard(shard), Change::Split { shard, reason }));
    }

    // A slow disk makes every shard look busy. More busy shards than the node has cores would not help.
    let busy_shards = leader
        .load
        .shards
        .iter()
        .filter(|other| other.busy >= BUSY_FROM.get())
        .count();
    let has_idle_cpu = leader.cpu() < CPU_MAX && busy_shards < leader.load.cores as usize;

    let is_busy = load.busy >= BUSY_FROM.get();
    if is_busy && has_idle_cpu && is_even(&load.moving_commands_share) {
        let reason = format!(
            "applying kept it {:.0} % busy while its node had idle CPUs",
            100.0 * load.busy
        );
        return Some((Trigger::BusyShard(shard), Change::Split { shard, reason }));
    }
    None
}

/// What keeps a shard from being split until an operator acts.
pub(super) fn obstacle(seen: &Observation<'_>, shard: u32) -> Option<String> {
    if seen.placement.serving().len() as u32 >= seen.scaling.shards_max {
        return Some(format!(
            "automatic splits stop at {} shards",
            seen.scaling.shards_max
        ));
    }
    if let Some(aborts) = earlier_aborts(seen.placement.splits(), shard) {
        return Some(aborts);
    }
    if let Err(reason) = seen.placement.half_of(shard) {
        return Some(reason);
    }

    let lacks_room = |node: Report<'_>| {
        node.replica(shard)
            .is_some_and(|replica| !node.has_room_for(replica.bytes))
    };
    if seen.reports().any(lacks_room) {
        return Some("a disk lacks room for twice its size".to_owned());
    }
    None
}

/// Why aborted splits keep a shard from being split automatically. Each of them leaves an empty shard behind.
fn earlier_aborts(splits: &[SplitRecord], shard: u32) -> Option<String> {
    if splits.len() >= SPLITS_MAX as usize {
        return Some(format!(
            "a cluster can have {SPLITS_MAX} splits, aborted ones included"
        ));
    }

    let newest_first = splits.iter().rev().filter(|split| split.source == shard);
    let aborted = Vec::from_iter(newest_first.take_while(|split| split.is_aborted()));
    let last_abort = aborted.first()?.abort.as_ref();
    let by_operator = last_abort.is_some_and(|abort| abort.by_operator);

    let cause = if by_operator {
        "an operator aborted its last split".to_owned()
    } else if aborted.len() >= ABORTS_MAX {
        format!("its last {} splits were aborted", aborted.len())
    } else {
        return None;
    };
    Some(format!(
        "{cause}; `mainstay cluster split-shard {shard}` tries again"
    ))
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::SplitAbort;
    use mainstay_api::record::split_record::Phase;

    use super::*;

    fn split(source: u32, phase: Phase, by_operator: bool) -> SplitRecord {
        SplitRecord {
            source,
            phase: phase as i32,
            abort: (phase == Phase::Aborted).then(|| SplitAbort {
                by_operator,
                ..SplitAbort::default()
            }),
            ..SplitRecord::default()
        }
    }

    #[test]
    fn a_split_that_timed_out_is_tried_three_times_and_one_that_an_operator_aborted_is_not() {
        let timed_out = vec![split(1, Phase::Aborted, false); 3];
        assert_eq!(earlier_aborts(&timed_out[..2], 1), None);
        assert_eq!(earlier_aborts(&timed_out, 2), None);
        let obstacle = earlier_aborts(&timed_out, 1).expect("three are enough");
        assert!(
            obstacle.contains("last 3 splits were aborted"),
            "{obstacle}"
        );

        let mut splits = vec![split(1, Phase::Aborted, true)];
        let obstacle = earlier_aborts(&splits, 1).expect("the operator is obeyed");
        assert!(obstacle.contains("cluster split-shard 1"), "{obstacle}");

        splits.push(split(1, Phase::Done, false));
        assert_eq!(earlier_aborts(&splits, 1), None);
    }
}
