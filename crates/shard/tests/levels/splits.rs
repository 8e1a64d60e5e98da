//! The logs of a split that is aborted after one of its replicas was replaced, and of a second one that is committed.

use std::path::Path;

use mainstay_api::log::{
    AbortSplit, BeginArrival, CommitSplit, HoldSlots, PutReplicas, PutSplit, UndoSplit, command::Op,
};
use mainstay_api::record::{
    ShardReplicas, SlotsLeft, SplitAbort, SplitRecord, SplitVoter, split_record::Phase,
};
use mainstay_base::SLOT_COUNT;
use mainstay_shard::METADATA_GROUP;

use crate::composer::Composer;

const SOURCE: u32 = 1;
const ABORTED_TARGET: u32 = 2;
const COMMITTED_TARGET: u32 = 3;

/// Both splits take the upper half of the slots.
const TO: u32 = SLOT_COUNT as u32;
const FROM: u32 = TO / 2;

fn put_split(target: u32, phase: Phase) -> Op {
    let split = SplitRecord {
        source: SOURCE,
        target,
        from: FROM,
        to: TO,
        phase: phase as i32,
        voters: vec![SplitVoter {
            node_id: 1,
            peer_address: "node-1:7234".into(),
        }],
        is_abortable: phase == Phase::Copying,
        ..SplitRecord::default()
    };

    Op::PutSplit(PutSplit {
        split: Some(split),
        shards: 1,
    })
}

/// The decision to move the replicas of both halves, or the report that those of the source are in place.
fn put_replicas(placed: bool) -> Op {
    let replicas = ShardReplicas {
        group: SOURCE,
        nodes: vec![1, 2, 4],
        version: 1,
        placed,
        ..ShardReplicas::default()
    };

    Op::PutReplicas(PutReplicas {
        replicas: Some(replicas),
        includes_split_target: !placed,
    })
}

fn undo() -> Op {
    Op::UndoSplit(UndoSplit {
        target: ABORTED_TARGET,
    })
}

fn metadata_group() -> Composer {
    let mut log = Composer::new(METADATA_GROUP);

    log.at_group(put_split(ABORTED_TARGET, Phase::Copying));
    log.at_group(put_replicas(false));
    log.at_group(put_replicas(true));
    log.at_group(Op::AbortSplit(AbortSplit {
        target: ABORTED_TARGET,
        abort: Some(SplitAbort {
            reason: "it takes too long".into(),
            by_operator: true,
        }),
    }));
    log.at_group(put_split(ABORTED_TARGET, Phase::Aborted));

    log.at_group(put_split(COMMITTED_TARGET, Phase::Copying));
    log.at_group(Op::CommitSplit(CommitSplit {
        target: COMMITTED_TARGET,
        verified_digest: 7,
    }));
    log.at_group(put_split(COMMITTED_TARGET, Phase::Served));
    log.at_group(put_split(COMMITTED_TARGET, Phase::Done));

    // A step that does not fit is not refused. It only has no effect.
    let record = log.shard.splits().expect("reads");
    let phases: Vec<Phase> = record.splits.iter().map(|split| split.phase()).collect();
    assert_eq!(phases, [Phase::Aborted, Phase::Done]);
    log
}

/// The source has frozen its slots when the first split is aborted.
fn source() -> Composer {
    let mut log = Composer::new(SOURCE);
    let slots = Some(SlotsLeft {
        target: ABORTED_TARGET,
        from: FROM,
        to: TO,
        ..SlotsLeft::default()
    });

    log.at_group(Op::HoldSlots(HoldSlots { slots }));
    log.at_group(undo());

    let serving = log.shard.serving().expect("reads");
    assert!(serving.has_undone(ABORTED_TARGET));
    log
}

fn aborted_target() -> Composer {
    let mut log = Composer::new(ABORTED_TARGET);

    log.at_group(Op::BeginArrival(BeginArrival { session: 1 }));
    log.at_group(undo());

    assert!(log.shard.serving().expect("reads").is_retired());
    log
}

/// Writes them beside the other logs of their level.
pub fn write(logs: &Path) {
    for log in [metadata_group(), source(), aborted_target()] {
        log.write(logs, "splits");
    }
}
