//! Calls that send an update, with or without a start, or wait for one.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::{update, update_with_start};
use crate::node::Node;
use crate::peer_messages::MultiAnswer;
use crate::routing::leader_calls::{Attempt, LeaderCall, of_repetition};
use crate::routing::reads;
use crate::service::{MultiError, WaitLimit};
use crate::state::slots::Place;

impl LeaderCall for peer::Update {
    const NAME: &'static str = "UpdateWorkflowExecution";
    type Response = api::UpdateWorkflowExecutionResponse;

    fn place(&self) -> Place {
        let execution = self
            .request
            .as_ref()
            .and_then(|request| request.workflow_execution.as_ref());
        Place::of_execution(&self.namespace_id, execution)
    }

    fn message(&self) -> Call {
        Call::Update(self.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        let wait_limit = WaitLimit {
            timeout: attempt.time_left,
            is_callers: self.is_callers,
        };
        update::update_workflow(
            node,
            namespace,
            self.request.unwrap_or_default(),
            wait_limit,
        )
        .await
    }
}

impl LeaderCall for peer::PollUpdate {
    const NAME: &'static str = "PollWorkflowExecutionUpdate";
    type Response = api::PollWorkflowExecutionUpdateResponse;

    fn place(&self) -> Place {
        let update = self
            .request
            .as_ref()
            .and_then(|request| request.update_ref.as_ref());
        Place::of_execution(
            &self.namespace_id,
            update.and_then(|update| update.workflow_execution.as_ref()),
        )
    }

    fn message(&self) -> Call {
        Call::PollUpdate(self.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        let wait_limit = WaitLimit {
            timeout: attempt.time_left,
            is_callers: self.is_callers,
        };
        update::await_known_update(
            node,
            namespace,
            self.request.unwrap_or_default(),
            wait_limit,
        )
        .await
    }
}

impl LeaderCall for peer::UpdateWithStart {
    const NAME: &'static str = "ExecuteMultiOperation";
    type Response = MultiAnswer;

    fn place(&self) -> Place {
        Place::of_execution(
            &self.namespace_id,
            self.update
                .as_ref()
                .and_then(|update| update.workflow_execution.as_ref()),
        )
    }

    fn message(&self) -> Call {
        Call::UpdateWithStart(self.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        let wait_limit = WaitLimit {
            timeout: attempt.time_left,
            is_callers: self.is_callers,
        };
        let start = self.start.unwrap_or_default();
        let update = self.update.unwrap_or_default();
        update_with_start::start_and_update_here(node, namespace, start, update, wait_limit)
            .await
            .map(MultiAnswer)
    }

    fn response_of_repetition(answer: MultiAnswer) -> MultiAnswer {
        MultiAnswer(answer.0.map_err(|error| match error {
            MultiError::Start(error) => MultiError::Start(of_repetition(error)),
            MultiError::Update(error) => MultiError::Update(of_repetition(error)),
            MultiError::UpdateOfStarted(error) => MultiError::UpdateOfStarted(of_repetition(error)),
            MultiError::Whole(error) => MultiError::Whole(of_repetition(error)),
        }))
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;

    use super::*;

    #[test]
    fn a_repeated_start_that_is_shed_has_an_unknown_outcome() {
        let shed = Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            message: "busy".into(),
        };
        let answer = peer::UpdateWithStart::response_of_repetition(MultiAnswer(Err(
            MultiError::Start(shed),
        )));
        assert!(matches!(
            answer.0,
            Err(MultiError::Start(Error::Unavailable(_)))
        ));
    }
}
