//! Downloads the full copy into the rows, and the log into the spool.

use std::collections::VecDeque;

use bytes::Bytes;
use mainstay_base::{Knob, features, sometimes};
use mainstay_runtime::Runtime;

use super::position::Position;
use super::{Standby, StandbyError};
use crate::Problem;
use crate::archive::object::Object;
use crate::archive::restore::{Verdicts, end_of_copy, read_rows_after};
use crate::archive::{Copy, End};

/// How many bytes of the log are downloaded before they are applied.
const STEP_BYTES: Knob<u64> = Knob::new("standby: bytes of a download", 16 << 20, &[1, 16 << 10]);
/// A standby that cannot apply stops downloading here. Only a single restore point may be larger.
const BACKLOG_BYTES_MAX: Knob<u64> =
    Knob::new("standby: bytes of the backlog", 4 << 30, &[32 << 10]);
/// The least disk space that a file takes. Smaller parts count as this large.
const BLOCK_BYTES: u64 = 4 << 10;

/// A part of the log that waits in the spool.
struct SpooledPart {
    bytes: u64,
    /// Whether it completes a restore point that this release can apply.
    completes_restore_point: bool,
}

/// The parts in the spool that are not applied yet.
#[derive(Default)]
pub(super) struct Backlog {
    parts: VecDeque<SpooledPart>,
    pub(super) bytes: u64,
    /// The header of the last part that was downloaded.
    end: Option<End>,
    pub(super) verdicts: Verdicts,
    /// The release that wrote a part of an unknown feature level.
    pub(super) later_release: Option<String>,
}

impl Backlog {
    /// The cluster whose promotion closed the log, if the last downloaded part names one.
    pub(super) fn successor(&self) -> Option<&str> {
        self.end.as_ref()?.successor.as_deref()
    }

    pub(super) fn has_restore_point(&self) -> bool {
        self.parts.iter().any(|part| part.completes_restore_point)
    }

    /// Forgets the oldest part, after it was applied.
    pub(super) fn pop(&mut self) {
        self.bytes -= self.parts.pop_front().map_or(0, |part| part.bytes);
        if self.parts.is_empty() {
            self.verdicts = Verdicts::default();
        }
    }
}

impl Standby {
    /// The number and checksum of the last part that was downloaded or applied.
    pub(super) fn last_part(&self) -> (u64, &str) {
        let (number, sum) = &self.position.part;
        self.backlog
            .end
            .as_ref()
            .map_or((*number, sum), |end| (end.number, &end.sum))
    }

    /// Loads the newest full copy into the rows, or the rest of the copy that an earlier attempt has begun to load.
    pub(super) async fn load_copy<R: Runtime>(&mut self) -> Result<(), StandbyError> {
        let Self {
            archive,
            rows,
            position,
            ..
        } = self;

        // Only a copy that has no gap in the log after it can be followed.
        let mut copies = archive.copies().await?;
        let end = archive.end().await?.unwrap_or_default();
        copies.retain(|copy| copy.unbroken_since == end.unbroken_since);
        let copy = copies
            .iter()
            .find(|copy| copy.name == position.copy.name)
            .or(copies.last());
        let copy = copy.ok_or_else(|| Problem::NoCopy(archive.path(archive.cluster())))?;
        if let (Some(key), None) = (&copy.key_name, archive.key()) {
            return Err(Problem::NeedsKey {
                path: archive.path(archive.cluster()),
                key: key.clone(),
            }
            .into());
        }

        if copy.name != position.copy.name {
            // Rows of an earlier copy that has expired are of no use, not even for a promotion.
            rows.clear()?;
            *position = Position {
                copy: Copy {
                    parts: Vec::new(),
                    ..copy.clone()
                },
                ..Position::default()
            };
        }

        let target = rows.clone();
        let take = move |_: u32, batch: Vec<(Vec<u8>, Bytes)>| {
            let rows = target.clone();
            R::disk(move || Ok(rows.take(batch)?))
        };
        read_rows_after(archive, copy, position.copy_parts, take, |number| {
            position.copy_parts = number;
            Ok(position.write(&*rows.state)?)
        })
        .await?;

        // The loaded copy is the first restore point.
        let end = end_of_copy(archive, copy).await?;
        position.part = (end.number, end.sum.clone());
        position.level = copy.level;
        position.point = Some(End {
            taken_ns: copy.taken_ns,
            is_fenced: false,
            ..end
        });
        position.write(&*rows.state)?;
        self.flush::<R>().await?;
        self.report();
        Ok(())
    }

    /// Rebuilds the backlog from the parts that an earlier process left in the spool.
    pub(super) async fn read_spool(&mut self) -> Result<(), StandbyError> {
        while self.position.point.is_some()
            && let Some((part, stored)) =
                self.spool.part_of_any_level(self.last_part().0 + 1).await?
        {
            self.check(&part)?;
            self.enqueue(&part, stored.bytes());
        }
        Ok(())
    }

    /// Downloads the next log parts into the spool, the local store in which they wait to be applied. Returns whether
    /// the archive has no more; false if the download has stopped at its limit of bytes.
    ///
    /// A missing part is taken for the end of the log. With `should_list`, the log is also listed, which
    /// reveals a part that is missing because it has expired.
    pub(super) async fn download(&mut self, should_list: bool) -> Result<bool, StandbyError> {
        let mut newest_listed = None;
        let limit = BACKLOG_BYTES_MAX
            .get()
            .min(self.backlog.bytes + STEP_BYTES.get());

        // A restore point is applied only when all its parts are there, so it may exceed the limit. That ends at a part
        // from a later release, which cannot be applied here anyway.
        while self.backlog.bytes < limit
            || !(self.backlog.has_restore_point() || self.backlog.later_release.is_some())
        {
            let last = self.last_part().0;
            if let Some((part, stored)) = self.archive.part_of_any_level(last + 1).await? {
                self.check(&part)?;
                self.spool.put(&stored).await?;
                self.enqueue(&part, stored.bytes());
            } else if newest_listed > Some(last) {
                // The listing came before this read, so the part is not merely still unwritten.
                return Err(StandbyError::Gap(last));
            } else if newest_listed.is_some() || !should_list {
                return Ok(true);
            } else {
                let newest = self.archive.last_number().await?;
                newest_listed =
                    Some(newest.ok_or_else(|| Problem::NoArchive(self.archive.path("")))?);
            }
        }
        Ok(false)
    }

    /// Checks that a part is the next one and can be read, and notes its verdicts.
    fn check(&mut self, part: &Object<End>) -> Result<(), StandbyError> {
        let (last, sum) = self.last_part();
        let path = self.archive.path_of_part(part.content.number);
        if part.content.unbroken_since != self.position.copy.unbroken_since {
            sometimes!("standby: the log has a gap");
            return Err(StandbyError::Gap(last));
        }
        if part.content.previous != sum {
            return Err(Problem::damaged(&path, "it does not follow the part before").into());
        }

        for block in part.blocks(&path, self.archive.key())? {
            self.backlog
                .verdicts
                .add(block.group, &block.commands(&path)?);
        }
        Ok(())
    }

    /// Adds a part that is in the spool to the backlog.
    fn enqueue(&mut self, part: &Object<End>, bytes: u64) {
        let backlog = &mut self.backlog;
        let bytes = bytes.max(BLOCK_BYTES);
        if part.level > features::NEWEST {
            backlog.later_release = Some(part.release.clone());
        }

        backlog.parts.push_back(SpooledPart {
            bytes,
            completes_restore_point: part.content.is_complete && backlog.later_release.is_none(),
        });
        backlog.bytes += bytes;
        backlog.end = Some(part.end());
        self.report();
    }
}
