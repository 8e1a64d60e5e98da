//! Aborts a split: the old shard keeps its slots, and the new one is emptied and never serves.
//!
//! The metadata group decides between an abort and the commit, of which only the first succeeds. The new shard fires timers and
//! sends messages as soon as it serves, so the commit comes just before that, and not with the new table of slots.

use std::time::Duration;

use mainstay_api::admin::AbortSplitResponse;
use mainstay_api::log::command::Op;
use mainstay_api::log::{AbortSplit, CommitSplit, UndoSplit};
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{SplitAbort, SplitRecord};
use mainstay_base::{Knob, features, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use super::{IDLE_FOR, LOOK_EVERY, command, drop_rows, put_phase};
use crate::node::Node;
use crate::routing::{propose, reads};

/// How long slots may be frozen before their split is aborted. It leaves time for an election and a comparison of all rows.
const FREEZE_TIMEOUT: Knob<Duration> = Knob::new(
    "split: timeout of the freeze",
    Duration::from_secs(30),
    &[Duration::from_secs(5)],
);

/// Aborts the split of a shard because an operator asks for it. Succeeds also if the shard's last split was aborted before.
pub(crate) async fn decide_abort<R: Runtime>(
    node: &Node<R>,
    shard: u32,
) -> Result<AbortSplitResponse, Error> {
    reads::catch_up(node, METADATA_GROUP).await?;
    let split = last_split_of(node, shard)?;

    // A split stops being abortable at its commit, which comes while its phase is still `Copying`.
    if split.phase() == Phase::Copying && !split.is_abortable {
        return Err(Error::FailedPrecondition(format!(
            "the split of shard {shard} can only go forward: it is handing its slots over, or it began below feature level {}",
            features::ABORTABLE_SPLITS
        )));
    }

    if split.is_published() {
        return Err(Error::FailedPrecondition(format!(
            "the last split of shard {shard} cannot be aborted: shard {} serves its slots",
            split.target
        )));
    }

    let abort = SplitAbort {
        reason: "an operator asked for it".into(),
        by_operator: true,
    };
    propose_abort(node, &split, abort).await?;

    reads::catch_up(node, METADATA_GROUP).await?;
    Ok(AbortSplitResponse {
        split: split_to(node, split.target),
    })
}

/// The latest split of a shard. Fails if the shard was never split.
fn last_split_of<R: Runtime>(node: &Node<R>, shard: u32) -> Result<SplitRecord, Error> {
    let placement = node.state().slots.placement();
    let mut splits = placement.splits().iter();
    if let Some(split) = splits.rfind(|split| split.source == shard) {
        return Ok(split.clone());
    }

    let hint = match placement.under_way() {
        Some(split) => format!("shard {} is", split.source),
        None => "no shard is".into(),
    };
    Err(Error::FailedPrecondition(format!(
        "shard {shard} is not being split; {hint}"
    )))
}

/// The split with this target, as this node knows it.
pub(super) fn split_to<R: Runtime>(node: &Node<R>, target: u32) -> Option<SplitRecord> {
    let placement = node.state().slots.placement();
    let mut splits = placement.splits().iter();
    splits.find(|split| split.target == target).cloned()
}

/// Proposes the abort to the metadata group, which refuses it if the split is committed.
async fn propose_abort<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
    abort: SplitAbort,
) -> Result<(), Error> {
    let abort = AbortSplit {
        target: split.target,
        abort: Some(abort),
    };
    propose::propose(node, METADATA_GROUP, command(Op::AbortSplit(abort)))
        .await
        .map(drop)
}

/// Rules an abort out, and records the digest of the verified copy. Fails if the split was aborted, or committed with
/// another digest.
pub(super) async fn commit<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
    verified_digest: u64,
) -> Result<(), Error> {
    if !split.is_abortable {
        return Ok(());
    }

    let commit = CommitSplit {
        target: split.target,
        verified_digest,
    };
    propose::propose(node, METADATA_GROUP, command(Op::CommitSplit(commit)))
        .await
        .map(drop)
}

/// Returns when this node learns that the split with this target is aborted.
pub(super) async fn aborted<R: Runtime>(node: &Node<R>, target: u32) {
    loop {
        let changed = node.state().slots.changed.notified();
        if split_to(node, target).is_some_and(|split| split.is_aborted()) {
            return;
        }
        changed.await;
    }
}

/// Aborts each split whose slots stay frozen for too long, until the node stops. Every replica of the source watches, so a
/// change of leaders does not restart the timeout.
pub(super) async fn limit_freezes<R: Runtime>(node: &Node<R>) {
    while !node.is_stopped() {
        let changed = node.state().slots.changed.notified();
        let under_way = node.state().slots.placement().under_way().cloned();

        match under_way.filter(|split| split.is_abortable) {
            Some(split) => limit_freeze(node, &split).await,
            None => node.sleep_or_wake(IDLE_FOR.get(), changed).await,
        }
    }
}

/// Watches one split until it is committed or aborted, and aborts it if its slots stay frozen for too long. Calls for
/// frozen slots wait, since neither shard serves them.
async fn limit_freeze<R: Runtime>(node: &Node<R>, split: &SplitRecord) {
    let is_abortable = || split_to(node, split.target).is_some_and(|split| split.is_abortable);
    let mut frozen_since = None;

    while node.every(LOOK_EVERY.get()).await && is_abortable() {
        // The slots are not frozen yet.
        if !node.state().serving(split.source).has_left_to(split.target) {
            continue;
        }
        let frozen_for = frozen_since.get_or_insert_with(R::Instant::now).elapsed();
        if frozen_for < FREEZE_TIMEOUT.get() {
            continue;
        }

        sometimes!("split: freeze timed out");
        let abort = SplitAbort {
            reason: format!(
                "its slots were frozen for more than {} s",
                FREEZE_TIMEOUT.get().as_secs()
            ),
            by_operator: false,
        };
        // If this fails, the next look tries again, unless the split was committed meanwhile.
        let _aborted = propose_abort(node, split, abort).await;
    }
}

/// Carries out an abort that was decided, as the leader of the split's source. Each step can be repeated.
pub(super) async fn undo<R: Runtime>(node: &Node<R>, split: &SplitRecord) -> Result<(), Error> {
    let SplitRecord { source, target, .. } = *split;
    let undo = || command(Op::UndoSplit(UndoSplit { target }));

    // The source comes first: calls wait for it, and the target may be what has kept the split from ending.
    if !node.state().serving(source).has_undone(target) {
        propose::propose(node, source, undo()).await?;
        let reason = split.abort.as_ref().map_or("", |abort| &abort.reason);
        tracing::warn!(
            component = "splits",
            "shard-id" = source,
            target,
            reason,
            "the split was aborted, and the shard serves all its slots"
        );
    }

    propose::propose(node, target, undo()).await?;
    drop_rows(node, split, target).await?;

    sometimes!("split: abort completed");
    put_phase(node, split, Phase::Aborted).await
}
