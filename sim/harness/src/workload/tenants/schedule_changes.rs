//! Schedules that an operator changes while they act. No update loses an action, also while that waits for its
//! jitter; none is taken for a time within a pause; and buffered actions run one after the other.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_api::temporal::schedule::v1::schedule_action::Action;
use mainstay_api::temporal::schedule::v1::{
    BackfillRequest, IntervalSpec, Schedule, ScheduleAction, SchedulePatch, SchedulePolicies,
    ScheduleSpec, ScheduleState,
};
use mainstay_api::temporal::workflow::v1::{NewWorkflowExecutionInfo, WorkflowExecutionInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use crate::client::namespace::{Namespace, back_off, nanos, succeed};
use crate::client::task_queue;
use crate::coverage;
use crate::violation::{Invariant, ensure};

/// As many as a description shows. The limit also bounds what a clock that is a day ahead starts.
const ACTIONS_MAX: i64 = 10;
const BACKFILLED: i64 = 3;
const CHANGED: &str = "changed";
const BUFFERED: &str = "buffered";

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ScheduleChanges {
    /// Between the nominal times.
    pub interval: Duration,
    /// Whether an action may come at any time before the next nominal one.
    pub has_jitter: bool,
    /// The wait before each update, and whether the schedule is paused after it.
    pub updates: Vec<(Duration, bool)>,
}

/// A time without a pause, by the clock of the schedule's shard, in nanoseconds.
type Period = std::ops::RangeInclusive<i64>;

impl ScheduleChanges {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let (interval, has_jitter) = (Duration::from_secs(1 + prng.below(3)), prng.below(3) != 0);
        let updates = (0..2 + prng.below(5))
            .map(|_| (Duration::from_millis(prng.below(4_000)), prng.below(3) == 0));
        Self {
            interval,
            has_jitter,
            updates: updates.collect(),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        join(self.change(namespace), self.backfill(namespace)).await;
    }

    async fn change(&self, namespace: &Namespace) {
        create(
            namespace,
            CHANGED,
            self.definition(CHANGED, Overlap::AllowAll, false),
            None,
        )
        .await;
        let mut since = Some(nanos(
            describe(namespace, CHANGED)
                .await
                .info
                .unwrap_or_default()
                .create_time,
        ));
        let mut periods = Vec::new();
        for (number, (wait, is_paused)) in self
            .updates
            .iter()
            .chain([&(self.interval, true)])
            .enumerate()
        {
            SimRuntime::sleep(*wait).await;
            let at = update(namespace, &format!("update-{number}"), *is_paused).await;
            if *is_paused {
                periods.extend(since.take().map(|since| since..=at));
            } else {
                since.get_or_insert(at);
            }
        }
        let mut failures = 0;
        // An action is shown once its workflow has started.
        let actions = loop {
            let described = describe(namespace, CHANGED).await;
            let taken = ACTIONS_MAX
                - described
                    .schedule
                    .and_then(|it| it.state)
                    .unwrap_or_default()
                    .remaining_actions;
            let actions = described.info.unwrap_or_default().recent_actions;
            if actions.len() as i64 == taken {
                break actions;
            }
            back_off(&mut failures).await;
        };
        let mut times: Vec<i64> = actions
            .iter()
            .map(|action| nanos(action.schedule_time))
            .collect();
        times.sort_unstable();
        let runs = running(namespace, CHANGED).await;
        let is_right =
            runs.len() == times.len() && follows(self.interval.as_nanos() as i64, &periods, &times);
        ensure(is_right, Invariant::SchedulesActOnce, || {
            format!(
                "{self:?} was active in {periods:?}, acted at {times:?}, and has {} workflows",
                runs.len()
            )
        });
        for run in runs {
            namespace
                .terminate(&run.execution.unwrap_or_default())
                .await;
        }
    }

    /// A paused schedule makes up for several times, whose workflows must not overlap.
    async fn backfill(&self, namespace: &Namespace) {
        let time = |intervals: i64| {
            let seconds = (1_000_000 + intervals) * self.interval.as_secs() as i64;
            Some(prost_types::Timestamp { seconds, nanos: 0 })
        };
        let request = BackfillRequest {
            start_time: time(1),
            end_time: time(BACKFILLED),
            overlap_policy: 0,
        };
        let patch = SchedulePatch {
            backfill_request: vec![request],
            ..SchedulePatch::default()
        };
        let plain = Self {
            has_jitter: false,
            ..self.clone()
        };
        create(
            namespace,
            BUFFERED,
            plain.definition(BUFFERED, Overlap::BufferAll, true),
            Some(patch),
        )
        .await;
        let (mut seen, mut failures) = (BTreeSet::new(), 0);
        while seen.len() < BACKFILLED as usize {
            let mut runs = running(namespace, BUFFERED).await;
            ensure(runs.len() <= 1, Invariant::SchedulesActOnce, || {
                format!("buffered actions overlap: {runs:?}")
            });
            let Some(run) = runs.pop().and_then(|run| run.execution) else {
                back_off(&mut failures).await;
                continue;
            };
            namespace.terminate(&run).await;
            ensure(
                seen.insert(run.workflow_id),
                Invariant::SchedulesActOnce,
                || format!("one of {seen:?} ran twice"),
            );
        }
    }

    /// Its workflows have the schedule's id as their type. No worker takes them.
    pub(super) fn definition(&self, id: &str, overlap: Overlap, paused: bool) -> Schedule {
        let interval = self.interval.try_into().ok();
        let workflow = NewWorkflowExecutionInfo {
            workflow_id: id.into(),
            workflow_type: Some(WorkflowType { name: id.into() }),
            task_queue: task_queue(),
            ..Default::default()
        };
        Schedule {
            spec: Some(ScheduleSpec {
                interval: vec![IntervalSpec {
                    interval,
                    phase: None,
                }],
                jitter: interval.filter(|_| self.has_jitter),
                ..ScheduleSpec::default()
            }),
            action: Some(ScheduleAction {
                action: Some(Action::StartWorkflow(workflow)),
            }),
            policies: Some(SchedulePolicies {
                overlap_policy: overlap as i32,
                ..SchedulePolicies::default()
            }),
            state: Some(ScheduleState {
                paused,
                limited_actions: true,
                remaining_actions: ACTIONS_MAX,
                ..ScheduleState::default()
            }),
        }
    }
}

pub(super) async fn create(
    namespace: &Namespace,
    id: &str,
    schedule: Schedule,
    initial_patch: Option<SchedulePatch>,
) {
    let request = api::CreateScheduleRequest {
        namespace: namespace.name.into(),
        schedule_id: id.into(),
        schedule: Some(schedule),
        initial_patch,
        request_id: id.into(),
        ..Default::default()
    };
    succeed!(namespace, stub.create_schedule, request);
}

pub(super) async fn describe(namespace: &Namespace, id: &str) -> api::DescribeScheduleResponse {
    let request = api::DescribeScheduleRequest {
        namespace: namespace.name.into(),
        schedule_id: id.into(),
    };
    succeed!(namespace, stub.describe_schedule, request)
}

/// Read-modify-write under the conflict token, so that a late copy changes nothing. Returns when it took effect.
async fn update(namespace: &Namespace, note: &str, is_paused: bool) -> i64 {
    loop {
        let described = describe(namespace, CHANGED).await;
        let mut schedule = described.schedule.unwrap_or_default();
        let state = schedule.state.get_or_insert_default();
        if state.notes == note {
            coverage::met("update-schedule");
            return nanos(described.info.unwrap_or_default().update_time);
        }
        (state.notes, state.paused) = (note.into(), is_paused);
        let request = api::UpdateScheduleRequest {
            namespace: namespace.name.into(),
            schedule_id: CHANGED.into(),
            schedule: Some(schedule),
            conflict_token: described.conflict_token,
            ..Default::default()
        };
        succeed!(namespace, stub.update_schedule, request);
    }
}

async fn running(namespace: &Namespace, id: &str) -> Vec<WorkflowExecutionInfo> {
    namespace
        .list(
            &format!("WorkflowType = '{id}' AND ExecutionStatus = 'Running'"),
            100,
        )
        .await
}

/// Whether each of these sorted times is in a period, and a period has one in each interval from its first whole one
/// to its last action.
fn follows(interval: i64, periods: &[Period], times: &[i64]) -> bool {
    let is_complete = |period: &Period| {
        let slots: Vec<i64> = times
            .iter()
            .filter(|time| period.contains(time))
            .map(|time| time / interval)
            .collect();
        let begins_in_time = slots
            .first()
            .is_none_or(|first| *first <= period.start() / interval + 1);
        begins_in_time && slots.windows(2).all(|pair| pair[1] == pair[0] + 1)
    };
    times
        .iter()
        .all(|time| periods.iter().any(|period| period.contains(time)))
        && periods.iter().all(is_complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_interval_is_left_out_and_no_pause_is_made_up_for() {
        let is_right = |times: &[i64]| follows(10, &[5..=38, 62..=99], times);
        assert!(is_right(&[19, 20, 33, 64, 77]));
        assert!(!is_right(&[19, 33]), "one is lost");
        assert!(!is_right(&[20, 33]), "the first is lost");
        assert!(!is_right(&[19, 20, 33, 51, 64]), "one is made up for");
    }
}
