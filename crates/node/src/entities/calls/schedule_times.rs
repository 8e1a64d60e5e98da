//! ListScheduleMatchingTimes.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_base::{EntityKind, Timestamp};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::lists::schedules;
use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

impl LeaderCall for peer::ScheduleTimes {
    const NAME: &'static str = SHARED_NAME;
    type Response = peer::Times;

    fn place(&self) -> Place {
        let named = self.schedule.clone().unwrap_or_default();
        Place::of_workflow(&named.namespace_id, &EntityKind::Schedule.entity_id(&named.id))
    }

    fn message(&self) -> Call {
        Call::ScheduleTimes(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let named = self.schedule.unwrap_or_default();
        let namespace = reads::named_namespace(node, &named.namespace_id).await?;
        let (from, to) = (Timestamp::from_nanos(self.from_ns), Timestamp::from_nanos(self.to_ns));
        let times = schedules::schedule_times_between(node, &namespace, &named.id, from, to)?;
        Ok(peer::Times { times })
    }
}
