//! The source of an import: a namespace in a restored data directory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use mainstay_api::RawHistory;
use mainstay_api::record::{
    NamespaceRecord, NexusOperationRecord, StandaloneActivityRecord, VisibilityRecord,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use mainstay_base::{EntityKind, Slot, Timestamp};
use mainstay_engine::{EntityKey, Table, schedule, standalone_activity};
use mainstay_shard::{ListSpace, METADATA_GROUP, Shard};
use mainstay_storage::LogStore;
use prost::Message;

use crate::Failure;
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::output::printable;

/// A namespace as it was.
pub struct Source {
    pub record: NamespaceRecord,
    rows: Rows,
    held: OfflineDirectory,
}

impl Source {
    pub fn open(directory: &Path, name: &str) -> Result<Self, Failure> {
        let held = OfflineDirectory::take(directory, false)?;
        let log = held.log().map_err(|error| held.unreadable(error))?;
        let rows = held
            .rows(Some(&log as &dyn LogStore))
            .map_err(|error| held.unreadable(error))?;
        if let Some((_, error)) = rows.behind.first() {
            return Err(held.unreadable(error.clone()).into());
        }
        // A node of a cluster may lack shards, or have them at different times. Workflows would be missing silently.
        let members = rows
            .shard(METADATA_GROUP)
            .members()
            .map_err(|error| held.unreadable(error))?
            .members;
        if members.len() > 1 {
            let path = directory.display();
            return Err(format!(
                "{path} is the data of one node of several; name a directory that mainstay backup restore has made"
            ));
        }
        Ok(Self {
            record: rows.namespace(name)?,
            rows,
            held,
        })
    }

    /// The ids of the open workflows. Children come before their parents, who ask for them.
    pub fn workflows(&self) -> Result<Vec<String>, Failure> {
        let mut parents = BTreeMap::new();
        self.list(ListSpace::Open, |row| {
            drop(parents.insert(row.workflow_id, row.parent_workflow_id))
        })?;
        Ok(children_first(&parents))
    }

    /// The ids of the schedules.
    pub fn schedules(&self) -> Result<Vec<String>, Failure> {
        let mut ids = Vec::new();
        self.list(ListSpace::Schedules, |row| {
            ids.push(EntityKind::Schedule.id_of(&row.workflow_id).to_owned())
        })?;
        Ok(ids)
    }

    /// The history of a workflow's current run, and behind it the events that waited for a worker's answer.
    pub fn history(&self, workflow_id: &str) -> Result<RawHistory, Failure> {
        let (shard, entity) = self.home(workflow_id);
        let failed = |error| self.held.unreadable(error);
        let run = shard
            .execution(&entity)
            .map_err(failed)?
            .and_then(|found| found.current_run_id.parse().ok());
        let missing = || format!("workflow {} is listed and missing", printable(workflow_id));
        let run = run.ok_or_else(|| self.held.unreadable(missing()))?;
        let mut events = Vec::new();
        let read = shard.history(&entity, run, 1, i64::MAX, false, &mut |(_, batch)| {
            events.extend(batch.events);
            true
        });
        let waiting = read
            .and_then(|()| shard.records_of::<HistoryEvent>(&entity, Table::Buffered, Some(run)));
        events.extend(
            waiting
                .map_err(failed)?
                .iter()
                .map(|(_, event)| event.encode_to_vec().into()),
        );
        Ok(RawHistory { events })
    }

    pub fn schedule(&self, id: &str) -> Result<DescribeScheduleResponse, Failure> {
        let (shard, entity) = self.home(&EntityKind::Schedule.entity_id(id));
        let then = Timestamp::from_nanos(shard.now().map_err(|error| self.held.unreadable(error))?);
        let read = shard.read(|store| schedule::describe(store, &entity, then));
        read.map_err(|fault| self.held.unreadable(fault))?
            .map_err(|error| self.held.unreadable(error))
            .map_err(|error| error.to_string())
    }

    /// The ids of the open standalone runs of a kind, from its list.
    pub fn open_runs(&self, kind: EntityKind, space: ListSpace) -> Result<Vec<String>, Failure> {
        let mut ids = Vec::new();
        self.list(space, |row| {
            ids.extend((row.close_ns == 0).then(|| kind.id_of(&row.workflow_id).to_owned()))
        })?;
        Ok(ids)
    }

    pub fn activity(&self, id: &str) -> Result<StandaloneActivityRecord, Failure> {
        let (shard, entity) = self.home(&EntityKind::Activity.entity_id(id));
        let read = shard.read(|store| standalone_activity::read(store, &entity, ""));
        read.map_err(|fault| self.held.unreadable(fault))?
            .map_err(|error| self.held.unreadable(error))
            .map_err(|error| error.to_string())
    }

    /// The pending Nexus operations of a workflow whose handlers were given a callback to it.
    pub fn started_operations(
        &self,
        workflow_id: &str,
    ) -> Result<Vec<NexusOperationRecord>, Failure> {
        let (shard, entity) = self.home(workflow_id);
        let failed = |error| self.held.unreadable(error);
        let run = shard
            .execution(&entity)
            .map_err(failed)?
            .and_then(|found| found.current_run_id.parse().ok());
        let all = shard
            .records_of::<NexusOperationRecord>(&entity, Table::NexusOperation, run)
            .map_err(failed)?;
        Ok(all
            .into_iter()
            .map(|(_, operation)| operation)
            .filter(|operation| operation.started_ns != 0)
            .collect())
    }

    fn list(
        &self,
        space: ListSpace,
        mut take: impl FnMut(VisibilityRecord),
    ) -> Result<(), Failure> {
        let read = self.rows.groups().try_for_each(|group| {
            self.rows
                .shard(group)
                .list(&self.record.id, space, None, &mut |row| {
                    // During a split two shards may have it.
                    if self
                        .rows
                        .placement
                        .group_of(mainstay_shard::slot_of_row(&row))
                        == group
                    {
                        take(row);
                    }
                    true
                })
        });
        read.map_err(|error| self.held.unreadable(error))
            .map_err(|error| error.to_string())
    }

    fn home(&self, id: &str) -> (Shard, EntityKey) {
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

/// Orders workflows, each given with its parent, by how many ancestors they have.
fn children_first(parents: &BTreeMap<String, String>) -> Vec<String> {
    // Ids are used again, so they may form a circle.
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
