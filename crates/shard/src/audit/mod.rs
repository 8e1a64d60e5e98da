//! Reads all rows of a shard that nobody changes, and compares them with each other: histories with their runs, tasks and timers with what
//! waits for them, lists with what they list. For the data of a stopped node, and for tests.
//!
//! It goes through the rows in the order of their keys and looks up what they belong to, so its memory does not grow with the shard.

mod decoding;
mod indexes;
mod repair;
mod runs;

use std::collections::BTreeSet;

use bytes::Bytes;
use mainstay_base::{SLOT_COUNT, Slot};
use mainstay_engine::{EntityKey, Row};
use mainstay_storage::StorageError;

use crate::keys::after;
use crate::{Shard, corrupt};

/// Problems of one shard that are kept as text. The others are counted.
const KEPT_MAX: usize = 20;
/// Workflows whose rows cannot be read that are named.
pub const DAMAGED_MAX: usize = 100;

/// What a problem is about, which decides what can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum About {
    /// Rows that cannot be read, or mean nothing.
    Rows,
    /// A history that is not that of its run.
    History,
    /// A task, timer, message or other row that open work needs is missing, or nobody waits for it.
    Work,
    /// What lists, counts and filters are made from; it can be made again.
    Lists,
    /// The start of a child is lost. [`crate::find_lost_messages`] finds that too, with a remedy.
    Messages,
}

/// What an audit found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audit {
    /// Rows that were read.
    pub rows: u64,
    /// Runs that are open, and that are closed.
    pub open: u64,
    /// Closed runs.
    pub closed: u64,
    /// The first problems, in sentences.
    pub problems: Vec<(About, String)>,
    /// How many there are of each kind, by [`About`].
    pub counts: [u64; 5],
    /// Workflows, by namespace id and workflow id, of which something cannot be read: the first [`DAMAGED_MAX`].
    pub damaged: BTreeSet<(String, String)>,
}

impl Audit {
    fn add(&mut self, about: About, text: String) {
        // A damaged block is met again and again.
        if self.problems.iter().any(|(_, known)| *known == text) {
            return;
        }
        self.counts[about as usize] += 1;
        if self.problems.len() < KEPT_MAX {
            self.problems.push((about, text));
        }
    }
}

impl Audit {
    /// Drops the problems of these kinds.
    pub fn forget(&mut self, kinds: &[About]) {
        self.problems.retain(|(about, _)| !kinds.contains(about));
        kinds
            .iter()
            .for_each(|about| self.counts[*about as usize] = 0);
    }
}

/// An audit under way.
struct Auditor<'a> {
    shard: &'a Shard,
    found: Audit,
    /// Slots in which entities have rows that cannot be read.
    damaged_slots: BTreeSet<u16>,
    /// Their records do not say when their timers are due, so only the numbers are compared.
    closed_jobs: u64,
    /// Is told the number of rows now and then.
    progress: &'a mut dyn FnMut(u64),
}

impl Auditor<'_> {
    fn count(&mut self) {
        self.found.rows += 1;
        if self.found.rows.is_multiple_of(1_000) {
            (self.progress)(self.found.rows);
        }
    }

    /// Notes what could not be read.
    fn read(&mut self, done: Result<(), StorageError>) {
        if let Err(error) = done {
            self.found.add(About::Rows, error.to_string());
        }
    }
}

impl Shard {
    /// Reads and compares all rows of the shard. In the middle of a split there are rows that belong to nobody yet, so then they are only
    /// read.
    pub fn audit(&self, progress: &mut dyn FnMut(u64)) -> Audit {
        let mut auditor = Auditor {
            shard: self,
            found: Audit::default(),
            damaged_slots: BTreeSet::new(),
            closed_jobs: 0,
            progress,
        };
        runs::check(&mut auditor);
        indexes::check(&mut auditor);
        decoding::check(&mut auditor);
        if !self.serving().is_ok_and(|serving| !serving.is_splitting()) {
            auditor
                .found
                .forget(&[About::History, About::Work, About::Lists, About::Messages]);
        } else if auditor.found.counts[About::Rows as usize] > 0 {
            // What cannot be read is missing in the lists, too.
            auditor.found.forget(&[About::Lists]);
        }
        auditor.found
    }

    /// Visits every row of every entity.
    ///
    /// # Errors
    /// If the store fails, or a key is none that this shard can have written.
    pub fn rows(&self, visit: &mut dyn FnMut(EntityKey, Row, Bytes)) -> Result<(), StorageError> {
        let from = self.keys().entities();
        self.rows_between(&from, &after(&from), visit)
    }

    /// Visits every row of one entity.
    ///
    /// # Errors
    /// As [`Shard::rows`].
    pub fn rows_of(
        &self,
        entity: &EntityKey,
        visit: &mut dyn FnMut(Row),
    ) -> Result<(), StorageError> {
        let from = self.keys().entity(entity);
        self.rows_between(&from, &after(&from), &mut |_, row, _| visit(row))
    }

    fn rows_between(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(EntityKey, Row, Bytes),
    ) -> Result<(), StorageError> {
        let mut failed = None;
        self.store().scan(
            from,
            to,
            &mut |key, value| match self.keys().read_row(key) {
                Some((entity, row)) => {
                    visit(entity, row, Bytes::copy_from_slice(value));
                    true
                }
                None => {
                    failed = Some(corrupt("a key of an entity", format!("{key:02x?}")));
                    false
                }
            },
        )?;
        failed.map_or(Ok(()), Err)
    }

    /// As [`Shard::rows`], but goes on behind what cannot be read, with the next slot. Answers the failures and their slots.
    fn readable_rows(
        &self,
        visit: &mut dyn FnMut(EntityKey, Row, Bytes),
    ) -> (Vec<StorageError>, BTreeSet<u16>) {
        let prefix = self.keys().entities();
        let (mut slot, mut failures, mut slots) = (0, Vec::new(), BTreeSet::new());
        while slot < SLOT_COUNT {
            let from = [prefix.as_slice(), &slot.to_be_bytes()].concat();
            let read = self.rows_between(&from, &after(&prefix), &mut |entity, row, value| {
                slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
                visit(entity, row, value);
            });
            let Err(error) = read else { break };
            if failures.last() != Some(&error) {
                failures.push(error);
            }
            slots.insert(slot);
            slot += 1;
        }
        (failures, slots)
    }
}
