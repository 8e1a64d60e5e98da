//! Describes and polls standalone activities and Nexus operations.

use mainstay_api::peer::{
    ActivityRead, NexusOperationRead, ReadActivity, ReadNexusOperation, call::Call,
};
use mainstay_api::record::{StandaloneActivityRecord, StandaloneOperationRecord};
use mainstay_base::EntityKind;
use mainstay_engine::{EntityKey, Error, Fault, Store, outbound, standalone, standalone_activity};
use mainstay_runtime::{Instant, Runtime};

use crate::entities::run_waits::wait_for_run;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::nexus::call_queues::Destination;
use crate::state::slots::Place;
use crate::unreadable;

impl LeaderCall for ReadActivity {
    const NAME: &'static str = "DescribeActivityExecution";
    type Response = ActivityRead;

    fn place(&self) -> Place {
        Place::of_workflow(
            &self.namespace_id,
            &EntityKind::Activity.entity_id(&self.activity_id),
        )
    }

    fn message(&self) -> Call {
        Call::ReadActivity(self.clone())
    }

    /// Reads a standalone activity once it has closed, if `awaits_close` is set, or else once it has made more than
    /// `after_transitions` state transitions. The result has no record if the attempt's time is up first.
    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<ActivityRead, Error> {
        let entity = EntityKey::new(EntityKind::Activity, &self.namespace_id, &self.activity_id);
        let is_awaited = |record: &StandaloneActivityRecord| {
            if self.awaits_close {
                record.close_ns != 0
            } else {
                record.transitions > self.after_transitions
            }
        };

        let awaited = await_record(
            node,
            attempt,
            entity,
            &self.run_id,
            standalone_activity::read,
            |record| &record.run_id,
            is_awaited,
        );
        let Some(mut record) = awaited.await? else {
            return Ok(ActivityRead::default());
        };
        if !self.with_input
            && let Some(activity) = &mut record.activity
        {
            activity.input = None;
        }

        // Only the leader's memory says which callbacks wait behind an open circuit breaker.
        let mut blocked_callbacks = Vec::new();
        for callback in &record.callbacks {
            let name = outbound::destination(callback);
            let destination = Destination::new(&self.namespace_id, name);
            if node
                .state()
                .nexus
                .calls
                .is_blocked(&destination, node.now())
            {
                blocked_callbacks.push(callback.id);
            }
        }

        Ok(ActivityRead {
            blocked_callbacks,
            record: Some(record),
        })
    }
}

impl LeaderCall for ReadNexusOperation {
    const NAME: &'static str = "DescribeNexusOperationExecution";
    type Response = NexusOperationRead;

    fn place(&self) -> Place {
        Place::of_workflow(
            &self.namespace_id,
            &EntityKind::NexusOperation.entity_id(&self.operation_id),
        )
    }

    fn message(&self) -> Call {
        Call::ReadNexusOperation(self.clone())
    }

    /// Reads a standalone Nexus operation once it has closed, or has reached the awaited stage and made more than
    /// `after_transitions` state transitions. The result has no record if the attempt's time is up first.
    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<NexusOperationRead, Error> {
        let entity = EntityKey::new(
            EntityKind::NexusOperation,
            &self.namespace_id,
            &self.operation_id,
        );
        let is_awaited = |record: &StandaloneOperationRecord| {
            // A closed operation ends every wait.
            if record.close_ns != 0 {
                return true;
            }
            let has_started = record
                .operation
                .as_ref()
                .is_some_and(|operation| operation.started_ns != 0);
            let has_reached_stage = !self.awaits_close && (has_started || !self.awaits_start);
            has_reached_stage && record.transitions > self.after_transitions
        };

        let awaited = await_record(
            node,
            attempt,
            entity,
            &self.run_id,
            standalone::read,
            |record| &record.run_id,
            is_awaited,
        );
        let Some(record) = awaited.await? else {
            return Ok(NexusOperationRead::default());
        };

        let endpoint = record
            .operation
            .as_ref()
            .map_or("", |operation| &operation.endpoint);
        let is_blocked = node
            .state()
            .nexus
            .calls
            .is_blocked(&Destination::new(&self.namespace_id, endpoint), node.now());
        Ok(NexusOperationRead {
            record: Some(record),
            is_blocked,
        })
    }
}

/// Waits until `is_awaited` holds for the record of a run, and returns the record. None if the attempt's time is up first. An empty
/// `run_id` means the run that is current now, also if another follows it.
async fn await_record<R: Runtime, T>(
    node: &Node<R>,
    attempt: Attempt,
    entity: EntityKey,
    run_id: &str,
    read: impl Fn(&dyn Store, &EntityKey, &str) -> Result<Result<T, Error>, Fault>,
    run_of: fn(&T) -> &str,
    is_awaited: impl Fn(&T) -> bool,
) -> Result<Option<T>, Error> {
    let read = |run_id: &str| {
        node.shard(attempt.group)?
            .read(|store| read(store, &entity, run_id))
            .map_err(unreadable)?
    };

    let run_id = match read(run_id)? {
        record if is_awaited(&record) => return Ok(Some(record)),
        record => run_of(&record).to_owned(),
    };

    let wait = node
        .state()
        .watchers
        .register(entity.clone(), run_id.parse().map_err(unreadable)?);
    wait_for_run(node, wait, R::Instant::now() + attempt.time_left, || {
        Ok(Some(read(&run_id)?).filter(&is_awaited))
    })
    .await
}
