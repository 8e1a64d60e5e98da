//! Reads of standalone operations, which may wait for a change.

use mainstay_api::peer::{NexusOperationRead, ReadNexusOperation, call::Call};
use mainstay_api::record::StandaloneOperationRecord;
use mainstay_engine::{EntityKey, Error, standalone};
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::nexus::call_queues::Destination;
use crate::state::slots::Place;
use crate::unreadable;

impl LeaderCall for ReadNexusOperation {
    const NAME: &'static str = "DescribeNexusOperationExecution";
    type Answer = NexusOperationRead;

    fn place(&self) -> Place {
        Place::of_workflow(&self.namespace_id, &standalone::entity_id(&self.operation_id))
    }

    fn message(&self) -> Call {
        Call::ReadNexusOperation(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<NexusOperationRead, Error> {
        let deadline = R::Instant::now() + attempt.time_left;
        let entity = EntityKey {
            namespace_id: self.namespace_id.clone(),
            workflow_id: standalone::entity_id(&self.operation_id),
        };
        let read = |run_id: &str| {
            node.shard(attempt.group)?.read(|store| standalone::read(store, &entity, run_id)).map_err(unreadable)?
        };
        let mut record = read(&self.run_id)?;
        if !has_come_far_enough(&self, &record) {
            let wait = node.state().watchers.register(entity.clone(), record.run_id.parse().map_err(unreadable)?);
            loop {
                let changed = wait.changed();
                record = read(&record.run_id)?;
                if has_come_far_enough(&self, &record) {
                    break;
                }
                if node.within(deadline, changed).await.is_none() {
                    return Ok(NexusOperationRead::default());
                }
            }
        }
        let endpoint = record.operation.as_ref().map_or("", |operation| &operation.endpoint);
        let is_blocked =
            node.state().nexus.calls.is_blocked(&Destination::new(&self.namespace_id, endpoint), node.now());
        Ok(NexusOperationRead { record: Some(record), is_blocked })
    }
}

fn has_come_far_enough(asked: &ReadNexusOperation, record: &StandaloneOperationRecord) -> bool {
    let has_started = record.operation.as_ref().is_some_and(|operation| operation.started_ns != 0);
    record.close_ns != 0
        || (!asked.awaits_close && (has_started || !asked.awaits_start) && record.transitions > asked.after_transitions)
}
