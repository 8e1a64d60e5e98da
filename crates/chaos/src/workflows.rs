//! What is known of the workflows that have passed by, and the names of their places. Event ids will not do as places, since faults shift
//! them: an activity is its type and number in the chain, and a workflow task is named by its first new event.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::command::v1::{Command, command::Attributes as Commanded};
use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowExecutionStartedEventAttributes as Started,
    history_event::Attributes as A,
};

use crate::names::{self, CHILD, Mask, part};

/// How often each text was counted.
#[derive(Clone, Default)]
pub(crate) struct Counts(BTreeMap<String, u32>);

impl Counts {
    /// The text with the number that it would get next.
    pub(crate) fn peek(&self, text: &str) -> String {
        format!("{text} #{}", self.0.get(text).map_or(1, |count| count + 1))
    }

    /// Counts the text, and returns it with its number, such as `signal pay #2`.
    pub(crate) fn count(&mut self, text: &str) -> String {
        let numbered = self.peek(text);
        *self.0.entry(text.into()).or_default() += 1;
        numbered
    }
}

/// A run with those that follow it.
#[derive(Default)]
pub(crate) struct Chain {
    pub(crate) name: String,
    pub(crate) workflow_type: String,
    pub(crate) counts: Counts,
    /// The places of clients' calls, by the ids that their retries share.
    pub(crate) calls: BTreeMap<String, String>,
    /// How many of its runs got the fault `suggest`.
    pub(crate) suggestions: u32,
}

/// An activity that a run has scheduled.
pub(crate) struct Activity {
    pub(crate) place: String,
    pub(crate) activity_type: String,
}

/// What is known of one run.
#[derive(Default)]
pub(crate) struct Run {
    /// The first run of its chain.
    pub(crate) chain: String,
    pub(crate) task_timeout: std::time::Duration,
    /// The Started event of its latest workflow task.
    pub(crate) task: i64,
    /// Whether it has got a signal, an update or a query.
    pub(crate) is_called: bool,
    /// Whether `early` has failed a task since one completed.
    pub(crate) is_withheld: bool,
    /// Its activities, by activity id.
    pub(crate) activities: BTreeMap<String, Activity>,
    /// The names of its children, by workflow id.
    children: BTreeMap<String, String>,
    /// Activity ids by Scheduled event.
    scheduled: BTreeMap<i64, String>,
    /// An activity that is to be cancelled gets no further attempt.
    pub(crate) cancels_activities: bool,
    /// Whether the fault `suggest` has struck it.
    pub(crate) is_suggested: bool,
    /// Tasks that its workers have failed since one completed.
    pub(crate) failures: u32,
}

/// The start of a run, by a request or by its first event.
pub(crate) struct Start<'a> {
    pub(crate) workflow_type: &'a str,
    pub(crate) workflow_id: &'a str,
    pub(crate) run_id: &'a str,
    pub(crate) input: Option<&'a Payloads>,
    pub(crate) event: Option<&'a Started>,
}

/// All workflows that the server has seen.
#[derive(Default)]
pub(crate) struct Workflows {
    /// By the id of their first run.
    pub(crate) chains: BTreeMap<String, Chain>,
    pub(crate) runs: BTreeMap<String, Run>,
    /// The last run of each namespace and workflow id.
    pub(crate) latest: BTreeMap<(String, String), String>,
    /// The runs whose histories are still being recorded.
    pub(crate) recording: BTreeSet<String>,
    names: Counts,
}

impl Workflows {
    /// Registers a run. If it is new, returns the name of its chain, which is a first run with those that follow it.
    /// Faults refer to a workflow by that name, so `mask` hides what differs between runs of a test, such as UUIDs.
    pub(crate) fn begin(
        &mut self,
        namespace: &str,
        start: &Start<'_>,
        mask: &Mask,
    ) -> Option<String> {
        if self.runs.contains_key(start.run_id) {
            return None;
        }

        let first = start
            .event
            .map(|event| event.first_execution_run_id.as_str())
            .filter(|id| !id.is_empty());
        let chain = first.unwrap_or(start.run_id).to_owned();
        if !self.chains.contains_key(&chain) {
            // A child got its name when its parent started it. Any other workflow is named by its start.
            let parent = start.event.and_then(|event| {
                self.runs
                    .get(&event.parent_workflow_execution.as_ref()?.run_id)
            });
            let of_child = parent
                .and_then(|parent| parent.children.get(start.workflow_id))
                .cloned();
            let name = of_child.unwrap_or_else(|| {
                self.names.count(&mask.name(
                    start.workflow_type,
                    start.workflow_id,
                    &names::json_of(start.input),
                ))
            });
            self.chains.insert(
                chain.clone(),
                Chain {
                    name,
                    workflow_type: start.workflow_type.into(),
                    ..Chain::default()
                },
            );
        }

        let name = self.chains.get(&chain).map(|chain| chain.name.clone());
        self.latest.insert(
            (namespace.into(), start.workflow_id.into()),
            start.run_id.into(),
        );
        self.runs.insert(
            start.run_id.into(),
            Run {
                chain,
                ..Run::default()
            },
        );
        name
    }

    /// Looks up a run and its chain.
    pub(crate) fn get(&mut self, run_id: &str) -> Option<(&mut Chain, &mut Run)> {
        let run = self.runs.get_mut(run_id)?;
        Some((self.chains.get_mut(&run.chain)?, run))
    }

    /// Returns `run_id`, or the id of the workflow's last run if it is empty.
    pub(crate) fn resolve_run_id(
        &self,
        namespace: &str,
        workflow_id: &str,
        run_id: &str,
    ) -> Option<String> {
        if run_id.is_empty() {
            self.latest
                .get(&(namespace.into(), workflow_id.into()))
                .cloned()
        } else {
            Some(run_id.into())
        }
    }
}

impl Run {
    /// Names the activities and children that commands are about to start, by their type and their number in the chain
    /// of runs. Faults refer to them by these names.
    pub(crate) fn name_items(&mut self, chain: &mut Chain, commands: &[Command]) {
        for command in commands {
            match &command.attributes {
                Some(Commanded::ScheduleActivityTaskCommandAttributes(a)) => {
                    let kind = a.activity_type.as_ref().map_or("", |kind| &kind.name);
                    let place = chain.counts.count(&format!("activity {}", part(kind)));
                    self.activities.insert(
                        a.activity_id.clone(),
                        Activity {
                            place,
                            activity_type: kind.into(),
                        },
                    );
                }
                Some(Commanded::StartChildWorkflowExecutionCommandAttributes(a)) => {
                    let kind = a.workflow_type.as_ref().map_or("", |kind| &kind.name);
                    let name = chain
                        .counts
                        .count(&format!("{}{CHILD}{}", chain.name, part(kind)));
                    self.children.insert(a.workflow_id.clone(), name);
                }
                // An activity that is to be cancelled gets no further attempt, so faults must not count on a retry.
                Some(Commanded::RequestCancelActivityTaskCommandAttributes(_)) => {
                    self.cancels_activities = true
                }
                _ => {}
            }
        }
    }

    /// Names the cause of a workflow task by the first of its new events that is one, such as a signal. Also
    /// remembers what the events say about activities and the task timeout.
    pub(crate) fn cause(&mut self, events: &[HistoryEvent]) -> Option<String> {
        for event in events {
            match &event.attributes {
                Some(A::ActivityTaskScheduledEventAttributes(a)) => {
                    self.scheduled.insert(event.event_id, a.activity_id.clone());
                }
                Some(A::WorkflowExecutionStartedEventAttributes(a)) => {
                    self.task_timeout = a
                        .workflow_task_timeout
                        .and_then(|timeout| timeout.try_into().ok())
                        .unwrap_or_default();
                }
                _ => {}
            }
        }

        let activity = |scheduled: i64| {
            let activity_id = self.scheduled.get(&scheduled)?;
            Some(self.activities.get(activity_id)?.place.clone())
        };
        events
            .iter()
            .find_map(|event| match event.attributes.as_ref()? {
                A::WorkflowExecutionStartedEventAttributes(_) => Some("start".into()),
                A::ActivityTaskCompletedEventAttributes(a) => activity(a.scheduled_event_id),
                A::ActivityTaskFailedEventAttributes(a) => activity(a.scheduled_event_id),
                A::ActivityTaskTimedOutEventAttributes(a) => activity(a.scheduled_event_id),
                A::ActivityTaskCanceledEventAttributes(a) => activity(a.scheduled_event_id),
                A::TimerFiredEventAttributes(_) => Some("timer".into()),
                A::WorkflowExecutionSignaledEventAttributes(a) => {
                    Some(format!("signal {}", part(&a.signal_name)))
                }
                A::WorkflowExecutionCancelRequestedEventAttributes(_) => {
                    Some("cancellation".into())
                }
                A::ChildWorkflowExecutionStartedEventAttributes(_) => Some("child start".into()),
                A::ChildWorkflowExecutionCompletedEventAttributes(_)
                | A::ChildWorkflowExecutionFailedEventAttributes(_) => Some("child".into()),
                _ => None,
            })
    }
}
