//! The source of an import: a namespace in a restored data directory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use mainstay_api::RawHistory;
use mainstay_api::record::{
    NamespaceRecord, NexusOperationRecord, StandaloneActivityRecord, VisibilityRecord,
};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::taskqueue::v1::TaskQueueConfig;
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use mainstay_base::{EntityKind, RunId, Slot, Timestamp};
use mainstay_engine::{EntityKey, Table, schedule, standalone_activity, task_queue_config};
use mainstay_migration::restore::{Backup, QueueSetting};
use mainstay_shard::{ListSpace, METADATA_GROUP, Shard};
use mainstay_storage::LogStore;
use prost::Message;

use super::error::{MissingWorkflow, NamespaceError};
use crate::data_dir::DataDirError;
use crate::data_dir::offline::{OfflineDirectory, Rows};

/// A namespace as it was at the time of the backup. Its directory is locked against servers while this exists.
pub struct Source {
    record: NamespaceRecord,
    rows: Rows,
    directory: OfflineDirectory,
}

impl Source {
    /// Opens the namespace `name` in a restored directory, and applies the rest of the log in memory.
    pub fn open(path: &Path, name: &str) -> Result<Self, NamespaceError> {
        // The lock is shared, since the import only reads.
        let directory = OfflineDirectory::take(path, false)?;
        let log = directory
            .log()
            .map_err(|error| directory.unreadable(error))?;
        let mut rows = directory
            .rows(Some(&log as &dyn LogStore))
            .map_err(|error| directory.unreadable(error))?;
        // A group is behind if its log could not be applied to the end, so its rows are incomplete.
        if let Some((_, error)) = rows.behind.drain(..).next() {
            return Err(directory.unreadable(error).into());
        }

        // A node of a cluster may lack shards, or have them at different times. Workflows would be missing silently.
        let members = rows
            .shard(METADATA_GROUP)
            .members()
            .map_err(|error| directory.unreadable(error))?
            .members;
        if members.len() > 1 {
            return Err(NamespaceError::PartOfCluster { path: path.into() });
        }

        Ok(Self {
            record: rows.namespace(name)?,
            rows,
            directory,
        })
    }

    /// Returns the ids of the open workflows. Children come first, since the import of a parent looks for them.
    fn workflows(&self) -> Result<Vec<String>, DataDirError> {
        let mut parents = BTreeMap::new();
        self.list(ListSpace::Open, |row| {
            parents.insert(row.workflow_id, row.parent_workflow_id);
        })?;
        Ok(children_first(&parents))
    }

    /// Returns the ids of the schedules.
    fn schedules(&self) -> Result<Vec<String>, DataDirError> {
        let mut ids = Vec::new();
        self.list(ListSpace::Schedules, |row| {
            ids.push(EntityKind::Schedule.id_of(&row.workflow_id).to_owned())
        })?;
        Ok(ids)
    }

    /// Returns the ids of the open standalone runs of a kind, which are listed in `space`.
    fn open_runs(&self, kind: EntityKind, space: ListSpace) -> Result<Vec<String>, DataDirError> {
        let mut ids = Vec::new();
        self.list(space, |row| {
            if row.close_ns == 0 {
                ids.push(kind.id_of(&row.workflow_id).to_owned());
            }
        })?;
        Ok(ids)
    }

    fn current_run(
        &self,
        shard: &Shard,
        entity: &EntityKey,
    ) -> Result<Option<RunId>, DataDirError> {
        let execution = shard
            .execution(entity)
            .map_err(|error| self.directory.unreadable(error))?;
        Ok(execution.and_then(|execution| execution.current_run_id.parse().ok()))
    }

    /// Visits each of the namespace's rows in one part of the visibility index, across all shards.
    fn list(
        &self,
        space: ListSpace,
        mut visit: impl FnMut(VisibilityRecord),
    ) -> Result<(), DataDirError> {
        for group in self.rows.groups() {
            let listed = self
                .rows
                .shard(group)
                .list(&self.record.id, space, None, &mut |row| {
                    // During a split two shards may have the row. Only its owner's copy counts.
                    let owner = self
                        .rows
                        .placement
                        .group_of(mainstay_shard::slot_of_row(&row));
                    if owner == group {
                        visit(row);
                    }
                    true
                });
            listed.map_err(|error| self.directory.unreadable(error))?;
        }
        Ok(())
    }

    /// Returns the shard that holds an entity of this namespace, and its key there.
    fn locate(&self, id: &str) -> (Shard, EntityKey) {
        let group = self
            .rows
            .placement
            .group_of(Slot::of(&self.record.id, id).get());
        (
            self.rows.shard(group),
            EntityKey {
                namespace_id: self.record.id.clone(),
                workflow_id: id.to_owned(),
            },
        )
    }
}

impl Backup for Source {
    type Error = DataDirError;

    fn namespace(&self) -> &NamespaceRecord {
        &self.record
    }

    fn queue_settings(&self) -> Result<Vec<QueueSetting>, DataDirError> {
        let entity = EntityKey {
            namespace_id: self.record.id.clone(),
            workflow_id: String::new(),
        };
        let stored = self
            .rows
            .shard(METADATA_GROUP)
            .records_of::<TaskQueueConfig>(&entity, Table::TaskQueueConfig, None)
            .map_err(|error| self.directory.unreadable(error))?;

        let mut settings = Vec::new();
        for (row_id, config) in stored {
            if let Some((kind, name)) = task_queue_config::of_row_id(&row_id) {
                let kind = TaskQueueType::try_from(kind).unwrap_or_default();
                settings.push(QueueSetting { name, kind, config });
            }
        }
        Ok(settings)
    }

    fn open_ids(&self, kind: EntityKind) -> Result<Vec<String>, DataDirError> {
        match kind {
            EntityKind::Workflow => self.workflows(),
            EntityKind::Schedule => self.schedules(),
            EntityKind::Activity => self.open_runs(kind, ListSpace::Activities),
            EntityKind::NexusOperation => self.open_runs(kind, ListSpace::NexusOperations),
            // A batch job is never imported, so none is looked for.
            EntityKind::BatchJob => Ok(Vec::new()),
        }
    }

    fn history(&self, workflow_id: &str) -> Result<RawHistory, DataDirError> {
        let (shard, entity) = self.locate(workflow_id);
        let Some(run) = self.current_run(&shard, &entity)? else {
            let workflow_id = workflow_id.to_owned();
            return Err(self.directory.unreadable(MissingWorkflow { workflow_id }));
        };
        let unreadable = |error| self.directory.unreadable(error);

        // All events are read, oldest first.
        let mut events = Vec::new();
        shard
            .history(&entity, run, 1, i64::MAX, false, &mut |(_, batch)| {
                events.extend(batch.events);
                true
            })
            .map_err(unreadable)?;

        let buffered = shard
            .records_of::<HistoryEvent>(&entity, Table::Buffered, Some(run))
            .map_err(unreadable)?;
        events.extend(
            buffered
                .iter()
                .map(|(_, event)| event.encode_to_vec().into()),
        );

        Ok(RawHistory { events })
    }

    fn operations(&self, workflow_id: &str) -> Result<Vec<NexusOperationRecord>, DataDirError> {
        let (shard, entity) = self.locate(workflow_id);
        let run = self.current_run(&shard, &entity)?;

        let operations = shard
            .records_of::<NexusOperationRecord>(&entity, Table::NexusOperation, run)
            .map_err(|error| self.directory.unreadable(error))?;

        Ok(operations
            .into_iter()
            .map(|(_, operation)| operation)
            .collect())
    }

    fn schedule(&self, id: &str) -> Result<DescribeScheduleResponse, DataDirError> {
        let (shard, entity) = self.locate(&EntityKind::Schedule.entity_id(id));
        let then = Timestamp::from_nanos(
            shard
                .now()
                .map_err(|error| self.directory.unreadable(error))?,
        );
        let read = shard.read(|store| schedule::describe(store, &entity, then));
        read.map_err(|fault| self.directory.unreadable(fault))?
            .map_err(|error| self.directory.unreadable(error))
    }

    fn activity(&self, id: &str) -> Result<StandaloneActivityRecord, DataDirError> {
        let (shard, entity) = self.locate(&EntityKind::Activity.entity_id(id));
        let read = shard.read(|store| standalone_activity::read(store, &entity, ""));
        read.map_err(|fault| self.directory.unreadable(fault))?
            .map_err(|error| self.directory.unreadable(error))
    }
}

/// Orders workflows by their number of ancestors, most first. `parents` maps each id to that of its parent.
fn children_first(parents: &BTreeMap<String, String>) -> Vec<String> {
    // Workflow ids can be reused, so the parents may form a cycle.
    let ancestors = |id: &String| {
        std::iter::successors(parents.get(id), |id| parents.get(*id))
            .take(parents.len())
            .count()
    };

    let mut ids: Vec<String> = parents.keys().cloned().collect();
    ids.sort_by_cached_key(|id| Reverse(ancestors(id)));
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_come_before_their_parents() {
        let order = |pairs: &[(&str, &str)]| {
            children_first(
                &pairs
                    .iter()
                    .map(|(id, parent)| ((*id).to_owned(), (*parent).to_owned()))
                    .collect(),
            )
        };
        assert_eq!(
            order(&[("a", ""), ("b", "c"), ("c", "a"), ("d", "closed")]),
            ["b", "c", "a", "d"]
        );
        assert_eq!(order(&[("a", "b"), ("b", "a")]), ["a", "b"]);
    }
}
