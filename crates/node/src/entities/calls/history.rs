//! GetWorkflowExecutionHistory and GetWorkflowExecutionHistoryReverse.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::history;
use crate::node::Node;
use crate::peer_messages;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::service::HistoryPage;
use crate::state::slots::Place;

impl LeaderCall for peer::HistoryQuery {
    const NAME: &'static str = "GetWorkflowExecutionHistory";
    type Response = HistoryPage;

    fn place(&self) -> Place {
        Place::of_execution(&self.namespace_id, self.execution.as_ref())
    }

    fn message(&self) -> Call {
        Call::History(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        history::read_history(node, namespace, peer_messages::own_history_query(self, attempt.time_left)).await
    }
}
