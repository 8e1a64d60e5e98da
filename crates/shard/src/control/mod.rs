//! Records of the cluster and of the shard itself, and the operations that change them. None of them passes through the engine.

pub(crate) mod access;
pub(crate) mod archival;
pub(crate) mod archive;
pub(crate) mod deployments;
pub(crate) mod ended_grants;
pub(crate) mod fence;
pub(crate) mod last_backup;
pub(crate) mod members;
pub(crate) mod nexus_endpoints;
pub(crate) mod permits;
pub(crate) mod replicas;
pub(crate) mod restored;
pub(crate) mod splits;

use mainstay_api::log::{Command, Reply, command::Op};
use mainstay_api::operations::OpSpec;
use mainstay_engine::{Error, empty};
use mainstay_storage::StorageError;

use crate::apply::Effect;
use crate::moving;
use crate::overlay::Overlay;
use crate::serving::ServedSlots;

/// Applies an operation whose executor is the shard.
pub(crate) fn apply(
    overlay: &mut Overlay<'_>,
    serving: &mut ServedSlots,
    command: &Command,
    now_ns: i64,
    effects: &mut Vec<Effect>,
) -> Result<Result<Reply, Error>, StorageError> {
    let (namespace_id, mut outcome, mut is_serving_changed) =
        (&command.namespace_id, Ok((empty(), Vec::new())), false);
    match command.op.as_ref() {
        Some(Op::PutMember(put)) => effects.extend(members::put(overlay, put)?),
        Some(Op::PutReplicas(put)) => effects.extend(replicas::put(overlay, put)?),
        Some(Op::PutSplit(put)) => effects.extend(splits::put(overlay, put)?),
        Some(Op::CommitSplit(commit)) => {
            outcome = splits::commit(overlay, commit)?.map(|changed| (empty(), changed))
        }
        Some(Op::AbortSplit(abort)) => {
            outcome = splits::abort(overlay, abort)?.map(|changed| (empty(), changed))
        }
        Some(Op::UndoSplit(undo)) => is_serving_changed = serving.undo(overlay.keys.0, undo.target),
        Some(Op::ImportRows(import)) => effects.extend(moving::import(overlay, serving, import)?),
        Some(Op::DropSlots(dropped)) => moving::drop_some(overlay, serving, dropped)?,
        Some(Op::BeginArrival(begin)) => is_serving_changed = serving.begin(begin),
        Some(Op::EndArrival(end)) => is_serving_changed = serving.end(end),
        Some(Op::HoldSlots(hold)) => is_serving_changed = serving.freeze(hold),
        Some(Op::ReleaseCluster(_)) => effects.extend(restored::release(overlay, now_ns)?),
        Some(Op::ReportBackup(backup)) => last_backup::put(overlay, backup)?,
        Some(Op::PutArchive(record)) => effects.extend(archive::put(overlay, record, now_ns)?),
        Some(Op::PutArchival(record)) => archival::put(overlay, record),
        Some(Op::PutFence(record)) => {
            outcome = fence::put(overlay, record)?.map(|changed| (empty(), changed))
        }
        Some(Op::PutAccess(put)) => {
            outcome = access::put(overlay, put, now_ns)?.map(|changed| (empty(), changed))
        }
        Some(Op::ChangeDeployment(change)) => {
            outcome = deployments::change(overlay, namespace_id, change, now_ns)?
        }
        Some(Op::ChangeNexusEndpoint(change)) => {
            outcome = nexus_endpoints::change(overlay, change, now_ns)?
        }
        Some(Op::FencePermits(fence)) => {
            return permits::fence(overlay, serving, namespace_id, fence);
        }
        // `level::raise` and `isolation` see every entry, and act on these.
        Some(Op::RaiseLevel(_) | Op::ConfirmDiscards(_) | Op::ResumeWorkflow(_)) => {}
        op => {
            outcome = Err(Error::Internal(format!(
                "the shard has no handler for {}",
                OpSpec::of(op).metric
            )))
        }
    }
    if is_serving_changed {
        serving.write(overlay);
        effects.push(serving.effect());
    }
    Ok(outcome.map(|(reply, changed)| {
        effects.extend(changed);
        reply
    }))
}
