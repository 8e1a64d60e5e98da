//! DescribeBatchOperation.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::jobs::batches;
use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

/// Describes the batch job that it names.
#[derive(Clone)]
pub(crate) struct DescribeBatch(pub(crate) peer::Named);

impl LeaderCall for DescribeBatch {
    const NAME: &'static str = SHARED_NAME;
    type Response = api::DescribeBatchOperationResponse;

    fn place(&self) -> Place {
        Place::of_workflow(
            &self.0.namespace_id,
            &EntityKind::BatchJob.entity_id(&self.0.id),
        )
    }

    fn message(&self) -> Call {
        Call::DescribeBatch(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.0.namespace_id).await?;
        batches::batch_description(node, &namespace, &self.0.id)
    }
}
