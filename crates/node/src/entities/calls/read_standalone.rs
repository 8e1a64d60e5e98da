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
            |it| &it.run_id,
            is_awaited,
        );
        let Some(mut record) = awaited.await? else {
            return Ok(ActivityRead::default());
        };
        if let Some(activity) = record.activity.as_mut().filter(|_| !self.with_input) {
            activity.input = None;
        }
        let calls = &node.state().nexus.calls;
        let blocked = record.callbacks.iter().filter(|it| {
            calls.is_blocked(
                &Destination::new(
                    &self.namespace_id,
                    outbound::destination(it.callback.as_ref()),
                ),
                node.now(),
            )
        });
        Ok(ActivityRead {
            blocked_callbacks: blocked.map(|it| it.id).collect(),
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
            let has_started = record
                .operation
                .as_ref()
                .is_some_and(|operation| operation.started_ns != 0);
            let has_changed = record.transitions > self.after_transitions;
            record.close_ns != 0
                || (!self.awaits_close && (has_started || !self.awaits_start) && has_changed)
        };
        let awaited = await_record(
            node,
            attempt,
            entity,
            &self.run_id,
            standalone::read,
            |it| &it.run_id,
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

/// Waits until the record of a run is as awaited. An empty `run_id` means the run that is current now, also if another follows it.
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
