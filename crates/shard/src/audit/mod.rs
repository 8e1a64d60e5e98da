//! Checks the consistency of a shard that is not being changed: the data of a stopped node, or a
//! test's. It compares histories with their runs, tasks and timers with what waits for them, and
//! lists with what they list.
//!
//! It reads the rows in the order of their keys and looks up what each belongs to, so its memory
//! does not grow with the shard.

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

/// How many problems of one shard are kept as text. Further ones are only counted.
const PROBLEM_TEXTS_MAX: usize = 20;
/// The most workflows with unreadable rows that an audit names.
pub const DAMAGED_MAX: usize = 100;

/// The kind of a problem, which decides how it can be repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum About {
    /// Rows cannot be read or decoded, or belong to nothing.
    Rows,
    /// A run's history or rows disagree with its record.
    History,
    /// A task, timer, message or other row that open work needs is missing, or nothing waits for it.
    Work,
    /// The rows behind lists, counts and filters are wrong. They can be rebuilt.
    Lists,
    /// The start of a child is lost. [`crate::find_lost_messages`] finds that too, with a remedy.
    Messages,
}

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audit {
    /// How many rows were read.
    pub rows: u64,
    /// How many runs are open.
    pub open: u64,
    /// How many runs are closed.
    pub closed: u64,
    /// The first problems, each as a sentence for the operator.
    pub problems: Vec<(About, String)>,
    /// How many problems there are of each kind, indexed by [`About`].
    pub counts: [u64; 5],
    /// The namespace id and workflow id of the first [`DAMAGED_MAX`] workflows with unreadable rows.
    pub damaged: BTreeSet<(String, String)>,
}

impl Audit {
    /// Records a problem, unless one with the same text is already listed.
    fn add(&mut self, about: About, text: String) {
        // Several scans may fail at the same damaged block.
        if self.problems.iter().any(|(_, listed)| *listed == text) {
            return;
        }

        self.counts[about as usize] += 1;
        if self.problems.len() < PROBLEM_TEXTS_MAX {
            self.problems.push((about, text));
        }
    }

    /// Drops the problems of these kinds.
    pub fn forget(&mut self, kinds: &[About]) {
        self.problems.retain(|(about, _)| !kinds.contains(about));
        for about in kinds {
            self.counts[*about as usize] = 0;
        }
    }
}

/// The state of an audit in progress.
struct Auditor<'a> {
    shard: &'a Shard,
    report: Audit,
    /// The slots at which the scan of entities failed.
    damaged_slots: BTreeSet<u16>,
    /// How many batch jobs have closed. Their records do not say when their retention timers are
    /// due, so only the numbers of jobs and of timers are compared.
    closed_jobs: u64,
    /// Called with the number of rows read, after every thousand.
    progress: &'a mut dyn FnMut(u64),
}

impl Auditor<'_> {
    fn count_row(&mut self) {
        self.report.rows += 1;
        if self.report.rows.is_multiple_of(1_000) {
            (self.progress)(self.report.rows);
        }
    }

    /// Records a problem if a read has failed.
    fn check_read(&mut self, result: Result<(), StorageError>) {
        if let Err(error) = result {
            self.add_read_error(&error);
        }
    }

    fn add_read_error(&mut self, error: &StorageError) {
        self.report.add(About::Rows, error.to_string());
    }
}

/// What reading all entities' rows has failed at.
#[derive(Default)]
struct ReadFailures {
    errors: Vec<StorageError>,
    /// For each failure, the slot in which the scan was last. The damage is in it or after it.
    slots: BTreeSet<u16>,
}

impl Shard {
    /// Reads all rows of the shard, and checks them against each other.
    ///
    /// During a split some rows lack their counterparts, so then only problems of the kind [`About::Rows`], such as
    /// unreadable rows, are reported.
    pub fn audit(&self, progress: &mut dyn FnMut(u64)) -> Audit {
        let mut auditor = Auditor {
            shard: self,
            report: Audit::default(),
            damaged_slots: BTreeSet::new(),
            closed_jobs: 0,
            progress,
        };
        // The check of indexes uses what the check of runs has counted.
        runs::check(&mut auditor);
        indexes::check(&mut auditor);
        decoding::check(&mut auditor);

        let mut report = auditor.report;
        let may_be_splitting = self.serving().map_or(true, |slots| slots.is_splitting());
        if may_be_splitting {
            report.forget(&[About::History, About::Work, About::Lists, About::Messages]);
        } else if report.counts[About::Rows as usize] > 0 {
            // Unreadable runs would be reported again, as mistakes of the lists.
            report.forget(&[About::Lists]);
        }
        report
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

    /// Visits the rows of entities whose keys are in `from..to`.
    fn rows_between(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(EntityKey, Row, Bytes),
    ) -> Result<(), StorageError> {
        let mut failure = None;
        self.store().scan(from, to, &mut |key, value| {
            let Some((entity, row)) = self.keys().read_row(key) else {
                failure = Some(corrupt("a key of an entity", format!("{key:02x?}")));
                return false;
            };
            visit(entity, row, Bytes::copy_from_slice(value));
            true
        })?;
        failure.map_or(Ok(()), Err)
    }

    /// Visits the rows of all entities like [`Shard::rows`], but after a failure it resumes at the next slot (hash
    /// bucket of workflow ids). Returns the errors, and the slots in which they occurred.
    fn readable_rows(&self, visit: &mut dyn FnMut(EntityKey, Row, Bytes)) -> ReadFailures {
        let prefix = self.keys().entities();
        let mut failures = ReadFailures::default();

        let mut slot = 0;
        while slot < SLOT_COUNT {
            let from = [prefix.as_slice(), &slot.to_be_bytes()].concat();
            let result = self.rows_between(&from, &after(&prefix), &mut |entity, row, value| {
                slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
                visit(entity, row, value);
            });
            let Err(error) = result else {
                break;
            };

            // Scans from several slots may run into the same damage.
            if failures.errors.last() != Some(&error) {
                failures.errors.push(error);
            }
            failures.slots.insert(slot);
            slot += 1;
        }
        failures
    }
}
