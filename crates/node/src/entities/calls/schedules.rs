//! Calls that read a schedule.

use std::time::Duration;

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{EntityKind, Knob, Timestamp};
use mainstay_engine::{Error, schedule};
use mainstay_runtime::{Instant, Runtime};

use crate::lists::shown;
use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

/// How long a description waits for actions that are being started.
const ACTION_START_TIMEOUT: Knob<Duration> = Knob::near(
    "entities calls schedules: started within",
    Duration::from_millis(500),
);
const STARTED_PAUSE: Knob<Duration> = Knob::near(
    "entities calls schedules: started pause",
    Duration::from_millis(5),
);

/// Describes the schedule that it names.
#[derive(Clone)]
pub(crate) struct DescribeSchedule(pub(crate) peer::Named);

impl LeaderCall for DescribeSchedule {
    const NAME: &'static str = SHARED_NAME;
    type Response = api::DescribeScheduleResponse;

    fn place(&self) -> Place {
        Place::of_workflow(
            &self.0.namespace_id,
            &EntityKind::Schedule.entity_id(&self.0.id),
        )
    }

    fn message(&self) -> Call {
        Call::DescribeSchedule(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.0.namespace_id).await?;

        // A client that has just triggered the schedule wants to see the result.
        let deadline = R::Instant::now() + ACTION_START_TIMEOUT.get();
        while R::Instant::now() < deadline
            && shown::read_schedule(node, &namespace, &self.0.id, schedule::is_starting)?
        {
            R::sleep(STARTED_PAUSE.get()).await;
        }

        let now = node.now();
        shown::read_schedule(node, &namespace, &self.0.id, |store, entity| {
            schedule::describe(store, entity, now)
        })
    }
}

impl LeaderCall for peer::ScheduleTimes {
    const NAME: &'static str = SHARED_NAME;
    type Response = peer::Times;

    fn place(&self) -> Place {
        let named = self.schedule.clone().unwrap_or_default();
        Place::of_workflow(
            &named.namespace_id,
            &EntityKind::Schedule.entity_id(&named.id),
        )
    }

    fn message(&self) -> Call {
        Call::ScheduleTimes(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let named = self.schedule.unwrap_or_default();
        let namespace = reads::named_namespace(node, &named.namespace_id).await?;
        let from = Timestamp::from_nanos(self.from_ns);
        let to = Timestamp::from_nanos(self.to_ns);
        let times = shown::read_schedule(node, &namespace, &named.id, |store, entity| {
            schedule::matching_times(store, entity, from, to)
        })?;
        Ok(peer::Times { times })
    }
}
