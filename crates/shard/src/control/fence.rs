//! The fence of a cluster whose work goes on at a standby. It is a row of every group, so no change is acknowledged
//! behind a restore point at which all groups have it.

use mainstay_api::command_gate::Condition;
use mainstay_api::log::command::Op;
use mainstay_api::operations::OpSpec;
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::overlay::Overlay;
use crate::{Shard, decode_or_default};

/// What the row is called if it does not decode.
const WHAT: &str = "the cluster's fence";

/// Refuses an operation that a fence does not allow, as UNAVAILABLE, so that clients retry until they reach the new cluster.
pub(crate) fn ensure_not_fenced(fence: &FenceRecord, op: Option<&Op>) -> Result<(), Error> {
    match Condition::of_fence(fence.phase()) {
        // Only leaders enforce the drain. What they had proposed before they heard of it is applied.
        None | Some(Condition::Draining) => Ok(()),
        Some(fenced) if fenced.refuses_at_leader(OpSpec::of(op).kind) => {
            Err(Error::Unavailable(describe_fence(fence)))
        }
        Some(_) => Ok(()),
    }
}

/// The message that tells callers and operators why the cluster is fenced, and what to do.
#[must_use]
pub fn describe_fence(fence: &FenceRecord) -> String {
    let reason = match fence.phase() {
        Phase::Superseded => format!("its standby was promoted to cluster {}; connect to that one", fence.successor),
        Phase::Lifting => "it resumes when it has written to its archive; see mainstay backup status".into(),
        _ => "a switchover is in progress; promote the standby, or cancel with mainstay cluster release".into(),
    };
    format!("this cluster is fenced and read-only: {reason}")
}

/// Reads the fence's row. Without a row the cluster is open.
pub(crate) fn read(overlay: &Overlay<'_>) -> Result<FenceRecord, StorageError> {
    decode_or_default(WHAT, overlay.value(&overlay.keys.fence())?)
}

/// Stores a fence with a later epoch. So of two changes that began with the same record, the second is refused. A repetition
/// of the stored record succeeds without an effect.
pub(crate) fn put(
    overlay: &mut Overlay<'_>,
    new: &FenceRecord,
) -> Result<Result<Vec<Effect>, Error>, StorageError> {
    let old = read(overlay)?;
    if new.epoch <= old.epoch {
        let conflict = || Error::Unavailable("the fence was changed meanwhile; try again".into());
        return Ok((*new == old).then(Vec::new).ok_or_else(conflict));
    }

    // A superseded cluster that is opened again stops its archive and its archival. The closed archive would fence it again,
    // and the successor's archival has runs with the same ids.
    if (old.phase(), new.phase()) == (Phase::Superseded, Phase::Open) {
        overlay.delete(overlay.keys.archive());
        overlay.delete(overlay.keys.archival());
    }

    overlay.put(overlay.keys.fence(), new.encode_to_vec().into());
    Ok(Ok(vec![Effect::FenceChanged(Box::new(new.clone()))]))
}

/// Gives the fence its next epoch, and leaves it otherwise as it is.
pub(crate) fn raise_epoch(overlay: &mut Overlay<'_>) -> Result<Effect, StorageError> {
    let mut fence = read(overlay)?;
    fence.epoch += 1;
    overlay.put(overlay.keys.fence(), fence.encode_to_vec().into());
    Ok(Effect::FenceChanged(Box::new(fence)))
}

impl Shard {
    /// The fence as this group's log has it; open if there never was one.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn fence(&self) -> Result<FenceRecord, StorageError> {
        read(&Overlay::new(self.keys(), self.store()))
    }
}
