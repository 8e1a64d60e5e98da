//! Copies a replica out of a damaged store into a new one. A replica that cannot be read whole keeps only an applied
//! position and is quarantined, so that its leader rebuilds it. Its log and its vote are not touched.
//!
//! The damage may include the applied position. Any earlier one will do from which the log goes on, since the rows are
//! replaced anyway: the copy that the last purge stored in the log, or none if nothing was purged.

use std::ops::Range;

use bytes::Bytes;
use mainstay_base::{Knob, sometimes};
use mainstay_storage::{LogStore, StateBatch, StateStore, StateView, StorageError};

use crate::offline;
use crate::state::install;
use crate::state::machine::StateRange;
use crate::wire::codec;

/// Rows are written to the new store in batches of about this size.
const BATCH_BYTES: Knob<usize> = Knob::new("salvage: bytes of a batch", 4 << 20, &[1, 4_096]);

/// The stores of a node whose state is damaged.
pub struct Salvage<'a> {
    /// The node's id.
    pub node: u64,
    /// Its log, which is only read.
    pub log: &'a dyn LogStore,
    /// The damaged state.
    pub old: &'a dyn StateView,
}

impl Salvage<'_> {
    /// Copies a group's rows from the damaged store into that of `new`. If any cannot be read, the replica keeps only
    /// an applied position and is quarantined, so that its leader rebuilds it. Returns whether that was necessary.
    ///
    /// # Errors
    /// If it is damaged and cannot be rebuilt, or the new store cannot be written.
    pub fn copy_group(&self, group: u32, new: &StateRange) -> Result<bool, StorageError> {
        // The flags come first: without them it is unknown whether the rows are those of a quarantine or of half an install.
        let damage = match self.copy_whole(new.store.as_ref(), install::keys_of(group))? {
            None => self.copy_whole(new.store.as_ref(), new.from.clone()..new.to.clone())?,
            damage_in_flags => damage_in_flags,
        };

        // A group without a log, such as one that no split has made yet, has no rows. The damage that its scan met is
        // in a block of a neighbouring group.
        let has_log = self.log.bounds(group)?.last.is_some();
        let Some(damage) = damage.filter(|_| has_log) else {
            return Ok(false);
        };

        // A rebuild needs a position from which the log goes on, and another voter to copy from.
        let refusal = |why: &str| {
            StorageError::Corrupt(format!(
                "group {group} cannot be rebuilt, since {why}: {damage}"
            ))
        };
        let position = self
            .position(group, new)?
            .ok_or_else(|| refusal("its applied position is lost"))?;
        // A dormant replica is no member any more, and needs no rows.
        if self.is_only_voter(group, &position)? && !install::is_dormant(group, new)? {
            return Err(refusal("no other node is a voter of it"));
        }

        let mut batch = StateBatch::new();
        batch.put(new.mark.clone(), position);
        new.store.write(batch)?;
        install::store_quarantine(group, new, &format!("its rows were damaged: {damage}"))
            .map(|()| true)
    }

    /// Copies all rows of a range, or none if one is damaged. Returns the description of the damage, if there is any.
    fn copy_whole(
        &self,
        new: &dyn StateStore,
        keys: Range<Vec<u8>>,
    ) -> Result<Option<String>, StorageError> {
        match copy(self.old, new, &keys) {
            Err(StorageError::Corrupt(what)) => {
                let mut batch = StateBatch::new();
                batch.delete_range(keys.start, keys.end);
                new.write(batch).map(|()| Some(what))
            }
            copied => copied.map(|()| None),
        }
    }

    /// The newest applied position that can be read, and from which the log goes on.
    fn position(&self, group: u32, range: &StateRange) -> Result<Option<Bytes>, StorageError> {
        // `range.mark` is the key of the applied position.
        let stored = match self.old.get(&range.mark) {
            Err(StorageError::Corrupt(_)) => None,
            read => read?,
        };
        if let Some(stored) = stored
            && self.log_goes_on_from(group, &stored)?
        {
            return Ok(Some(stored));
        }

        // Fall back to the position of the last purge, or to the very beginning if the log is whole.
        let bounds = self.log.bounds(group)?;
        sometimes!(
            bounds.purged.is_some(),
            "salvage: applied position taken from the log"
        );
        let earlier = bounds
            .purge_position
            .unwrap_or_else(|| codec::position(&codec::AppliedPosition::default()));
        Ok(self.log_goes_on_from(group, &earlier)?.then_some(earlier))
    }

    /// Whether the log has every entry after this position: it is the last purged entry, or one that the log still has.
    fn log_goes_on_from(&self, group: u32, position: &Bytes) -> Result<bool, StorageError> {
        let applied = codec::read_position(position.clone())?.applied;
        let purged = self
            .log
            .bounds(group)?
            .purge_mark
            .map(codec::read_log_id)
            .transpose()?;

        let Some(later) = applied.filter(|_| applied > purged) else {
            return Ok(applied == purged);
        };

        // The entry must have the same term too, or the position belongs to a log that was truncated since.
        let entry = self.log.entries(group, later.index..later.index + 1)?.pop();
        Ok(entry
            .map(|(_, entry)| codec::read_entry(entry))
            .transpose()?
            .is_some_and(|entry| entry.log_id == later))
    }

    /// Whether this node is the group's only voter, by the last membership in its log.
    fn is_only_voter(&self, group: u32, position: &Bytes) -> Result<bool, StorageError> {
        let mut last = position.clone();
        offline::replay(
            self.log,
            group,
            Some(position.clone()),
            &mut |_, position| {
                last = position;
                Ok(())
            },
        )?;

        let voters = offline::applied(Some(last))?.voters;
        Ok(matches!(voters[..], [(only, _)] if only == self.node))
    }
}

/// Copies a range of rows in batches. After an error, some of them may have been written.
fn copy(
    old: &dyn StateView,
    new: &dyn StateStore,
    keys: &Range<Vec<u8>>,
) -> Result<(), StorageError> {
    let mut batch = StateBatch::new();
    let mut bytes = 0;
    let mut written = Ok(());

    old.scan(&keys.start, &keys.end, &mut |key, value| {
        batch.put(key, Bytes::copy_from_slice(value));
        bytes += key.len() + value.len();
        if bytes >= BATCH_BYTES.get() {
            bytes = 0;
            written = new.write(std::mem::replace(&mut batch, StateBatch::new()));
        }
        written.is_ok()
    })?;

    written.and_then(|()| new.write(batch))
}
