//! Faults of activities. None adds an attempt that the retry policy would not allow.

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::Timestamp;
use mainstay_frontend::interceptor::Next;
use mainstay_runtime::Runtime;
use tonic::Status;

use crate::fault::Kind;
use crate::journal::Note;
use crate::server::Chaos;
use crate::workflow_tasks::IDENTITY;

/// Tasks with a shorter time-out are not held: the delay might make them miss it.
pub(crate) const HELD_FROM: Duration = Duration::from_secs(3);
/// Answers to tasks with a longer time-out are not dropped: it passes in real time.
pub(crate) const DROPPED_UP_TO: Duration = Duration::from_secs(10);
/// Of the failed attempts after this one, only the powers of two are noted. When time is skipped, there is no pause
/// between them.
const NOTED_ATTEMPTS_MAX: u32 = 16;
const NOTED_MESSAGE_CHARS_MAX: usize = 400;

/// An attempt that a worker has.
pub(crate) struct Attempt {
    run_id: String,
    activity_id: String,
    /// Counted from 1.
    number: u32,
    place: String,
    /// Whether the retry policy allows no further attempt.
    is_last: bool,
    started: Timestamp,
    /// The time from its start to the nearest of its timeouts.
    timeout: Duration,
    /// The time from its start to the timeout of the whole activity.
    time_left: Duration,
}

/// Converts a timeout. One that is missing or zero means no limit, and becomes `Duration::MAX`.
pub(crate) fn limit(timeout: Option<prost_types::Duration>) -> Duration {
    timeout
        .and_then(|timeout| timeout.try_into().ok())
        .filter(|timeout: &Duration| !timeout.is_zero())
        .unwrap_or(Duration::MAX)
}

impl Attempt {
    /// Describes the attempt that a poll has returned. `place` is the activity's name in faults, which is the same in
    /// each run of a test. A timeout that is not set counts as unlimited.
    fn of(
        task: &PollActivityTaskQueueResponse,
        run_id: String,
        place: String,
        started: Timestamp,
    ) -> Self {
        let maximum_attempts = task
            .retry_policy
            .as_ref()
            .map_or(0, |policy| policy.maximum_attempts);
        let seconds = |time: Option<prost_types::Timestamp>| time.unwrap_or_default().seconds;
        let used =
            Duration::from_secs(seconds(task.started_time).abs_diff(seconds(task.scheduled_time)));
        let time_left = limit(task.schedule_to_close_timeout).saturating_sub(used);
        let timeout = limit(task.start_to_close_timeout)
            .min(limit(task.heartbeat_timeout))
            .min(time_left);

        Self {
            run_id,
            activity_id: task.activity_id.clone(),
            number: task.attempt.unsigned_abs(),
            place,
            is_last: maximum_attempts > 0 && task.attempt >= maximum_attempts,
            started,
            timeout,
            time_left,
        }
    }

    fn elapsed(&self, now: Timestamp) -> Duration {
        Duration::from_nanos((now - self.started).as_nanos().max(0).unsigned_abs())
    }
}

impl<R: Runtime> Chaos<R> {
    /// Handles PollActivityTaskQueue. The fault `overlap` fails the attempt at the server and still gives it to the
    /// worker, so that it runs beside its retry. Any other attempt is remembered for the faults of its completion.
    pub(crate) async fn poll_activity(
        &self,
        request: PollActivityTaskQueueRequest,
        next: &Next,
    ) -> Result<PollActivityTaskQueueResponse, Status> {
        let task: PollActivityTaskQueueResponse =
            next.call("PollActivityTaskQueue", &request).await?;
        // An empty poll, a type that is spared from faults and an unknown workflow pass unchanged.
        let Some(attempt) = self.attempt_of(&task) else {
            return Ok(task);
        };

        // An activity that fails by itself may need every attempt that its policy allows. `profile.retried` has the
        // types that needed more than one in earlier runs of the tests.
        let needs_attempts = task
            .retry_policy
            .as_ref()
            .is_some_and(|policy| policy.maximum_attempts > 0)
            && task
                .activity_type
                .as_ref()
                .is_some_and(|kind| self.plan.profile.retried.contains(&kind.name));
        if !needs_attempts
            && self.may_retry(&attempt, Duration::ZERO)
            && let Some(delay) = self.strike(Kind::Overlap, &attempt.run_id, &attempt.place)
        {
            // The failure is retryable. If the server refuses it, the worker gets an ordinary attempt.
            let _refused = give_up(&request.namespace, task.task_token.clone(), false, next).await;
            R::sleep(delay).await;
        } else {
            self.state()
                .attempts
                .insert(task.task_token.clone(), attempt);
        }
        Ok(task)
    }

    /// The attempt that a task begins. `None` if it gets no faults: the poll was empty, its type is spared,
    /// or its workflow is unknown.
    fn attempt_of(&self, task: &PollActivityTaskQueueResponse) -> Option<Attempt> {
        let activity_type = task.activity_type.as_ref()?;
        if self.plan.spared.contains(&activity_type.name) {
            return None;
        }

        let run_id = task.workflow_execution.as_ref()?.run_id.clone();
        let place = {
            let mut state = self.state();
            let (_, run) = state.workflows.get(&run_id)?;
            run.activities.get(&task.activity_id)?.place.clone()
        };
        Some(Attempt::of(task, run_id, place, R::wall_clock()))
    }

    /// Whether another attempt would follow after a wait, and have the time that this one took.
    fn may_retry(&self, attempt: &Attempt, wait: Duration) -> bool {
        let is_cancelled = self
            .state()
            .workflows
            .get(&attempt.run_id)
            .is_none_or(|(_, run)| run.cancels_activities);
        let needed = 2 * attempt.elapsed(R::wall_clock()) + HELD_FROM + wait;
        !attempt.is_last && !is_cancelled && attempt.time_left > needed
    }

    /// Handles RespondActivityTaskCompleted, and injects at most one fault. `fail` turns the result into a final
    /// failure, and `again` into one that is retried. `timeout` drops it, and `late` delays it. After the first three,
    /// the worker gets NOT_FOUND.
    pub(crate) async fn complete_activity(
        &self,
        request: RespondActivityTaskCompletedRequest,
        next: &Next,
    ) -> Result<(), Status> {
        let attempt = self.state().attempts.remove(&request.task_token);
        if let Some(attempt) = attempt {
            // `strike` returns the fault's delay if the plan injects that fault here, and otherwise `None`.
            let strike = |kind| self.strike(kind, &attempt.run_id, &attempt.place);
            if strike(Kind::Fail).is_some() {
                give_up(&request.namespace, request.task_token, true, next).await?;
                return Err(gone());
            }
            if self.may_retry(&attempt, Duration::ZERO) && strike(Kind::Again).is_some() {
                give_up(&request.namespace, request.task_token, false, next).await?;
                return Err(gone());
            }
            // The timeout passes in real time, so it must be short.
            if attempt.timeout <= DROPPED_UP_TO
                && self.may_retry(&attempt, 2 * DROPPED_UP_TO)
                && strike(Kind::Timeout).is_some()
            {
                return Err(gone());
            }

            // A delay must not make the attempt time out.
            let until_timeout = attempt
                .timeout
                .saturating_sub(attempt.elapsed(R::wall_clock()));
            if until_timeout >= HELD_FROM
                && let Some(delay) = strike(Kind::Late)
            {
                R::sleep(delay).await;
            }
        }

        next.call("RespondActivityTaskCompleted", &request).await
    }

    /// The note about an attempt that a worker has failed, so that a test which never ends can be explained. `None` if
    /// the attempt is unknown, or is not one of those that are noted.
    pub(crate) fn failure_note(&self, request: RespondActivityTaskFailedRequest) -> Option<Note> {
        let mut guard = self.state();
        let state = &mut *guard;
        let attempt = state.attempts.get(&request.task_token)?;
        if attempt.number > NOTED_ATTEMPTS_MAX && !attempt.number.is_power_of_two() {
            return None;
        }

        let (chain, _) = state.workflows.get(&attempt.run_id)?;
        let message = request.failure.unwrap_or_default().message;
        Some(Note::ActivityFailed {
            workflow: chain.name.clone(),
            run_id: attempt.run_id.clone(),
            activity_id: attempt.activity_id.clone(),
            attempt: attempt.number,
            message: message.chars().take(NOTED_MESSAGE_CHARS_MAX).collect(),
        })
    }
}

/// The response to a completion that a fault has kept from being applied. It must not be acknowledged.
fn gone() -> Status {
    Status::not_found("the attempt has timed out (a fault injected by the server)")
}

/// Fails an attempt, so that the next one follows at once, or none if `non_retryable`.
async fn give_up(
    namespace: &str,
    task_token: Bytes,
    non_retryable: bool,
    next: &Next,
) -> Result<(), Status> {
    let next_retry_delay = Some(prost_types::Duration {
        seconds: 0,
        nanos: 1_000_000,
    });
    let info = ApplicationFailureInfo {
        r#type: "InjectedFault".into(),
        next_retry_delay,
        non_retryable,
        ..Default::default()
    };
    let failure = Failure {
        message: "the attempt was lost (a fault injected by the server)".into(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    };

    let request = RespondActivityTaskFailedRequest {
        task_token,
        failure: Some(failure),
        namespace: namespace.into(),
        identity: IDENTITY.into(),
        ..Default::default()
    };
    next.call("RespondActivityTaskFailed", &request).await
}
