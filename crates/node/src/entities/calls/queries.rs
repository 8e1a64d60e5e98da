//! A query, and its worker's response.

use mainstay_api::log::TaskToken;
use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::RespondQueryTaskCompletedRequest;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::query;
use crate::metrics::Role;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

impl LeaderCall for peer::Query {
    const NAME: &'static str = "QueryWorkflow";
    type Response = api::QueryWorkflowResponse;

    fn place(&self) -> Place {
        let execution = self
            .request
            .as_ref()
            .and_then(|request| request.execution.as_ref());
        Place::of_execution(&self.namespace_id, execution)
    }

    fn message(&self) -> Call {
        Call::Query(self.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        query::ask(
            node,
            namespace,
            self.request.unwrap_or_default(),
            attempt.time_left,
        )
        .await
    }
}

/// A worker's answer to a query, and the token of the task that carried the query.
#[derive(Clone)]
pub(crate) struct AnswerQuery {
    pub(crate) token: TaskToken,
    pub(crate) request: RespondQueryTaskCompletedRequest,
}

impl From<peer::AnswerQuery> for AnswerQuery {
    fn from(answer: peer::AnswerQuery) -> Self {
        let token = TaskToken {
            query_id: answer.query_id,
            ..TaskToken::default()
        };
        Self {
            token,
            request: answer.request.unwrap_or_default(),
        }
    }
}

impl LeaderCall for AnswerQuery {
    const NAME: &'static str = "RespondQueryTaskCompleted";
    const ROLE: Role = Role::Matching;
    const READS: bool = false;
    type Response = ();

    fn place(&self) -> Place {
        Place::of_token(&self.token)
    }

    fn message(&self) -> Call {
        Call::AnswerQuery(peer::AnswerQuery {
            query_id: self.token.query_id.clone(),
            request: Some(self.request.clone()),
        })
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        query::answer_query(node, &self.token.query_id, self.request)
    }
}
