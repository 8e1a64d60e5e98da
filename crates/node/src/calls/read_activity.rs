//! DescribeActivityExecution and PollActivityExecution: reads of a standalone activity, which may wait for a change.

use mainstay_api::peer::{ActivityRead, ReadActivity, call::Call};
use mainstay_api::record::StandaloneActivityRecord;
use mainstay_engine::{EntityKey, Error, outbound, standalone_activity};
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::nexus::call_queues::Destination;
use crate::state::slots::Place;
use crate::unreadable;

impl LeaderCall for ReadActivity {
    const NAME: &'static str = "DescribeActivityExecution";
    type Answer = ActivityRead;

    fn place(&self) -> Place {
        Place::of_workflow(&self.namespace_id, &standalone_activity::entity_id(&self.activity_id))
    }

    fn message(&self) -> Call {
        Call::ReadActivity(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<ActivityRead, Error> {
        let deadline = R::Instant::now() + attempt.time_left;
        let entity = EntityKey {
            namespace_id: self.namespace_id.clone(),
            workflow_id: standalone_activity::entity_id(&self.activity_id),
        };
        let read = |run_id: &str| {
            node.shard(attempt.group)?
                .read(|store| standalone_activity::read(store, &entity, run_id))
                .map_err(unreadable)?
        };
        let is_awaited = |record: &StandaloneActivityRecord| {
            if self.awaits_close { record.close_ns != 0 } else { record.transitions > self.after_transitions }
        };
        let mut record = read(&self.run_id)?;
        if !is_awaited(&record) {
            let wait = node.state().watchers.register(entity.clone(), record.run_id.parse().map_err(unreadable)?);
            loop {
                let changed = wait.changed();
                record = read(&record.run_id)?;
                if is_awaited(&record) {
                    break;
                }
                if node.within(deadline, changed).await.is_none() {
                    return Ok(ActivityRead::default());
                }
            }
        }
        if let Some(activity) = record.activity.as_mut().filter(|_| !self.with_input) {
            activity.input = None;
        }
        let calls = &node.state().nexus.calls;
        let blocked = record.callbacks.iter().filter(|it| {
            calls.is_blocked(
                &Destination::new(&self.namespace_id, outbound::destination(it.callback.as_ref())),
                node.now(),
            )
        });
        Ok(ActivityRead { blocked_callbacks: blocked.map(|it| it.id).collect(), record: Some(record) })
    }
}
