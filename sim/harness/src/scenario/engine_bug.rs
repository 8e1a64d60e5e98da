//! Scenario `engine-bug`: the engine panics for one workflow id, amid other faults. `world/engine_bug.rs` injects it.

use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::{Fault, Kind};
use crate::shape::Shape;
use crate::workload::operation::{Action, Manner, Operation};

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (nodes, span) = (
        [1, 3, 3, 5][prng.below(4) as usize],
        Duration::from_secs(15),
    );
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    let count = prng.below(5);
    shape.faults = Fault::draw(prng, count, nodes, span);
    add(&mut shape, prng, span);
    if nodes > 1 && prng.below(4) == 0 {
        shape.split(prng, nodes, span);
    }
    if prng.below(2) == 0 {
        shape.purge(prng);
    }
    shape.archives = prng.below(4) == 0;
    add_lost_disk_in_split(&mut shape, prng, span);
    shape
}

/// The bug strikes a workflow that some operation concerns.
pub(super) fn add(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let workflow = shape.operations[prng.below(shape.operations.len() as u64) as usize].workflow;
    let (at, lasts) = (
        prng.below(span.as_micros() as u64 * 4 / 5),
        Duration::from_millis(500 + prng.below(20_000)),
    );
    shape.faults.push(Fault {
        at: Duration::from_micros(at),
        lasts,
        node: 0,
        kind: Kind::EngineBug(workflow),
    });
    shape.faults.sort_by_key(|fault| fault.at);
}

/// In some runs a shard is split and a disk is lost while the bug strikes. Then a verdict waits for the lost node, and the split
/// for the verdict, until the node is replaced.
pub(super) fn add_lost_disk_in_split(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let founders = shape.clocks.len() - shape.joiners;
    // An old copy is of a cluster whose members stay the same.
    let has_old_copy = shape.faults.iter().any(|it| it.kind.name() == "old-copy");
    let bug = shape
        .faults
        .iter()
        .find(|fault| matches!(fault.kind, Kind::EngineBug(_)));
    let Some(&bug) = bug.filter(|_| founders > 1 && !has_old_copy && prng.below(2) == 0) else {
        return;
    };

    let split_at = bug.at + Duration::from_micros(prng.below(bug.lasts.as_micros() as u64));
    let split_at = split_at.min(span);
    shape.operations.push(Operation {
        label: "split-in-bug".into(),
        client: shape.clients,
        at: split_at,
        workflow: 0,
        action: Action::Split {
            shard: 1 + prng.below(shape.shards.into()) as u32,
        },
        manner: Manner::Insist,
    });
    shape.clients += 1;
    shape.operations.sort_by_key(|operation| operation.at);

    shape.faults.push(Fault {
        at: split_at + Duration::from_millis(prng.below(500)),
        node: prng.below(founders as u64) as usize,
        kind: Kind::LostDisk,
        ..Fault::crash(prng, span)
    });
    shape.faults.sort_by_key(|fault| fault.at);
}
