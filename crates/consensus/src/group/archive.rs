//! Reads a group's commands for the continuous backup, as long as the log still has them.

use bytes::{Bytes, BytesMut};
use mainstay_base::measure;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use crate::log::group_log::GroupLog;
use crate::state::digests;
use crate::state::snapshot::{PART_BYTES, put_row};
use crate::wire::types::Payload;
use crate::{Group, Machine};

/// Commands of a log, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPart {
    /// The last index that this part covers. Entries of Raft itself, such as changes of members, are left out.
    pub upto: u64,
    /// The commands as rows whose keys are their indexes, in eight bytes. [`crate::rows`] reads them.
    pub commands: Bytes,
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Reads about a megabyte of the commands after the index `after` and up to `upto`, as far as they are applied here. Without `after` it
    /// reads from the beginning of the log. None if the first of them has been purged.
    ///
    /// # Errors
    /// If they cannot be read.
    pub async fn log_part(
        &self,
        after: Option<u64>,
        upto: u64,
    ) -> Result<Option<LogPart>, StorageError> {
        let log = self.0.log.clone();

        // Only applied entries are known to be committed. Another leader could still replace later ones.
        let upto = upto.min(self.metrics().applied.unwrap_or_default());
        R::disk(move || read(&log, after, upto)).await
    }
}

/// Reads the commands after the index `after` and up to `upto`, until they have about `PART_BYTES`. The result says
/// how far it got. `None` if the log has been purged beyond `after`. It blocks.
fn read(log: &GroupLog, after: Option<u64>, upto: u64) -> Result<Option<LogPart>, StorageError> {
    // Entry 0 has the founding members, and no command.
    let mut next = after.unwrap_or_default() + 1;
    let mut out = BytesMut::new();

    while next <= upto && out.len() < PART_BYTES.get() {
        let entries = log.read_chunk(next..upto + 1, PART_BYTES.get() - out.len())?;

        // A read leaves out what is purged, without an error.
        let is_purged = entries
            .first()
            .is_none_or(|first| first.log_id.index != next);
        if is_purged {
            return Ok(None);
        }

        for entry in entries {
            if out.len() >= PART_BYTES.get() {
                break;
            }
            next = entry.log_id.index + 1;

            // Raft's own entries are left out, and so are checkpoints, which only make the replicas hash their rows.
            if let Payload::Normal(command) = entry.payload
                && !digests::is_checkpoint(&command.0)
            {
                put_row(&mut out, &entry.log_id.index.to_be_bytes(), &command.0);
            }
        }
    }

    measure!("log part", out.len());
    Ok(Some(LogPart {
        upto: next.saturating_sub(1),
        commands: out.freeze(),
    }))
}
