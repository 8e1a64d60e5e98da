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

/// The reply and the effects of an operation, or why it is refused.
type ChangeResult = Result<(Reply, Vec<Effect>), Error>;

/// Applies an operation whose executor is the shard, and appends its effects.
///
/// The outer error means that the store failed. The inner one is a refusal, which is the command's reply.
pub(crate) fn apply(
    overlay: &mut Overlay<'_>,
    serving: &mut ServedSlots,
    command: &Command,
    now_ns: i64,
    effects: &mut Vec<Effect>,
) -> Result<Result<Reply, Error>, StorageError> {
    let namespace_id = &command.namespace_id;
    let mut outcome: ChangeResult = Ok((empty(), Vec::new()));
    let mut is_serving_changed = false;

    match command.op.as_ref() {
        // These are never refused. One that no longer applies just has no effect.
        Some(Op::PutMember(put)) => effects.extend(members::put(overlay, put)?),
        Some(Op::PutReplicas(put)) => effects.extend(replicas::put(overlay, put)?),
        Some(Op::PutSplit(put)) => effects.extend(splits::put(overlay, put)?),
        Some(Op::ImportRows(import)) => effects.extend(moving::import(overlay, serving, import)?),
        Some(Op::DropSlots(dropped)) => moving::drop_some(overlay, serving, dropped)?,
        Some(Op::ReleaseCluster(_)) => effects.extend(restored::release(overlay, now_ns)?),
        Some(Op::ReportBackup(backup)) => last_backup::put(overlay, backup)?,
        Some(Op::PutArchive(record)) => effects.extend(archive::put(overlay, record, now_ns)?),
        Some(Op::PutArchival(record)) => archival::put(overlay, record),

        // These are steps of a split. They change which slots (hash buckets of workflow ids) the shard serves, which is
        // written below.
        Some(Op::UndoSplit(undo)) => is_serving_changed = serving.undo(overlay.keys.0, undo.target),
        Some(Op::BeginArrival(begin)) => is_serving_changed = serving.begin(begin),
        Some(Op::EndArrival(end)) => is_serving_changed = serving.end(end),
        Some(Op::HoldSlots(hold)) => is_serving_changed = serving.freeze(hold),

        // These can be refused.
        Some(Op::CommitSplit(commit)) => {
            outcome = with_empty_reply(splits::commit(overlay, commit)?)
        }
        Some(Op::AbortSplit(abort)) => outcome = with_empty_reply(splits::abort(overlay, abort)?),
        Some(Op::PutFence(record)) => outcome = with_empty_reply(fence::put(overlay, record)?),
        Some(Op::PutAccess(put)) => outcome = with_empty_reply(access::put(overlay, put, now_ns)?),
        Some(Op::ChangeDeployment(change)) => {
            outcome = deployments::change(overlay, namespace_id, change, now_ns)?;
        }
        Some(Op::ChangeNexusEndpoint(change)) => {
            outcome = nexus_endpoints::change(overlay, change, now_ns)?;
        }
        Some(Op::FencePermits(command)) => {
            return permits::raise_lowest(overlay, serving, namespace_id, command);
        }

        // `level::raise` and `isolation` see every entry, and act on these.
        Some(Op::RaiseLevel(_) | Op::ConfirmDiscards(_) | Op::ResumeWorkflow(_)) => {}
        op => {
            let text = format!("the shard has no handler for {}", OpSpec::of(op).metric);
            outcome = Err(Error::Internal(text));
        }
    }

    if is_serving_changed {
        serving.write(overlay);
        effects.push(serving.effect());
    }

    match outcome {
        Ok((reply, new_effects)) => {
            effects.extend(new_effects);
            Ok(Ok(reply))
        }
        Err(refusal) => Ok(Err(refusal)),
    }
}

fn with_empty_reply(result: Result<Vec<Effect>, Error>) -> ChangeResult {
    result.map(|effects| (empty(), effects))
}
