//! Calls that read a workflow run: its description, its history, its retention, and the progress of a fast-forward.

use mainstay_api::admin::RunRetention;
use mainstay_api::peer;
use mainstay_api::peer::AwaitFastForward;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::enums::v1::FastForwardPollingResult as Polled;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::PollWorkflowExecutionTimeSkippingResponse;
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::{Instant, Runtime};

use crate::entities::history;
use crate::entities::run_waits::wait_for_run;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::service::HistoryPage;
use crate::state::slots::Place;
use crate::{peer_messages, unreadable};

impl LeaderCall for peer::Describe {
    const NAME: &'static str = "DescribeWorkflowExecution";
    type Response = api::DescribeWorkflowExecutionResponse;

    fn place(&self) -> Place {
        Place::of_execution(&self.namespace_id, self.execution.as_ref())
    }

    fn message(&self) -> Call {
        Call::Describe(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let execution = self.execution.unwrap_or_default();
        let entity = EntityKey {
            namespace_id: self.namespace_id,
            workflow_id: execution.workflow_id,
        };
        history::describe_here(node, &entity, &execution.run_id)
    }
}

/// Asks when a run is deleted. Its sender must know that the cluster has the feature level.
#[derive(Clone)]
pub(crate) struct ReadRetention(pub(crate) peer::Describe);

impl LeaderCall for ReadRetention {
    const NAME: &'static str = "GetRunRetention";
    type Response = RunRetention;

    fn place(&self) -> Place {
        self.0.place()
    }

    fn message(&self) -> Call {
        Call::ReadRetention(self.0.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<RunRetention, Error> {
        let execution = self.0.execution.unwrap_or_default();
        let entity = EntityKey {
            namespace_id: self.0.namespace_id,
            workflow_id: execution.workflow_id,
        };

        let read = node
            .shard(attempt.group)?
            .read(|store| mainstay_engine::read_retention(store, &entity, &execution.run_id));
        read.unwrap_or_else(|fault| {
            // These reads are no snapshot. Rows are missing if the run was deleted between them, which is no damage.
            history::read_run(node, attempt.group, &entity, &execution.run_id)?;
            Err(unreadable(fault))
        })
    }
}

impl LeaderCall for peer::HistoryQuery {
    const NAME: &'static str = "GetWorkflowExecutionHistory";
    type Response = HistoryPage;

    fn place(&self) -> Place {
        Place::of_execution(&self.namespace_id, self.execution.as_ref())
    }

    fn message(&self) -> Call {
        Call::History(self.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        history::read_history(
            node,
            namespace,
            peer_messages::own_history_query(self, attempt.time_left),
        )
        .await
    }
}

impl LeaderCall for AwaitFastForward {
    const NAME: &'static str = "PollWorkflowExecutionTimeSkipping";
    type Response = PollWorkflowExecutionTimeSkippingResponse;

    fn place(&self) -> Place {
        Place::of_execution(&self.namespace_id, self.execution.as_ref())
    }

    fn message(&self) -> Call {
        Call::AwaitFastForward(self.clone())
    }

    /// Waits for the result of a workflow's fast-forward, following the workflow from run to run. If the attempt's time
    /// is up first, the result is `PollTimeout`.
    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let deadline = R::Instant::now() + attempt.time_left;
        let execution = self.execution.unwrap_or_default();
        let entity = EntityKey {
            namespace_id: self.namespace_id,
            workflow_id: execution.workflow_id,
        };
        let read = |run_id: &str| {
            let shard = node.shard(attempt.group)?;
            shard
                .read(|store| {
                    mainstay_engine::fast_forward(store, &entity, run_id, &self.fast_forward_id)
                })
                .map_err(unreadable)?
        };
        let is_pending = |progress: &Self::Response| {
            progress.fast_forward_polling_result() == Polled::PollTimeout
        };

        // A read returns the latest run of the chain. Each iteration waits on one run, until it has a successor or there is a result.
        let (mut run, mut progress) = read(&execution.run_id)?;
        while is_pending(&progress) {
            let wait = node.state().watchers.register(entity.clone(), run);
            let read_again = || {
                let (latest_run, latest_progress) = read(&run.to_string())?;
                progress = latest_progress;
                let has_news = latest_run != run || !is_pending(&progress);
                Ok(has_news.then_some(latest_run))
            };

            let Some(latest_run) = wait_for_run(node, wait, deadline, read_again).await? else {
                break;
            };
            run = latest_run;
        }
        Ok(progress)
    }
}
