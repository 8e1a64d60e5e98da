//! Which activities a worker has. No call tells, but each SDK lists them when it refuses a task of an unknown type.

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

const PROBE: &str = "MainstayReplayProbe";
const PYTHON: &str = "temporal-python";
/// These decode a payload before they call a dynamic activity, so one that cannot be decoded keeps it from running.
const GUARDED: [&str; 2] = [PYTHON, "temporal-typescript"];
/// What precedes the list: in Python and TypeScript, in Go, and in Java.
const LISTS: [&str; 3] = [
    "available activities: ",
    "Supported types: ",
    "Known types are: ",
];
const LOOK_EVERY: Duration = Duration::from_millis(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Whether a worker has an activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    /// It has, or it takes every type.
    Present,
    /// It has not.
    Missing,
    /// It polls no activities of that task queue, or did not answer.
    Unpolled,
    /// It was not asked, since its SDK would call a dynamic activity.
    Unasked,
}

#[derive(Debug, Default)]
struct Queue {
    sdk: String,
    asked: Option<Instant>,
    is_sent: bool,
    refusal: Option<String>,
}

/// The task queues that the worker polls for activities.
#[derive(Debug, Default)]
pub(super) struct Registry(Mutex<BTreeMap<String, Queue>>);

impl Registry {
    /// Waits until the probe is wanted.
    pub(super) async fn poll(
        &self,
        request: PollActivityTaskQueueRequest,
        sdk: &str,
    ) -> PollActivityTaskQueueResponse {
        let name = request.task_queue.unwrap_or_default().name;
        lock(&self.0).entry(name.clone()).or_default().sdk = sdk.into();
        let takes = |queue: &mut Queue| {
            queue.asked.is_some() && !std::mem::replace(&mut queue.is_sent, true)
        };
        while !lock(&self.0).get_mut(&name).is_some_and(takes) {
            sleep(LOOK_EVERY).await;
        }
        let payload = Payload {
            metadata: [("encoding".into(), PROBE.into())].into(),
            ..Payload::default()
        };
        let undecodable = Some(Payloads {
            payloads: vec![payload],
        });
        let (now, limit) = (
            Some(SystemTime::now().into()),
            ANSWER_WITHIN.try_into().ok(),
        );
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
            schedule_to_close_timeout: limit,
            start_to_close_timeout: limit,
            ..Default::default()
        }
    }

    pub(super) fn answered(&self, token: &[u8], message: &str) {
        if let Some(queue) = lock(&self.0).get_mut(&*String::from_utf8_lossy(token)) {
            queue.refusal = Some(message.into());
        }
    }

    /// None while the answer is awaited.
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
        if !asks_any_sdk && !GUARDED.contains(&queue.sdk.as_str()) {
            return Some(Registration::Unasked);
        }
        let waited = queue.asked.get_or_insert_with(Instant::now).elapsed();
        let Some(refusal) = &queue.refusal else {
            return (waited > ANSWER_WITHIN).then_some(Registration::Unpolled);
        };
        let has = |list: &str| {
            list.split(',')
                .any(|name| name.trim_matches([' ', '"', '[', ']']) == activity_type)
        };
        let is_present = LISTS
            .iter()
            .find_map(|before| refusal.split_once(before))
            .is_none_or(|(_, list)| has(list));
        Some(if is_present {
            Registration::Present
        } else {
            Registration::Missing
        })
    }
}

impl StandIn {
    /// Asks the worker once for each task queue. `asks_any_sdk`: also if a dynamic activity would be called.
    pub async fn registration(
        &self,
        task_queue: &str,
        activity_type: &str,
        asks_any_sdk: bool,
    ) -> Registration {
        loop {
            if let Some(known) = self
                .activities
                .look_up(task_queue, activity_type, asks_any_sdk)
            {
                return known;
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

impl Run {
    /// Task queue and type of each activity by its Scheduled event, and whether the run still waits for it.
    #[must_use]
    pub fn activities(&self) -> BTreeMap<i64, (String, String, bool)> {
        let (mut all, is_open) = (
            BTreeMap::new(),
            !self.history.ends_run(self.history.events().len()),
        );
        for event in self.history.events() {
            let ended = match &event.attributes {
                Some(A::ActivityTaskScheduledEventAttributes(a)) => {
                    let (queue, kind) = (
                        a.task_queue.clone().unwrap_or_default(),
                        a.activity_type.clone().unwrap_or_default(),
                    );
                    all.insert(event.event_id, (queue.name, kind.name, is_open));
                    continue;
                }
                Some(A::ActivityTaskCompletedEventAttributes(a)) => a.scheduled_event_id,
                Some(A::ActivityTaskFailedEventAttributes(a)) => a.scheduled_event_id,
                Some(A::ActivityTaskTimedOutEventAttributes(a)) => a.scheduled_event_id,
                Some(A::ActivityTaskCanceledEventAttributes(a)) => a.scheduled_event_id,
                _ => continue,
            };
            all.entry(ended)
                .and_modify(|(.., is_pending)| *is_pending = false);
        }
        all
    }
}
