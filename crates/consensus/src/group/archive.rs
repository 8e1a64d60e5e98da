//! What a group's log gives to an archive: its commands, for as long as the log has them.

use bytes::{Bytes, BytesMut};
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
    /// The last index that was looked at. Entries that concern the group alone are left out.
    pub upto: u64,
    /// Each command with its index, in eight bytes, as its key; [`crate::rows`] reads them.
    pub commands: Bytes,
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// The commands behind an entry and up to another one, about a megabyte of them, as far as they are applied here. Without an entry, from
    /// the beginning of the log. None if the log does not reach back so far any more.
    ///
    /// # Errors
    /// If they cannot be read.
    pub async fn log_part(
        &self,
        after: Option<u64>,
        upto: u64,
    ) -> Result<Option<LogPart>, StorageError> {
        let log = self.0.log.clone();
        // What is applied is committed: nothing takes its place any more.
        let upto = upto.min(self.metrics().applied.unwrap_or_default());
        R::disk(move || read(&log, after, upto)).await
    }
}

fn read(log: &GroupLog, after: Option<u64>, upto: u64) -> Result<Option<LogPart>, StorageError> {
    // The first entry of all, 0, says who the members are.
    let (mut out, mut next) = (BytesMut::new(), after.unwrap_or_default() + 1);
    while next <= upto && out.len() < PART_BYTES.get() {
        let entries = log.read_chunk(next..upto + 1, PART_BYTES.get() - out.len())?;
        // What is purged is left out.
        if entries
            .first()
            .is_none_or(|first| first.log_id.index != next)
        {
            return Ok(None);
        }
        for entry in entries {
            if out.len() >= PART_BYTES.get() {
                break;
            }
            next = entry.log_id.index + 1;
            match entry.payload {
                Payload::Normal(command) if !digests::is_checkpoint(&command.0) => {
                    put_row(&mut out, &entry.log_id.index.to_be_bytes(), &command.0);
                }
                _ => {}
            }
        }
    }
    Ok(Some(LogPart {
        upto: next.saturating_sub(1),
        commands: out.freeze(),
    }))
}
