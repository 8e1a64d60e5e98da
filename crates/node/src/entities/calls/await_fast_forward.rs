//! PollWorkflowExecutionTimeSkipping.

use mainstay_api::peer::{AwaitFastForward, call::Call};
use mainstay_api::temporal::enums::v1::FastForwardPollingResult as Polled;
use mainstay_api::temporal::workflowservice::v1::PollWorkflowExecutionTimeSkippingResponse;
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::{Instant, Runtime};

use crate::entities::run_waits::wait_for_run;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::slots::Place;
use crate::unreadable;

impl LeaderCall for AwaitFastForward {
    const NAME: &'static str = "PollWorkflowExecutionTimeSkipping";
    type Response = PollWorkflowExecutionTimeSkippingResponse;

    fn place(&self) -> Place {
        Place::of_execution(&self.namespace_id, self.execution.as_ref())
    }

    fn message(&self) -> Call {
        Call::AwaitFastForward(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Self::Response, Error> {
        let deadline = R::Instant::now() + attempt.time_left;
        let execution = self.execution.unwrap_or_default();
        let entity = EntityKey { namespace_id: self.namespace_id, workflow_id: execution.workflow_id };
        let read = |run_id: &str| {
            let shard = node.shard(attempt.group)?;
            shard
                .read(|store| mainstay_engine::fast_forward(store, &entity, run_id, &self.fast_forward_id))
                .map_err(unreadable)?
        };
        let (mut run, mut progress) = read(&execution.run_id)?;
        let goes_on = |progress: &Self::Response| progress.fast_forward_polling_result() == Polled::PollTimeout;
        // Once for each run of the chain.
        while goes_on(&progress) {
            let latest = wait_for_run(node, node.state().watchers.register(entity.clone(), run), deadline, || {
                let latest;
                (latest, progress) = read(&run.to_string())?;
                Ok((latest != run || !goes_on(&progress)).then_some(latest))
            });
            let Some(latest) = latest.await? else { break };
            run = latest;
        }
        Ok(progress)
    }
}
