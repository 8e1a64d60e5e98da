//! DescribeSchedule.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::lists::schedules;
use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

/// Names a schedule.
#[derive(Clone)]
pub(crate) struct DescribeSchedule(pub(crate) peer::Named);

impl LeaderCall for DescribeSchedule {
    const NAME: &'static str = SHARED_NAME;
    type Response = api::DescribeScheduleResponse;

    fn place(&self) -> Place {
        Place::of_workflow(&self.0.namespace_id, &EntityKind::Schedule.entity_id(&self.0.id))
    }

    fn message(&self) -> Call {
        Call::DescribeSchedule(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.0.namespace_id).await?;
        schedules::schedule_description(node, &namespace, &self.0.id).await
    }
}
