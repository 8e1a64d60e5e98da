//! What the replicas that survived the loss of a majority knew, beyond what histories tell. It is read before any
//! repair.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::{ChildRecord, ScheduleRecord};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_engine::Table;
use mainstay_node::SurvivingReplicas;
use prost::Message;

/// The evidence by which oracles tell what was lost with the majority from what a recovery has lost.
#[derive(Default)]
pub struct Remembered {
    /// Workflows of whose end a schedule has heard, or a parent after its own. Their work is done, so they do not begin
    /// again.
    pub(super) ended: BTreeSet<String>,
    /// The schedules that are left, with the workflows that they know of.
    pub(super) schedules: BTreeMap<String, BTreeSet<String>>,
    /// The workflows that are left.
    pub(super) workflows: BTreeSet<String>,
    /// Children that their parents have forgotten, as the recovery names them.
    pub(crate) orphans: Vec<String>,
}

impl Remembered {
    /// Reads the shards among the surviving replicas.
    pub(crate) fn by(remains: &SurvivingReplicas) -> Self {
        let mut remembered = Self::default();
        for group in &remains.groups[1..] {
            let serving = group.shard.serving().expect("memory can be read");
            let read = group.shard.rows(&mut |entity, row, value| {
                // During a split a shard has rows of slots that it does not serve.
                let slot = mainstay_base::Slot::of(&entity.namespace_id, &entity.workflow_id);
                if !serving.serves(slot.get()) {
                    return;
                }

                match row.table {
                    Table::Execution => _ = remembered.workflows.insert(entity.workflow_id),
                    Table::Child => {
                        let child = ChildRecord::decode(value).expect("it is a child");
                        remembered
                            .ended
                            .extend(child.closed.map(|_| child.workflow_id));
                    }
                    Table::Schedule if row.is_schedule() => {
                        remembered.add_schedule(ScheduleRecord::decode(value).expect("it is one"))
                    }
                    _ => {}
                }
            });
            read.expect("memory can be read");
        }
        remembered
    }

    fn add_schedule(&mut self, schedule: ScheduleRecord) {
        let ended = schedule
            .recent
            .iter()
            .filter(|action| action.status() != Status::Running);
        self.ended
            .extend(ended.map(|action| action.workflow_id.clone()));

        let starting = schedule
            .starting
            .into_iter()
            .map(|action| action.workflow_id);
        let started = schedule.recent.into_iter().map(|action| action.workflow_id);
        self.schedules
            .insert(schedule.schedule_id, starting.chain(started).collect());
    }
}
