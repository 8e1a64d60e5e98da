//! The workflows, schedules and messages of one namespace, as the rows of all shards have them.

use std::collections::BTreeMap;

use mainstay_api::record::{
    ChildRecord, EntityMessage, ExecutionRecord, RunDetails, RunRecord, ScheduleRecord,
    entity_message::Body,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::Slot;
use mainstay_engine::{EntityKey, Table, shard_ns};
use mainstay_shard::{METADATA_GROUP, Placement, Shard};
use prost::Message;

use crate::client::NAMESPACE;

/// The rows of one run.
#[derive(Default)]
pub(crate) struct RunRows {
    pub(crate) workflow_id: String,
    pub(crate) record: RunRecord,
    pub(crate) details: RunDetails,
    pub(crate) children: Vec<ChildRecord>,
}

impl RunRows {
    pub(crate) fn is_open(&self) -> bool {
        self.record.close_ns == 0
    }

    /// Returns when the run closed, by its shard's clock. For an open run that is later than any other time.
    pub(crate) fn open_until_ns(&self) -> i64 {
        if self.is_open() {
            i64::MAX
        } else {
            shard_ns(&self.record, self.record.close_ns)
        }
    }

    /// Whether a reset has made this run.
    pub(crate) fn is_reset(&self) -> bool {
        self.details.original_execution_run_id != self.record.run_id
    }
}

/// What the shards have at one moment. Only events are read later, since they never change.
pub(crate) struct Workflows<'a> {
    /// The metadata group and the shards, in order.
    groups: Vec<&'a Shard>,
    table: &'a Placement,
    namespace_id: String,
    /// By run id.
    pub(crate) runs: BTreeMap<String, RunRows>,
    /// The id of the current run, by workflow id.
    pub(crate) current: BTreeMap<String, String>,
    pub(crate) schedules: Vec<ScheduleRecord>,
    /// What is in the outboxes, by source slot and sequence.
    pub(crate) messages: BTreeMap<(u32, u64), EntityMessage>,
}

impl<'a> Workflows<'a> {
    /// Reads the main namespace from the metadata group and the shards, which `groups` has in order.
    pub(crate) fn read(groups: Vec<&'a Shard>, table: &'a Placement) -> Self {
        Self::read_namespace(NAMESPACE, groups, table)
    }

    /// The same for any namespace.
    pub(crate) fn read_namespace(name: &str, groups: Vec<&'a Shard>, table: &'a Placement) -> Self {
        let mut namespace_id = String::new();
        let read = groups[METADATA_GROUP as usize].namespaces(&mut |namespace| {
            if namespace.name == name {
                namespace_id = namespace.id;
            }
            true
        });
        read.expect("memory can be read");

        let mut workflows = Self {
            groups,
            table,
            namespace_id,
            runs: BTreeMap::new(),
            current: BTreeMap::new(),
            schedules: Vec::new(),
            messages: BTreeMap::new(),
        };
        for group in table.serving() {
            workflows.read_entities(group);
            workflows.read_outbox(group);
        }
        workflows
    }

    /// Adds the runs and schedules in the slots that a shard serves.
    fn read_entities(&mut self, group: u32) {
        let shard = self.groups[group as usize];
        let read = shard.rows(&mut |entity, row, value| {
            let is_wanted = matches!(
                row.table,
                Table::Run | Table::RunDetails | Table::Child | Table::Execution | Table::Schedule
            );
            if !is_wanted
                || entity.namespace_id != self.namespace_id
                || self.group_of(&entity.workflow_id) != group
            {
                return;
            }

            let Some(run_id) = row.run else {
                if row.table == Table::Execution {
                    let execution = ExecutionRecord::decode(value).expect("it decodes");
                    self.current
                        .insert(entity.workflow_id, execution.current_run_id);
                } else if row.is_schedule() {
                    self.schedules
                        .push(ScheduleRecord::decode(value).expect("it decodes"));
                }
                return;
            };

            let run = self.runs.entry(run_id.to_string()).or_default();
            run.workflow_id = entity.workflow_id;
            match row.table {
                Table::Run => run.record = RunRecord::decode(value).expect("it decodes"),
                Table::RunDetails => run.details = RunDetails::decode(value).expect("it decodes"),
                Table::Child => run
                    .children
                    .push(ChildRecord::decode(value).expect("it decodes")),
                _ => {}
            }
        });
        read.expect("memory can be read");
    }

    /// Adds the messages from the slots that a shard serves.
    fn read_outbox(&mut self, group: u32) {
        let read = self.groups[group as usize].messages(&mut |message| {
            let is_served = self.table.group_of(message.source_slot as u16) == group;
            if is_served && message.source_namespace_id == self.namespace_id {
                self.messages
                    .insert((message.source_slot, message.sequence), message);
            }
            true
        });
        read.expect("memory can be read");
    }

    pub(crate) fn slot_of(&self, workflow_id: &str) -> u16 {
        Slot::of(&self.namespace_id, workflow_id).get()
    }

    pub(crate) fn group_of(&self, workflow_id: &str) -> u32 {
        self.table.group_of(self.slot_of(workflow_id))
    }

    /// The runs that are left of the chain with this first run.
    pub(crate) fn chain(&self, first_run_id: &str) -> Vec<&RunRows> {
        let runs = self.runs.values();
        runs.filter(|run| run.details.first_execution_run_id == first_run_id)
            .collect()
    }

    /// Says where a workflow is, and which runs and messages it has.
    pub(crate) fn describe(&self, workflow_id: &str) -> String {
        let runs = self
            .runs
            .values()
            .filter(|run| run.workflow_id == workflow_id);
        let runs = Vec::from_iter(runs.map(|run| (&run.record.run_id, run.record.status())));
        let messages = self.messages.values();
        let messages =
            Vec::from_iter(messages.filter(|message| message.source_workflow_id == workflow_id));

        let group = self.group_of(workflow_id);
        format!("{workflow_id} in shard {group} has the runs {runs:?}, and sends {messages:?}")
    }

    /// Reads one event of a run from its shard.
    pub(crate) fn event(&self, run: &RunRows, event_id: i64) -> Option<HistoryEvent> {
        let entity = EntityKey {
            namespace_id: self.namespace_id.clone(),
            workflow_id: run.workflow_id.clone(),
        };
        let shard = self.groups[self.group_of(&run.workflow_id) as usize];

        let event = shard.event(&entity, run.record.run_id.parse().ok()?, event_id);
        event.expect("memory can be read")
    }

    /// Whether such a message is on its way to a workflow.
    pub(crate) fn has_message_to(
        &self,
        workflow_id: &str,
        is_wanted: impl Fn(&Body) -> bool,
    ) -> bool {
        let mut messages = self.messages.values();
        messages.any(|message| {
            message.workflow_id == workflow_id && message.body.as_ref().is_some_and(&is_wanted)
        })
    }

    /// Whether such a message is on its way from a workflow.
    pub(crate) fn has_message_from(
        &self,
        workflow_id: &str,
        is_wanted: impl Fn(&Body) -> bool,
    ) -> bool {
        let mut messages = self.messages.values();
        messages.any(|message| {
            message.source_workflow_id == workflow_id
                && message.body.as_ref().is_some_and(&is_wanted)
        })
    }
}
