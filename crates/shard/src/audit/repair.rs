//! Offline repair: changes rows of a shard outside of its log. Only for a node that is alone and stopped: other
//! replicas would differ for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::record::{ListSpace as Space, RunDetails, RunRecord, VisibilityRecord};
use mainstay_base::{RunId, SLOT_COUNT, Slot};
use mainstay_engine::{EntityKey, Row, Table, listed_run};
use mainstay_storage::{StateBatch, StateStore, StorageError};

use crate::keys::after;
use crate::overlay::Overlay;
use crate::{METADATA_GROUP, Shard, decode, listed};

/// Rows that are written together.
const TOGETHER: usize = 500;

impl Shard {
    /// Makes again what lists, counts and filters read, from the runs themselves; answers how many are listed. If it is
    /// interrupted, it is to be done again. Blocks.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn rebuild_lists(&self) -> Result<u64, StorageError> {
        let (store, keys) = (self.store(), self.keys());
        let mut batch = StateBatch::new();
        for prefix in keys
            .of_lists()
            .into_iter()
            .map(|(prefix, _)| prefix)
            .chain([keys.all_counters()])
        {
            batch.delete_range(prefix.clone(), after(&prefix));
        }
        store.write(batch)?;
        let (mut kept, mut removed, mut failed) = (Vec::new(), StateBatch::new(), None);
        let from = keys.lists();
        store.scan(&from, &after(&from), &mut |key, value| {
            let checked = decode::<VisibilityRecord>("a list row", value).and_then(|row| {
                if row.space() != Space::Unspecified {
                    // Schedules and batch jobs are few.
                    kept.push(row);
                } else if self
                    .listed_again(&row)?
                    .is_none_or(|now| keys.list_row(&now) != key)
                {
                    removed.delete(key);
                }
                Ok(())
            });
            failed = checked.err();
            failed.is_none()
        })?;
        failed.map_or(Ok(()), Err)?;
        store.write(removed)?;
        let mut count = 0;
        let mut put = |rows: &mut Vec<VisibilityRecord>| {
            let mut overlay = Overlay::new(keys, store);
            count += rows.len() as u64;
            rows.drain(..)
                .try_for_each(|row| listed::put(&mut overlay, &row))?;
            store.write(overlay.into_batch())
        };
        put(&mut kept)?;
        let (mut rows, mut failed) = (Vec::new(), None);
        self.rows(&mut |entity, row, value| {
            let Some(run) = row
                .run
                .filter(|_| row.table == Table::Run && failed.is_none())
            else {
                return;
            };
            let made = decode::<RunRecord>("a run", &value)
                .and_then(|record| self.listed_as(&entity, run, record));
            let written = made.and_then(|row| {
                rows.push(row);
                if rows.len() < TOGETHER {
                    Ok(())
                } else {
                    put(&mut rows)
                }
            });
            failed = written.err();
        })?;
        failed.map_or(Ok(()), Err)?;
        put(&mut rows)?;
        store.flush()?;
        Ok(count)
    }

    /// What lists should have in place of a row; none if there is no such run.
    fn listed_again(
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
        self.run(&entity, run)?
            .map(|record| self.listed_as(&entity, run, record))
            .transpose()
    }

    fn listed_as(
        &self,
        entity: &EntityKey,
        run: RunId,
        record: RunRecord,
    ) -> Result<VisibilityRecord, StorageError> {
        let details: Option<RunDetails> = self.record(
            entity,
            &Row {
                table: Table::RunDetails,
                run: Some(run),
                id: Vec::new(),
            },
        )?;
        let mut row = listed_run(entity, record, details.unwrap_or_default());
        // A closed run may still hear of others, and lists have the count as it was when the run closed.
        if let Some(known) = self.store().get(&self.keys().list_row(&row))? {
            row.state_transition_count =
                decode::<VisibilityRecord>("a list row", &known)?.state_transition_count;
        }
        Ok(row)
    }

    /// Removes all that there is of a workflow id: its runs with their histories, tasks, timers and places in lists.
    /// Its own rows need not be readable. Blocks.
    ///
    /// # Errors
    /// If the store fails or holds other bytes that do not decode.
    pub fn drop_entity(&self, entity: &EntityKey) -> Result<(), StorageError> {
        let (store, keys) = (self.store(), self.keys());
        let is_its = |namespace_id: &str, workflow_id: &str| {
            namespace_id == entity.namespace_id && workflow_id == entity.workflow_id
        };
        let mut overlay = Overlay::new(keys, store);
        let mut found = Vec::new();
        self.tasks(&mut |row| {
            if is_its(&row.namespace_id, &row.workflow_id) {
                found.push(keys.task(&row));
            }
            true
        })?;
        self.timers_from(i64::MIN, &mut |row| {
            if is_its(&row.namespace_id, &row.workflow_id) {
                found.push(keys.timer(&row));
            }
            true
        })?;
        found.into_iter().for_each(|key| overlay.delete(key));
        let runs = keys.listed_by_workflow(&entity.namespace_id, &entity.workflow_id);
        let mut ids = Vec::new();
        store.scan(&runs, &after(&runs), &mut |key, _| {
            ids.extend(
                key.get(runs.len()..)
                    .and_then(|id| String::from_utf8(id.to_vec()).ok()),
            );
            true
        })?;
        for run_id in ids {
            let EntityKey {
                namespace_id,
                workflow_id,
            } = entity.clone();
            listed::remove(
                &mut overlay,
                &VisibilityRecord {
                    namespace_id,
                    workflow_id,
                    run_id,
                    ..VisibilityRecord::default()
                },
            )?;
        }
        listed::remove_unindexed(&mut overlay, entity)?;
        let mut batch = overlay.into_batch();
        let from = keys.entity(entity);
        batch.delete_range(from.clone(), after(&from));
        store.write(batch)?;
        store.flush()
    }

    /// Copies the shard's rows into another state, and makes its lists again there. What cannot be read of entities is
    /// left out, so those must be dropped from the copy; everything else must be readable. Answers how many rows were
    /// copied. Blocks.
    ///
    /// # Errors
    /// If something else cannot be read, or the other state fails.
    pub fn salvage(&self, into: &Arc<dyn StateStore>) -> Result<u64, StorageError> {
        let entities = self.keys().entities();
        let behind = after(&entities);
        let mut copied = CopyProgress::default();
        for (from, to) in self.keys().originals() {
            self.copy(&from, &to, into.as_ref(), &mut copied)?;
        }
        let (mut slot, mut interrupted) = (0, BTreeMap::new());
        while slot < SLOT_COUNT {
            let from = [entities.as_slice(), &slot.to_be_bytes()].concat();
            match self.copy(&from, &behind, into.as_ref(), &mut copied) {
                Ok(()) => break,
                Err(StorageError::Corrupt(_)) => {}
                Err(error) => return Err(error),
            }
            // It goes on with the slot behind the last row that could be read.
            let last = copied
                .last
                .strip_prefix(entities.as_slice())
                .and_then(|key| key.first_chunk::<2>());
            slot = slot.max(last.map_or(0, |last| u16::from_be_bytes(*last)));
            interrupted.insert(
                slot,
                if last.is_some() {
                    copied.last.clone()
                } else {
                    from
                },
            );
            slot += 1;
        }
        for entity in self.entities_behind(&interrupted)? {
            let from = self.keys().entity(&entity);
            match self.copy(&from, &after(&from), into.as_ref(), &mut copied) {
                Ok(()) | Err(StorageError::Corrupt(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Self::new(self.keys().0, Arc::clone(into)).rebuild_lists()?;
        Ok(copied.rows)
    }

    /// The entities that come after the given key of their slot. A scan cannot get past damage to find them, but lists name most,
    /// timers the deleted schedules, and namespaces their settings.
    fn entities_behind(
        &self,
        slots: &BTreeMap<u16, Vec<u8>>,
    ) -> Result<BTreeSet<EntityKey>, StorageError> {
        let (from, mut found) = (self.keys().lists(), BTreeSet::new());
        let mut consider = |entity: EntityKey| {
            let reached = slots.get(&Slot::of(&entity.namespace_id, &entity.workflow_id).get());
            if reached.is_some_and(|reached| self.keys().entity(&entity) > *reached) {
                found.insert(entity);
            }
            true
        };
        self.records("a list row", &from, &after(&from), &mut |row| {
            consider(listed::entity_of(&row))
        })?;
        self.timers_from(i64::MIN, &mut |row| {
            consider(EntityKey {
                namespace_id: row.namespace_id,
                workflow_id: row.workflow_id,
            })
        })?;
        self.queue_settings()?
            .into_iter()
            .for_each(|entity| _ = consider(entity));
        Ok(found)
    }

    fn queue_settings(&self) -> Result<Vec<EntityKey>, StorageError> {
        let mut all = Vec::new();
        if self.keys().0 == METADATA_GROUP {
            self.namespaces(&mut |namespace| {
                all.push(EntityKey {
                    namespace_id: namespace.id,
                    workflow_id: String::new(),
                });
                true
            })?;
        }
        Ok(all)
    }

    /// The ids of the namespaces of which [`Shard::salvage`] may leave out settings of task queues.
    ///
    /// # Errors
    /// If the namespaces cannot be read.
    pub fn damaged_queue_settings(&self) -> Result<Vec<String>, StorageError> {
        let damaged = self
            .queue_settings()?
            .into_iter()
            .filter(|entity| self.rows_of(entity, &mut |_| {}).is_err());
        Ok(damaged.map(|entity| entity.namespace_id).collect())
    }

    /// Whether [`Shard::salvage`] can read what it must.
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

    fn copy(
        &self,
        from: &[u8],
        to: &[u8],
        into: &dyn StateStore,
        copied: &mut CopyProgress,
    ) -> Result<(), StorageError> {
        let (mut batch, mut failed) = (StateBatch::new(), None);
        let read = self.store().scan(from, to, &mut |key, value| {
            copied.rows += 1;
            copied.last.clear();
            copied.last.extend_from_slice(key);
            batch.put(key, Bytes::copy_from_slice(value));
            if batch.ops().len() >= TOGETHER {
                failed = into.write(std::mem::take(&mut batch)).err();
            }
            failed.is_none()
        });
        failed.map_or_else(|| into.write(batch), Err)?;
        read
    }
}

/// What was copied so far.
#[derive(Default)]
struct CopyProgress {
    rows: u64,
    last: Vec<u8>,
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
