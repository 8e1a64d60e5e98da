//! Inputs of a drawn size in work that the server repeats by itself: a backfill that is longer than a schedule's window of starts, and the
//! attempts of an activity. Each time starts one workflow, and each attempt gets the whole input.

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::common::v1::{ActivityType, Payload, Payloads};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy::AllowAll;
use mainstay_api::temporal::schedule::v1::{
    BackfillRequest, SchedulePatch, schedule_action::Action,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;

use super::schedule_changes::{ScheduleChanges, create, describe};
use crate::client::namespace::{Namespace, back_off, named_queue, retry, sorted_ids, succeed};
use crate::violation::{Invariant, ensure};

const ID: &str = "large";
const ATTEMPTS: usize = 2;

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LargeInputs {
    /// Of the activity's input. That of each workflow is half of it.
    pub bytes: usize,
    /// How many times are backfilled.
    pub times: i64,
}

pub(super) fn input(bytes: usize) -> Option<Payloads> {
    let data = (0..bytes).map(|at| at as u8).collect();
    Some(Payloads {
        payloads: vec![Payload {
            data,
            ..Payload::default()
        }],
    })
}

impl LargeInputs {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            bytes: 2_000 + prng.below(14_000) as usize,
            times: 30 + prng.below(20) as i64,
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        join(self.backfill(namespace), self.attempts(namespace)).await;
    }

    async fn backfill(&self, namespace: &Namespace) {
        let each_second = ScheduleChanges {
            interval: Duration::from_secs(1),
            has_jitter: false,
            updates: Vec::new(),
        };
        let mut schedule = each_second.definition(ID, AllowAll, true);
        if let Some(Action::StartWorkflow(workflow)) =
            &mut schedule.action.get_or_insert_default().action
        {
            workflow.input = input(self.bytes / 2);
        }
        let [start_time, end_time] = [1, self.times].map(|times| {
            Some(prost_types::Timestamp {
                seconds: 1_000_000 + times,
                nanos: 0,
            })
        });
        let backfill_request = vec![BackfillRequest {
            start_time,
            end_time,
            overlap_policy: 0,
        }];
        create(
            namespace,
            ID,
            schedule,
            Some(SchedulePatch {
                backfill_request,
                ..SchedulePatch::default()
            }),
        )
        .await;
        let mut failures = 0;
        while describe(namespace, ID)
            .await
            .info
            .unwrap_or_default()
            .action_count
            < self.times
        {
            back_off(&mut failures).await;
        }
        let runs = namespace.list("", 100).await;
        let ids = sorted_ids(&runs);
        ensure(
            ids.len() as i64 == self.times && ids.is_sorted_by(|one, next| one < next),
            Invariant::SchedulesActOnce,
            || format!("{self:?} has started {ids:?}"),
        );
        join_all(
            runs.iter()
                .flat_map(|run| &run.execution)
                .map(|run| namespace.terminate(run)),
        )
        .await;
    }

    /// Each attempt reports once and times out.
    async fn attempts(&self, namespace: &Namespace) {
        let name = || namespace.name.to_owned();
        let start = api::StartActivityExecutionRequest {
            namespace: name(),
            activity_id: ID.into(),
            request_id: ID.into(),
            activity_type: Some(ActivityType { name: ID.into() }),
            task_queue: named_queue(ID),
            start_to_close_timeout: Duration::from_secs(2).try_into().ok(),
            input: input(self.bytes),
            ..Default::default()
        };
        succeed!(namespace, stub.start_activity_execution, start);
        let poll = api::PollActivityTaskQueueRequest {
            namespace: name(),
            task_queue: named_queue(ID),
            ..Default::default()
        };
        let mut attempts = 0;
        while attempts < ATTEMPTS {
            let task = succeed!(namespace, stub.poll_activity_task_queue, poll.clone());
            if task.task_token.is_empty() {
                continue;
            }
            attempts += 1;
            ensure(
                task.input == input(self.bytes),
                Invariant::AcknowledgedEffects,
                || format!("attempt {} of {self:?} has another input", task.attempt),
            );
            let heartbeat = api::RecordActivityTaskHeartbeatRequest {
                namespace: name(),
                task_token: task.task_token,
                ..Default::default()
            };
            let _timed_out = retry!(namespace, stub.record_activity_task_heartbeat, heartbeat);
        }
        let stop = api::TerminateActivityExecutionRequest {
            namespace: name(),
            activity_id: ID.into(),
            request_id: ID.into(),
            ..Default::default()
        };
        succeed!(namespace, stub.terminate_activity_execution, stop);
    }
}
