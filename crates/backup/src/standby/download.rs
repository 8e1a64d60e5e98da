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

/// Downloaded before it is applied.
const STEP_BYTES: Knob<u64> = Knob::new("standby: bytes of a download", 16 << 20, &[1, 16 << 10]);
/// A standby that cannot apply stops downloading here. Only a single restore point may be larger.
const BACKLOG_BYTES_MAX: Knob<u64> =
    Knob::new("standby: bytes of the backlog", 4 << 30, &[32 << 10]);
/// A file takes at least so much.
const BLOCK_BYTES: u64 = 4 << 10;

/// The parts in the spool that are not applied yet.
#[derive(Default)]
pub(super) struct Backlog {
    /// The bytes of each, and whether it completes a restore point that this release can apply.
    parts: VecDeque<(u64, bool)>,
    pub(super) bytes: u64,
    /// Of the last part that was downloaded.
    end: Option<End>,
    pub(super) verdicts: Verdicts,
    /// The release that wrote a part of an unknown feature level.
    pub(super) later_release: Option<String>,
}

impl Backlog {
    pub(super) fn successor(&self) -> Option<&str> {
        self.end.as_ref()?.successor.as_deref()
    }

    pub(super) fn has_restore_point(&self) -> bool {
        self.parts.iter().any(|(_, completes)| *completes)
    }

    pub(super) fn pop(&mut self) {
        self.bytes -= self.parts.pop_front().map_or(0, |(bytes, _)| bytes);
        if self.parts.is_empty() {
            self.verdicts = Verdicts::default();
        }
    }
}

impl Standby {
    /// The number and checksum of the last part that it has.
    pub(super) fn last_part(&self) -> (u64, &str) {
        let (number, sum) = &self.position.part;
        self.backlog
            .end
            .as_ref()
            .map_or((*number, sum), |end| (end.number, &end.sum))
    }

    /// Loads the newest full copy, or the rest of the one that it has begun.
    pub(super) async fn load_copy<R: Runtime>(&mut self) -> Result<(), StandbyError> {
        let Self {
            archive,
            rows,
            position,
            ..
        } = self;
        let (mut copies, end) = (
            archive.copies().await?,
            archive.end().await?.unwrap_or_default(),
        );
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
            // A part of a copy that has expired is of no use, not even for a promotion.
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
        let take = move |_: u32, taken: Vec<(Vec<u8>, Bytes)>| {
            let rows = target.clone();
            R::disk(move || Ok(rows.take(taken)?))
        };
        read_rows_after(archive, copy, position.copy_parts, take, |number| {
            position.copy_parts = number;
            Ok(position.write(&*rows.state)?)
        })
        .await?;
        let end = end_of_copy(archive, copy).await?;
        (position.part, position.level) = ((end.number, end.sum.clone()), copy.level);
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

    /// Downloads the next parts. Returns whether the archive has no more. `lists`: makes sure of that.
    pub(super) async fn download(&mut self, lists: bool) -> Result<bool, StandbyError> {
        let mut listed = None;
        let limit = BACKLOG_BYTES_MAX
            .get()
            .min(self.backlog.bytes + STEP_BYTES.get());
        while self.backlog.bytes < limit
            || !(self.backlog.has_restore_point() || self.backlog.later_release.is_some())
        {
            let last = self.last_part().0;
            if let Some((part, stored)) = self.archive.part_of_any_level(last + 1).await? {
                self.check(&part)?;
                self.spool.put(&stored).await?;
                self.enqueue(&part, stored.bytes());
            } else if listed > Some(last) {
                return Err(StandbyError::Gap(last));
            } else if listed.is_some() || !lists {
                return Ok(true);
            } else {
                let newest = self.archive.last_number().await?;
                listed = Some(newest.ok_or_else(|| Problem::NoArchive(self.archive.path("")))?);
            }
        }
        Ok(false)
    }

    /// Checks that a part is the next one and can be read, and notes its verdicts.
    fn check(&mut self, part: &Object<End>) -> Result<(), StandbyError> {
        let ((last, sum), path) = (
            self.last_part(),
            self.archive.path_of_part(part.content.number),
        );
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

    fn enqueue(&mut self, part: &Object<End>, bytes: u64) {
        let (backlog, bytes) = (&mut self.backlog, bytes.max(BLOCK_BYTES));
        if part.level > features::NEWEST {
            backlog.later_release = Some(part.release.clone());
        }
        backlog.parts.push_back((
            bytes,
            part.content.is_complete && backlog.later_release.is_none(),
        ));
        backlog.bytes += bytes;
        backlog.end = Some(part.end());
        self.report();
    }
}
