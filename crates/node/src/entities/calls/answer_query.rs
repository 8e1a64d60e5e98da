//! RespondQueryTaskCompleted: a worker's answer, for the client that waits at the leader.

use mainstay_api::log::TaskToken;
use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1::RespondQueryTaskCompletedRequest;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::query;
use crate::metrics::Role;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::slots::Place;

/// An answer, and the token of the task that asked for it.
#[derive(Clone)]
pub(crate) struct AnswerQuery {
    pub(crate) token: TaskToken,
    pub(crate) request: RespondQueryTaskCompletedRequest,
}

impl From<peer::AnswerQuery> for AnswerQuery {
    fn from(asked: peer::AnswerQuery) -> Self {
        let token = TaskToken { query_id: asked.query_id, ..TaskToken::default() };
        Self { token, request: asked.request.unwrap_or_default() }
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
