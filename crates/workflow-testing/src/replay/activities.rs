//! Finds out which activities a worker has registered. No call reports that, but each SDK lists them when it refuses a
//! task of an unknown type.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use mainstay_api::temporal::common::v1::{
    ActivityType, Payload, Payloads, WorkflowExecution, WorkflowType,
};
use mainstay_api::temporal::history::v1::history_event::Attributes as A;
use mainstay_api::temporal::workflowservice::v1::{
    PollActivityTaskQueueRequest, PollActivityTaskQueueResponse,
};
use mainstay_base::sync::lock;
use tokio::time::{Instant, sleep};

use super::{Run, StandIn};

/// The activity type of the probe, which no worker has. It also serves as the probe's ids and encoding.
const PROBE: &str = "MainstayReplayProbe";
const PYTHON: &str = "temporal-python";
/// These SDKs decode a payload before they call a dynamic activity, so one that cannot be decoded keeps it from running.
const GUARDED_SDKS: [&str; 2] = [PYTHON, "temporal-typescript"];
/// What precedes the list of activities in a refusal: in Python and TypeScript, in Go, and in Java.
const LIST_PREFIXES: [&str; 3] = [
    "available activities: ",
    "Supported types: ",
    "Known types are: ",
];
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a worker has to answer the probe.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a worker has an activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    /// It has registered the activity, or accepts every type.
    Present,
    /// It has not registered the activity.
    Missing,
    /// It polls no activities of that task queue, or did not answer.
    Unpolled,
    /// It was not asked, since its SDK would call a dynamic activity.
    Unasked,
}

/// The state of the one probe that a task queue gets.
#[derive(Debug, Default)]
struct Queue {
    /// The client name of the worker's SDK.
    sdk: String,
    /// When the check first asked about an activity of this queue. The probe is not sent before.
    asked_at: Option<Instant>,
    is_sent: bool,
    /// The message with which the worker failed the probe. Empty if it completed the probe.
    refusal: Option<String>,
}

/// The task queues that the worker polls for activities.
#[derive(Debug, Default)]
pub(super) struct Registry(Mutex<BTreeMap<String, Queue>>);

impl Registry {
    /// Answers a poll with the queue's probe, once [`Self::look_up`] has asked for it. Only one poll gets it; the
    /// others never return.
    ///
    /// The probe is a task of an unknown activity type, which the worker refuses with a list of its activities. Its
    /// payload cannot be decoded, which keeps a dynamic activity from running in Python and TypeScript.
    pub(super) async fn poll(
        &self,
        request: PollActivityTaskQueueRequest,
        sdk: &str,
    ) -> PollActivityTaskQueueResponse {
        let name = request.task_queue.unwrap_or_default().name;
        lock(&self.0).entry(name.clone()).or_default().sdk = sdk.into();

        let claim_probe = |queue: &mut Queue| {
            queue.asked_at.is_some() && !std::mem::replace(&mut queue.is_sent, true)
        };
        while !lock(&self.0).get_mut(&name).is_some_and(claim_probe) {
            sleep(RECHECK_INTERVAL).await;
        }

        let payload = Payload {
            metadata: [("encoding".into(), PROBE.into())].into(),
            ..Payload::default()
        };
        let undecodable = Some(Payloads {
            payloads: vec![payload],
        });
        let now = Some(SystemTime::now().into());
        let timeout = ANSWER_TIMEOUT.try_into().ok();

        PollActivityTaskQueueResponse {
            task_token: name.into(),
            workflow_namespace: request.namespace,
            workflow_type: Some(WorkflowType { name: PROBE.into() }),
            workflow_execution: Some(WorkflowExecution {
                workflow_id: PROBE.into(),
                run_id: PROBE.into(),
            }),
            activity_type: Some(ActivityType { name: PROBE.into() }),
            activity_id: PROBE.into(),
            // Python does not decode the input of a dynamic activity. TypeScript decodes these before it looks for the type.
            heartbeat_details: undecodable.clone().filter(|_| sdk == PYTHON),
            input: undecodable,
            attempt: 1,
            scheduled_time: now,
            current_attempt_scheduled_time: now,
            started_time: now,
            schedule_to_close_timeout: timeout,
            start_to_close_timeout: timeout,
            ..Default::default()
        }
    }

    /// Records the worker's response to a probe, whose task token is the name of its queue.
    pub(super) fn answered(&self, token: &[u8], message: &str) {
        if let Some(queue) = lock(&self.0).get_mut(&*String::from_utf8_lossy(token)) {
            queue.refusal = Some(message.into());
        }
    }

    /// Whether the queue's worker has an activity, or `None` while its answer is awaited. The first call lets a poll
    /// have the probe: a task of an unknown type, which the worker refuses with a list of its activities.
    ///
    /// Only with `asks_any_sdk` is an SDK probed in which that could run a dynamic activity. Otherwise such a worker is
    /// `Unasked`. One that polls no activities of the queue, or does not answer in time, is `Unpolled`.
    fn look_up(
        &self,
        task_queue: &str,
        activity_type: &str,
        asks_any_sdk: bool,
    ) -> Option<Registration> {
        let mut queues = lock(&self.0);
        let Some(queue) = queues.get_mut(task_queue) else {
            return Some(Registration::Unpolled);
        };
        if !asks_any_sdk && !GUARDED_SDKS.contains(&queue.sdk.as_str()) {
            return Some(Registration::Unasked);
        }

        let waited = queue.asked_at.get_or_insert_with(Instant::now).elapsed();
        let Some(refusal) = &queue.refusal else {
            return (waited > ANSWER_TIMEOUT).then_some(Registration::Unpolled);
        };

        // A response without a list comes from a dynamic activity, which accepts every type.
        let has = |list: &str| {
            list.split(',')
                .any(|name| name.trim_matches([' ', '"', '[', ']']) == activity_type)
        };
        let is_present = LIST_PREFIXES
            .iter()
            .find_map(|prefix| refusal.split_once(prefix))
            .is_none_or(|(_, list)| has(list));
        Some(if is_present {
            Registration::Present
        } else {
            Registration::Missing
        })
    }
}

impl StandIn {
    /// Whether the worker of a task queue has an activity. The worker is asked once for each queue. With `asks_any_sdk`
    /// it is asked even if that would call its dynamic activity.
    pub async fn registration(
        &self,
        task_queue: &str,
        activity_type: &str,
        asks_any_sdk: bool,
    ) -> Registration {
        loop {
            if let Some(registration) =
                self.activities
                    .look_up(task_queue, activity_type, asks_any_sdk)
            {
                return registration;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }
}

impl Run {
    /// The run's activities by the id of their Scheduled event: the task queue, the type, and whether the run still waits for it.
    #[must_use]
    pub fn activities(&self) -> BTreeMap<i64, (String, String, bool)> {
        let is_open = !self.history.ends_run(self.history.events().len());
        let mut activities = BTreeMap::new();

        for event in self.history.events() {
            let scheduled_event_id = match &event.attributes {
                Some(A::ActivityTaskScheduledEventAttributes(a)) => {
                    let queue = a.task_queue.clone().unwrap_or_default();
                    let kind = a.activity_type.clone().unwrap_or_default();
                    activities.insert(event.event_id, (queue.name, kind.name, is_open));
                    continue;
                }
                Some(A::ActivityTaskCompletedEventAttributes(a)) => a.scheduled_event_id,
                Some(A::ActivityTaskFailedEventAttributes(a)) => a.scheduled_event_id,
                Some(A::ActivityTaskTimedOutEventAttributes(a)) => a.scheduled_event_id,
                Some(A::ActivityTaskCanceledEventAttributes(a)) => a.scheduled_event_id,
                _ => continue,
            };

            // The event has ended an activity.
            activities
                .entry(scheduled_event_id)
                .and_modify(|(.., is_pending)| *is_pending = false);
        }
        activities
    }
}
