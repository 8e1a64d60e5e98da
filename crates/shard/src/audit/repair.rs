//! Offline repair, which changes the rows of a shard outside its log.
//!
//! It is only for a stopped node that has no other replicas, since those would differ for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::record::{ListSpace as Space, RunDetails, RunRecord, VisibilityRecord};
use mainstay_base::{RunId, SLOT_COUNT, Slot};
use mainstay_engine::{EntityKey, Table, details_row, listed_run};
use mainstay_storage::{StateBatch, StateStore, StorageError};

use crate::keys::after;
use crate::overlay::Overlay;
use crate::{METADATA_GROUP, Shard, decode, listed};

/// How many rows are written in one batch.
const ROWS_PER_BATCH: usize = 500;

impl Shard {
    /// Rebuilds the lists with their indexes and counters from the runs, and returns how many rows
    /// are listed. If it is interrupted, it must be run again. This call blocks.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn rebuild_lists(&self) -> Result<u64, StorageError> {
        self.delete_list_indexes()?;

        // The rows of other entities than workflows are not rebuilt, only indexed again.
        let other_rows = self.delete_stale_list_rows()?;
        self.write_list_rows(&other_rows)?;
        let run_count = self.list_all_runs()?;

        self.store().flush()?;
        Ok(other_rows.len() as u64 + run_count)
    }

    /// Deletes all pointers, postings and counters of lists. The list rows themselves stay.
    fn delete_list_indexes(&self) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        for (prefix, _) in self.keys().of_lists() {
            batch.delete_range(prefix.clone(), after(&prefix));
        }
        let counters = self.keys().all_counters();
        batch.delete_range(counters.clone(), after(&counters));
        self.store().write(batch)
    }

    /// Deletes the list rows of workflow runs that do not exist, or that belong under another key.
    /// Returns the rows of all other entities, such as schedules and batch jobs.
    fn delete_stale_list_rows(&self) -> Result<Vec<VisibilityRecord>, StorageError> {
        let mut other_rows = Vec::new();
        let mut deletions = StateBatch::new();
        let mut check_row = |key: &[u8], value: &[u8]| -> Result<(), StorageError> {
            let row: VisibilityRecord = decode("a list row", value)?;
            if row.space() != Space::Unspecified {
                // These are taken to be few enough to hold in memory.
                other_rows.push(row);
                return Ok(());
            }

            let rebuilt = self.rebuild_list_row(&row)?;
            if rebuilt.is_none_or(|rebuilt| self.keys().list_row(&rebuilt) != key) {
                deletions.delete(key);
            }
            Ok(())
        };

        let prefix = self.keys().lists();
        let mut result = Ok(());
        self.store()
            .scan(&prefix, &after(&prefix), &mut |key, value| {
                result = check_row(key, value);
                result.is_ok()
            })?;
        result?;

        self.store().write(deletions)?;
        Ok(other_rows)
    }

    /// Writes the list row of every run of a workflow, and returns how many there are.
    fn list_all_runs(&self) -> Result<u64, StorageError> {
        let mut run_count = 0;
        let mut pending_rows = Vec::new();
        let mut list_run =
            |entity: &EntityKey, run: RunId, value: &[u8]| -> Result<(), StorageError> {
                let record: RunRecord = decode("a run", value)?;
                pending_rows.push(self.list_row_of_run(entity, run, record)?);
                run_count += 1;

                if pending_rows.len() >= ROWS_PER_BATCH {
                    self.write_list_rows(&pending_rows)?;
                    pending_rows.clear();
                }
                Ok(())
            };

        // This scan cannot be stopped, so after an error the remaining rows are skipped.
        let mut result = Ok(());
        self.rows(&mut |entity, row, value| {
            if result.is_ok()
                && row.table == Table::Run
                && let Some(run) = row.run
            {
                result = list_run(&entity, run, &value);
            }
        })?;
        result?;

        self.write_list_rows(&pending_rows)?;
        Ok(run_count)
    }

    /// Writes list rows with their pointers, postings and counters, in one batch.
    fn write_list_rows(&self, rows: &[VisibilityRecord]) -> Result<(), StorageError> {
        let mut overlay = Overlay::new(self.keys(), self.store());
        for row in rows {
            listed::put(&mut overlay, row)?;
        }
        self.store().write(overlay.into_batch())
    }

    /// Builds a list row anew from the run that it names. `None` if there is no such run.
    fn rebuild_list_row(
        &self,
        row: &VisibilityRecord,
    ) -> Result<Option<VisibilityRecord>, StorageError> {
        let entity = EntityKey {
            namespace_id: row.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
        };
        let Ok(run) = row.run_id.parse() else {
            return Ok(None);
        };
        let Some(record) = self.run(&entity, run)? else {
            return Ok(None);
        };

        self.list_row_of_run(&entity, run, record).map(Some)
    }

    /// Builds the list row of a run from its record and details.
    fn list_row_of_run(
        &self,
        entity: &EntityKey,
        run: RunId,
        record: RunRecord,
    ) -> Result<VisibilityRecord, StorageError> {
        let details: Option<RunDetails> = self.record(entity, &details_row(run))?;
        let mut row = listed_run(entity, record, details.unwrap_or_default());
        row.has_indexed_lists = self.level()? >= mainstay_base::features::LISTS_IN_ANY_ATTRIBUTE
            && mainstay_engine::search_attributes::has_list_in_single_type(&row);

        // Messages from other workflows can cause transitions of a closed run, but lists show the
        // count as it was at the close. Only the old list row still has that.
        if let Some(value) = self.store().get(&self.keys().list_row(&row))? {
            let old_row: VisibilityRecord = decode("a list row", &value)?;
            row.state_transition_count = old_row.state_transition_count;
            // The other replicas have the postings that the old row had.
            row.has_indexed_lists = old_row.has_indexed_lists;
        }
        Ok(row)
    }

    /// Deletes an entity: its runs with their histories, and its tasks, timers and list rows. The
    /// entity's own rows need not be readable. This call blocks.
    ///
    /// # Errors
    /// If the store fails or holds other bytes that do not decode.
    pub fn drop_entity(&self, entity: &EntityKey) -> Result<(), StorageError> {
        let mut overlay = Overlay::new(self.keys(), self.store());
        for key in self.task_and_timer_keys(entity)? {
            overlay.delete(key);
        }

        for run_id in self.listed_run_ids(entity)? {
            let row = VisibilityRecord {
                namespace_id: entity.namespace_id.clone(),
                workflow_id: entity.workflow_id.clone(),
                run_id,
                ..VisibilityRecord::default()
            };
            listed::remove(&mut overlay, &row)?;
        }
        // Schedules, batch jobs and standalone runs are not in the index by workflow id, so their lists are scanned.
        listed::remove_unindexed(&mut overlay, entity)?;

        let mut batch = overlay.into_batch();
        let prefix = self.keys().entity(entity);
        batch.delete_range(prefix.clone(), after(&prefix));
        self.store().write(batch)?;
        self.store().flush()
    }

    /// The keys of an entity's tasks and timers. It scans those of the whole shard, so that it needs
    /// none of the entity's rows.
    fn task_and_timer_keys(&self, entity: &EntityKey) -> Result<Vec<Vec<u8>>, StorageError> {
        let keys = self.keys();
        let is_of_entity = |namespace_id: &str, workflow_id: &str| {
            namespace_id == entity.namespace_id && workflow_id == entity.workflow_id
        };

        let mut row_keys = Vec::new();
        self.tasks(&mut |row| {
            if is_of_entity(&row.namespace_id, &row.workflow_id) {
                row_keys.push(keys.task(&row));
            }
            true
        })?;
        self.timers_from(i64::MIN, &mut |row| {
            if is_of_entity(&row.namespace_id, &row.workflow_id) {
                row_keys.push(keys.timer(&row));
            }
            true
        })?;
        Ok(row_keys)
    }

    /// The ids of a workflow's listed runs, from the index by workflow id.
    fn listed_run_ids(&self, entity: &EntityKey) -> Result<Vec<String>, StorageError> {
        let prefix = self
            .keys()
            .listed_by_workflow(&entity.namespace_id, &entity.workflow_id);

        let mut run_ids = Vec::new();
        self.store().scan(&prefix, &after(&prefix), &mut |key, _| {
            if let Some(id_bytes) = key.get(prefix.len()..)
                && let Ok(run_id) = String::from_utf8(id_bytes.to_vec())
            {
                run_ids.push(run_id);
            }
            true
        })?;
        Ok(run_ids)
    }

    /// Copies the shard's rows into another state store, and rebuilds its lists there. Returns how
    /// many rows were copied. This call blocks.
    ///
    /// Unreadable rows of entities are left out, so the caller must drop those entities from the
    /// copy. All other rows must be readable.
    ///
    /// # Errors
    /// If a row of no entity cannot be read, or the other store fails.
    pub fn salvage(&self, into: &Arc<dyn StateStore>) -> Result<u64, StorageError> {
        let mut progress = CopyProgress::default();
        for (from, to) in self.keys().originals() {
            self.copy(&from, &to, into.as_ref(), &mut progress)?;
        }

        // The scan skips the rest of a damaged slot, so its other entities are copied one by one.
        let interrupted_slots = self.copy_entities(into.as_ref(), &mut progress)?;
        for entity in self.skipped_entities(&interrupted_slots)? {
            let prefix = self.keys().entity(&entity);
            match self.copy(&prefix, &after(&prefix), into.as_ref(), &mut progress) {
                Ok(()) | Err(StorageError::Corrupt(_)) => {}
                Err(error) => return Err(error),
            }
        }

        Self::new(self.keys().0, Arc::clone(into)).rebuild_lists()?;
        Ok(progress.rows)
    }

    /// Copies the rows of all entities, and resumes at the next slot (hash bucket of workflow ids) when it meets
    /// damage. Returns the slots at which it was interrupted, each with the key that it had reached.
    fn copy_entities(
        &self,
        into: &dyn StateStore,
        progress: &mut CopyProgress,
    ) -> Result<BTreeMap<u16, Vec<u8>>, StorageError> {
        let prefix = self.keys().entities();
        let end = after(&prefix);
        let mut interrupted_slots = BTreeMap::new();

        let mut slot = 0;
        while slot < SLOT_COUNT {
            let from = [prefix.as_slice(), &slot.to_be_bytes()].concat();
            match self.copy(&from, &end, into, progress) {
                Ok(()) => break,
                Err(StorageError::Corrupt(_)) => {}
                Err(error) => return Err(error),
            }

            // The last key that was copied tells the slot, unless no entity was copied yet.
            let last_slot = progress
                .last_key
                .strip_prefix(prefix.as_slice())
                .and_then(|rest| rest.first_chunk::<2>());
            let reached_key = match last_slot {
                Some(last_slot) => {
                    slot = slot.max(u16::from_be_bytes(*last_slot));
                    progress.last_key.clone()
                }
                None => from,
            };
            interrupted_slots.insert(slot, reached_key);
            slot += 1;
        }
        Ok(interrupted_slots)
    }

    /// The entities that a copy has skipped because of damage. `interrupted_slots` has the slots (hash buckets of
    /// workflow ids) in which it met damage, each with the key that it had reached. The entities after that key were
    /// skipped.
    ///
    /// A scan cannot get past damage to find them. But lists name most entities, timers name the
    /// deleted schedules, and namespaces name those with the settings of task queues.
    fn skipped_entities(
        &self,
        interrupted_slots: &BTreeMap<u16, Vec<u8>>,
    ) -> Result<BTreeSet<EntityKey>, StorageError> {
        let mut skipped = BTreeSet::new();
        let mut add_if_skipped = |entity: EntityKey| {
            let slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
            if let Some(reached_key) = interrupted_slots.get(&slot)
                && self.keys().entity(&entity) > *reached_key
            {
                skipped.insert(entity);
            }
        };

        let lists = self.keys().lists();
        self.records("a list row", &lists, &after(&lists), &mut |row| {
            add_if_skipped(listed::entity_of(&row));
            true
        })?;
        self.timers_from(i64::MIN, &mut |row| {
            add_if_skipped(EntityKey {
                namespace_id: row.namespace_id,
                workflow_id: row.workflow_id,
            });
            true
        })?;
        for entity in self.queue_settings_entities()? {
            add_if_skipped(entity);
        }
        Ok(skipped)
    }

    /// The entities that hold the settings of task queues: one for each namespace, with an empty
    /// workflow id. They exist only in the metadata group.
    fn queue_settings_entities(&self) -> Result<Vec<EntityKey>, StorageError> {
        let mut entities = Vec::new();
        if self.keys().0 == METADATA_GROUP {
            self.namespaces(&mut |namespace| {
                entities.push(EntityKey {
                    namespace_id: namespace.id,
                    workflow_id: String::new(),
                });
                true
            })?;
        }
        Ok(entities)
    }

    /// The ids of the namespaces of which [`Shard::salvage`] may leave out settings of task queues.
    ///
    /// # Errors
    /// If the namespaces cannot be read.
    pub fn damaged_queue_settings(&self) -> Result<Vec<String>, StorageError> {
        let damaged = self
            .queue_settings_entities()?
            .into_iter()
            .filter(|entity| self.rows_of(entity, &mut |_| {}).is_err());
        Ok(damaged.map(|entity| entity.namespace_id).collect())
    }

    /// Whether all rows are readable that [`Shard::salvage`] cannot leave out or rebuild.
    #[must_use]
    pub fn can_be_salvaged(&self) -> bool {
        self.keys()
            .originals()
            .iter()
            .all(|(from, to)| self.is_readable(from, to))
    }

    /// Whether all rows can be read.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        let (from, to) = self.keys().whole();
        self.is_readable(&from, &to)
    }

    fn is_readable(&self, from: &[u8], to: &[u8]) -> bool {
        self.store().scan(from, to, &mut |_, _| true).is_ok()
    }

    /// Copies the rows in `from..to` to another store. If the scan fails, the rows before the
    /// failure are still written.
    fn copy(
        &self,
        from: &[u8],
        to: &[u8],
        into: &dyn StateStore,
        progress: &mut CopyProgress,
    ) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        let mut write_result = Ok(());
        let scan_result = self.store().scan(from, to, &mut |key, value| {
            progress.rows += 1;
            progress.last_key.clear();
            progress.last_key.extend_from_slice(key);

            batch.put(key, Bytes::copy_from_slice(value));
            if batch.ops().len() >= ROWS_PER_BATCH {
                write_result = into.write(std::mem::take(&mut batch));
            }
            write_result.is_ok()
        });

        write_result?;
        into.write(batch)?;
        scan_result
    }
}

/// What was copied so far.
#[derive(Default)]
struct CopyProgress {
    rows: u64,
    /// The key of the last row that was copied.
    last_key: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use mainstay_api::log::{Command, Entry, PutNamespace, StartWorkflow, command::Op};
    use mainstay_api::record::NamespaceRecord;
    use mainstay_api::temporal::taskqueue::v1::TaskQueue;
    use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
    use mainstay_storage::{MemoryState, StateView};
    use prost::Message;

    use super::*;

    /// A state in which a scan fails when it comes to a key with this prefix.
    struct DamagedState(Arc<MemoryState>, Vec<u8>);

    impl StateView for DamagedState {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
            self.0.get(key)
        }

        fn scan(
            &self,
            from: &[u8],
            to: &[u8],
            visit: mainstay_storage::Visit<'_>,
        ) -> Result<(), StorageError> {
            let mut is_damaged = false;
            self.0.scan(from, to, &mut |key, value| {
                is_damaged = key.starts_with(&self.1);
                !is_damaged && visit(key, value)
            })?;
            if is_damaged {
                Err(crate::corrupt("a block", "checksum mismatch"))
            } else {
                Ok(())
            }
        }

        fn scan_reverse(
            &self,
            from: &[u8],
            to: &[u8],
            visit: mainstay_storage::Visit<'_>,
        ) -> Result<(), StorageError> {
            self.0.scan_reverse(from, to, visit)
        }
    }

    impl StateStore for DamagedState {
        fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
            self.0.write(batch)
        }

        fn flush(&self) -> Result<(), StorageError> {
            self.0.flush()
        }

        fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
            self.0.get_persisted(key)
        }

        fn view(&self) -> Box<dyn StateView + '_> {
            self.0.view()
        }

        fn usage(&self) -> Result<mainstay_storage::Usage, StorageError> {
            self.0.usage()
        }

        fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
            self.0.export()
        }
    }

    fn with_workflows(ids: &[String]) -> Arc<MemoryState> {
        let namespace = NamespaceRecord {
            id: "n".into(),
            name: "default".into(),
            revision: 1,
            ..Default::default()
        };
        let starts = ids.iter().map(|id| {
            let task_queue = Some(TaskQueue {
                name: "q".into(),
                ..TaskQueue::default()
            });
            let request = StartWorkflowExecutionRequest {
                workflow_id: id.clone(),
                task_queue,
                ..Default::default()
            };
            (
                id.clone(),
                Op::StartWorkflow(StartWorkflow {
                    request: Some(request),
                }),
            )
        });
        let ops = [(
            String::new(),
            Op::PutNamespace(PutNamespace {
                namespace: Some(namespace),
            }),
        )]
        .into_iter();
        let entries = (1..)
            .zip(ops.chain(starts))
            .map(|(index, (workflow_id, op))| {
                let command = Some(Command {
                    namespace_id: "n".into(),
                    workflow_id,
                    op: Some(op),
                    ..Command::default()
                });
                let entry = Entry {
                    now_ns: 10,
                    seed_low: index,
                    version: 1,
                    command,
                    ..Entry::default()
                };
                (index, entry.encode_to_vec().into())
            });
        let state = Arc::new(MemoryState::default());
        Shard::new(1, state.clone())
            .apply(&entries.collect::<Vec<_>>(), Bytes::from_static(b"mark"))
            .expect("applies");
        state
    }

    #[test]
    fn workflows_that_share_a_slot_with_a_damaged_one_are_salvaged() {
        let ids = (0..)
            .map(|number| format!("w{number}"))
            .filter(|id| Slot::of("n", id) == Slot::of("n", "w0"));
        let ids: Vec<String> = ids.take(3).collect();
        for id in &ids {
            let (state, entity) = (
                with_workflows(&ids),
                EntityKey {
                    namespace_id: "n".into(),
                    workflow_id: id.clone(),
                },
            );
            let prefix = crate::keys::Keys(1).entity(&entity);
            let copy: Arc<dyn StateStore> = Arc::new(MemoryState::default());
            Shard::new(1, Arc::new(DamagedState(state, prefix)))
                .salvage(&copy)
                .expect("copies");
            let copy = Shard::new(1, copy);
            copy.drop_entity(&entity).expect("drops");
            let found = copy.audit(&mut |_| {});
            assert_eq!(
                (found.problems, found.open),
                (Vec::new(), 2),
                "{id} is damaged"
            );
        }
    }
}
