//! A digest of the rows that a split moves, by which its copy is compared with the replicas of its source.
//!
//! The digest is the sum of the hashes of the rows (an incremental multiset hash). So a replica scans its rows once while
//! the slots are served, and then follows each write. At the freeze it has the digest at once, however large the shard is.
//!
//! It covers the rows that the source deletes afterwards. Those that belong to no slot go on changing after the freeze, and
//! so have no value that replicas could be compared by.
//!
//! The commit of a split stores the digest, so another hash function would need a feature level.

use std::sync::Arc;

use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_storage::{StateBatch, StateOp, StateView, StorageError};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::moving::{Section, Slots};
use crate::{Shard, corrupt};

/// After so many rows a scan checks whether its digest is still wanted.
const ROWS_BETWEEN_CHECKS: Knob<u64> =
    Knob::new("split: rows of a scan between checks", 1_024, &[8]);

/// What a digest is valid for. A digest of another generation needs another scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestGeneration {
    /// The session of the leader that copies.
    pub session: u64,
    /// Changes when a snapshot replaces the replica's rows, which bypasses the digest.
    pub installs: u64,
}

/// Names one digest of a shard for the caller that began it, who must scan for it and end it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DigestTicket(u64);

/// The digest that a shard keeps. It has one at a time.
#[derive(Default)]
pub(crate) struct SlotDigests {
    last_ticket: DigestTicket,
    running: Option<RunningDigest>,
}

struct RunningDigest {
    generation: DigestGeneration,
    rows: Arc<DigestedRows>,
    /// The sum of the changes by writes since the scan began. When the scan ends, the sum of its rows is added.
    sum: u64,
    is_scanned: bool,
}

/// The rows that a digest covers.
struct DigestedRows {
    slots: Slots,
    sections: Vec<Section>,
}

impl SlotDigests {
    /// The running digest, if it is this ticket's. None if that has ended, or another one has taken its place.
    fn of_ticket(&mut self, ticket: DigestTicket) -> Option<&mut RunningDigest> {
        let is_last = self.last_ticket == ticket;
        self.running.as_mut().filter(|_| is_last)
    }

    /// The ticket of the running digest, and what it covers.
    fn current(&self) -> Option<(DigestTicket, Arc<DigestedRows>)> {
        let running = self.running.as_ref()?;
        Some((self.last_ticket, Arc::clone(&running.rows)))
    }
}

impl Shard {
    /// Begins a digest of the rows in these slots, by which a split verifies its copy. It replaces a digest of another
    /// generation. Returns the ticket with which the caller must scan for it and end it, or None if the digest of this
    /// generation has begun already.
    ///
    /// # Errors
    /// If a slot's number is out of range.
    pub fn begin_slot_digest(
        &self,
        slots: (u32, u32),
        generation: DigestGeneration,
    ) -> Result<Option<DigestTicket>, StorageError> {
        let slots = Slots::of(slots.0, slots.1)?;
        let mut digests = lock(&self.slot_digests);
        let running = digests.running.as_ref();
        if running.is_some_and(|running| running.generation == generation) {
            return Ok(None);
        }

        digests.last_ticket.0 += 1;
        digests.running = Some(RunningDigest {
            generation,
            rows: Arc::new(DigestedRows {
                slots,
                sections: moved_sections(slots),
            }),
            sum: 0,
            is_scanned: false,
        });
        Ok(Some(digests.last_ticket))
    }

    /// Adds the hashes of all existing rows in the digest's slots to the digest. Writes during the scan add their own
    /// changes. Blocks, and returns early if the ticket's digest has been ended or replaced.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode. Then the digest never gets a value.
    pub fn scan_for_slot_digest(&self, ticket: DigestTicket) -> Result<(), StorageError> {
        // The view is taken between two writes, so that each write is either in it or in the sum.
        let write_lock = lock(&self.write_lock);
        let slots = {
            let mut digests = lock(&self.slot_digests);
            let Some(running) = digests.of_ticket(ticket) else {
                return Ok(());
            };
            running.sum = 0;
            running.rows.slots
        };
        let view = self.store().view();
        drop(write_lock);

        let mut sum = 0_u64;
        let mut rows = 0_u64;
        for section in moved_sections(slots) {
            self.scan_rows_in(&*view, &section.from, &section.to, &mut |key, value| {
                sum = sum.wrapping_add(hash_of_row(slots, key, value)?);
                rows += 1;
                Ok(!rows.is_multiple_of(ROWS_BETWEEN_CHECKS.get())
                    || self.keeps_slot_digest(ticket))
            })?;
            if !self.keeps_slot_digest(ticket) {
                return Ok(());
            }
        }

        if let Some(running) = lock(&self.slot_digests).of_ticket(ticket) {
            running.sum = running.sum.wrapping_add(sum);
            running.is_scanned = true;
        }
        Ok(())
    }

    /// The digest of the rows as they are now. None until the scan of this generation has ended.
    #[must_use]
    pub fn slot_digest(&self, generation: DigestGeneration) -> Option<u64> {
        let digests = lock(&self.slot_digests);
        let running = digests.running.as_ref()?;
        (running.generation == generation && running.is_scanned).then_some(running.sum)
    }

    /// Whether this ticket's digest is still running. False once it was ended or replaced, or has failed to follow a write.
    #[must_use]
    pub fn keeps_slot_digest(&self, ticket: DigestTicket) -> bool {
        lock(&self.slot_digests).of_ticket(ticket).is_some()
    }

    /// Ends a digest, so that writes no longer pay for it.
    pub fn end_slot_digest(&self, ticket: DigestTicket) {
        let mut digests = lock(&self.slot_digests);
        if digests.last_ticket == ticket {
            digests.running = None;
        }
    }

    /// Writes a batch that has each key once, and updates the digest of a running split, if there is one. The digest
    /// changes first, so a caller that sees the rows gets their digest. The caller holds the write lock.
    pub(crate) fn write_digested(&self, batch: StateBatch) -> Result<(), StorageError> {
        let current = lock(&self.slot_digests).current();
        let Some((ticket, rows)) = current else {
            return self.store().write(batch);
        };

        // After any error the digest is ended, and the next request for it begins another.
        match rows.change_by(self.store(), &batch, self.keys().number().len()) {
            Ok(change) => {
                if let Some(running) = lock(&self.slot_digests).of_ticket(ticket) {
                    running.sum = running.sum.wrapping_add(change);
                }
            }
            Err(_) => self.end_slot_digest(ticket),
        }

        let written = self.store().write(batch);
        if written.is_err() {
            self.end_slot_digest(ticket);
        }
        written
    }
}

impl DigestedRows {
    /// What a batch that is about to be written adds to the digest, which is the wrapping sum of the hashes of its
    /// rows. `prefix` is the length of the shard's number in keys.
    fn change_by(
        &self,
        store: &dyn StateView,
        batch: &StateBatch,
        prefix: usize,
    ) -> Result<u64, StorageError> {
        let mut change = 0_u64;
        for op in batch.ops() {
            let (whole_key, new_value) = match op {
                StateOp::Put(key, value) => (key, Some(value)),
                StateOp::Delete(key) => (key, None),
                StateOp::DeleteRange(..) => {
                    return Err(corrupt("a digest of slots", "a range was deleted"));
                }
            };
            let key = whole_key.get(prefix..).unwrap_or_default();
            if !self.sections.iter().any(|section| section.contains(key)) {
                continue;
            }

            if let Some(old_value) = store.get(whole_key)? {
                let old_hash = hash_of_row(self.slots, key, &old_value)?;
                change = change.wrapping_sub(old_hash);
            }
            if let Some(new_value) = new_value {
                let new_hash = hash_of_row(self.slots, key, new_value)?;
                change = change.wrapping_add(new_hash);
            }
        }
        Ok(change)
    }
}

/// The sections in which the source loses rows.
fn moved_sections(slots: Slots) -> Vec<Section> {
    let sections = slots.sections().into_iter();
    sections.filter(|section| section.is_exact).collect()
}

/// What a row of such a section adds to the digest: nothing if it is of another slot.
fn hash_of_row(slots: Slots, key: &[u8], value: &[u8]) -> Result<u64, StorageError> {
    if !slots.has(key, value)? {
        return Ok(0);
    }
    Ok(xxh3_64_with_seed(value, xxh3_64(key)))
}
