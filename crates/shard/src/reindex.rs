//! Builds the index of lists for a shard whose rows were written before there was one. This happens
//! once, when the shard is opened at the first feature level.
//!
//! The index counts as missing if runs are listed but there are no counters. It also does if the
//! newest closed run of a namespace lacks a posting, because an earlier server wrote fewer kinds.
//! Counters and those runs' postings are written last, so a build that a crash interrupts begins
//! anew. The rows are those that apply would have written, so replicas agree either way.
//!
//! From [`features::ROWS_COME_FROM_ENTRIES`] on, only log entries change rows. No index can be
//! missing then: a node that knows this level has opened the shard at the level before, and a state
//! from another replica comes with its index. A damaged index is found when replicas are compared.
//! An index that a later release adds must be built by entries, some rows at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::record::VisibilityRecord;
use mainstay_base::{Knob, features};
use mainstay_storage::{StateBatch, StateView, StorageError};
use mainstay_visibility::index::is_counted;
use prost::Message;

use crate::index::ListSpace;
use crate::keys::after;
use crate::{Shard, corrupt, listed};

/// The postings of this many rows are written in one batch.
const ROWS_PER_BATCH: Knob<usize> = Knob::new("reindex: rows of a batch", 1_000, &[1, 3]);

impl Shard {
    /// Builds the index of lists if it is missing, as in a shard that was written before there was one. It consists of
    /// postings (index entries of values) and counters of runs by status. Returns how many rows it has indexed. This
    /// call blocks.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn complete_index(&self) -> Result<usize, StorageError> {
        let view = self.store().view();
        if self.level()? >= features::ROWS_COME_FROM_ENTRIES
            || !self.is_index_missing(view.as_ref())?
        {
            return Ok(0);
        }

        let mut row_count = 0;
        let mut counters = BTreeMap::new();
        let mut batch = StateBatch::new();
        // This batch has the rows by which `is_index_missing` decides, and is written last.
        let mut final_batch = StateBatch::new();
        let mut last_closed_namespace = None;

        self.visit_counted(view.as_ref(), &mut |row| {
            // Rows come by namespace, and newest first within each list.
            let is_newest_closed = ListSpace::of(row) == ListSpace::Closed
                && last_closed_namespace.as_ref() != Some(&row.namespace_id);
            let target_batch = if is_newest_closed {
                last_closed_namespace = Some(row.namespace_id.clone());
                &mut final_batch
            } else {
                &mut batch
            };
            for key in listed::posting_keys(self.keys(), row) {
                target_batch.put(key, Bytes::new());
            }

            let counter_key = listed::counter(self.keys(), row)?;
            *counters.entry(counter_key).or_insert(0i64) += 1;

            row_count += 1;
            if row_count % ROWS_PER_BATCH.get() == 0 {
                self.store().write(std::mem::take(&mut batch))?;
            }
            Ok(true)
        })?;

        for (key, count) in counters {
            final_batch.put(key, Bytes::copy_from_slice(&count.to_be_bytes()));
        }
        self.store().write(batch)?;
        self.store().write(final_batch)?;
        Ok(row_count)
    }

    /// Whether the index must be built: runs are listed without any counter, or postings are missing.
    fn is_index_missing(&self, view: &dyn StateView) -> Result<bool, StorageError> {
        let prefix = self.keys().all_counters();
        let mut has_counters = false;
        view.scan(&prefix, &after(&prefix), &mut |_, _| {
            has_counters = true;
            false
        })?;
        if has_counters {
            return self.are_postings_missing(view);
        }

        let mut has_runs = false;
        self.visit_counted(view, &mut |_| {
            has_runs = true;
            Ok(false)
        })?;
        Ok(has_runs)
    }

    /// Whether the newest closed run of any namespace lacks a posting (an index entry of one of its values). Those
    /// postings are written last, so this shows an unfinished or outdated index.
    fn are_postings_missing(&self, view: &dyn StateView) -> Result<bool, StorageError> {
        let mut namespace_ids = Vec::new();
        self.namespaces(&mut |namespace| {
            namespace_ids.push(namespace.id);
            true
        })?;

        for namespace_id in namespace_ids {
            let mut newest = None;
            self.list(&namespace_id, ListSpace::Closed, None, &mut |row| {
                if is_counted(&row) {
                    newest = Some(row);
                }
                newest.is_none()
            })?;
            let Some(newest) = newest else {
                continue;
            };

            for key in listed::posting_keys(self.keys(), &newest) {
                if view.get(&key)?.is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Visits the list rows that have postings and counters, until `visit` returns false or fails.
    fn visit_counted(
        &self,
        view: &dyn StateView,
        visit: &mut dyn FnMut(&VisibilityRecord) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let prefix = self.keys().lists();
        let mut failure = None;

        view.scan(&prefix, &after(&prefix), &mut |_, value| {
            let result = match VisibilityRecord::decode(value) {
                Ok(row) if is_counted(&row) => visit(&row),
                Ok(_) => Ok(true),
                Err(error) => Err(corrupt("a list row", error)),
            };
            result.unwrap_or_else(|error| {
                failure = Some(error);
                false
            })
        })?;

        failure.map_or(Ok(()), Err)
    }
}
