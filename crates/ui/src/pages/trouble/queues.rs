//! Tasks that wait in a task queue: for lack of a worker or of its version, or because the queue is paused or limited.

use std::collections::BTreeMap;

use futures_util::future::{join, join_all};
use mainstay_api::admin::TaskQueueLimits;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion as Version;
use mainstay_api::temporal::enums::v1::{
    PendingActivityState, PendingWorkflowTaskState, TaskQueueType, VersioningBehavior,
    WorkerVersioningMode,
};
use mainstay_api::temporal::taskqueue::v1::{PollerInfo, RateLimitConfig};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflow::v1::versioning_override::Override;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeTaskQueueResponse, DescribeWorkflowExecutionResponse,
};
use maud::{Markup, html};

use super::finding::attribution;
use super::{Finding, Subject};
use crate::api::if_answered;
use crate::format::{self, count, nanos, time};
use crate::link::Links;
use crate::pages::{queue_limits, task_queues};

/// A task that waits longer than this is reported even if its queue is polled.
const WAIT_MAX_NS: i64 = 30_000_000_000;

/// How a task waits. The least of a queue's waits is the one that matters most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Wait {
    /// Whether it is a retry that is not due yet.
    is_backing_off: bool,
    since: i64,
}

/// Examines concurrently the queues in which a run has tasks that no worker has started, those with the longest waits first.
pub(super) async fn of_run(subject: &Subject<'_>, queues_max: usize) -> Vec<Finding> {
    let mut queues = Vec::from_iter(waits(subject.described));
    queues.sort_by_key(|(_, wait)| *wait);
    queues.truncate(queues_max);

    let mut examinations = Vec::new();
    for ((kind, name), wait) in queues {
        examinations.push(examine(subject, kind, name, wait));
    }
    join_all(examinations).await.into_iter().flatten().collect()
}

/// The longest wait in each queue.
fn waits(described: &DescribeWorkflowExecutionResponse) -> BTreeMap<(TaskQueueType, String), Wait> {
    let mut waits = BTreeMap::new();

    if let Some(info) = &described.workflow_execution_info
        && let Some(task) = &described.pending_workflow_task
        && task.state() == PendingWorkflowTaskState::Scheduled
    {
        let wait = Wait {
            is_backing_off: false,
            since: task.scheduled_time.as_ref().map_or_else(format::now, nanos),
        };
        waits.insert((TaskQueueType::Workflow, info.task_queue.clone()), wait);
    }

    for activity in &described.pending_activities {
        let queue = activity
            .activity_options
            .as_ref()
            .and_then(|options| options.task_queue.as_ref());
        let Some(queue) = queue.filter(|_| activity.state() == PendingActivityState::Scheduled)
        else {
            continue;
        };

        // A description does not say when a retry became due, so its wait counts from the end of the last attempt.
        let since = activity
            .last_attempt_complete_time
            .or(activity.scheduled_time);
        let wait = Wait {
            is_backing_off: activity.next_attempt_schedule_time.is_some(),
            since: since.as_ref().map_or_else(format::now, nanos),
        };
        let longest = waits
            .entry((TaskQueueType::Activity, queue.name.clone()))
            .or_insert(wait);
        *longest = wait.min(*longest);
    }
    waits
}

async fn examine(
    subject: &Subject<'_>,
    kind: TaskQueueType,
    name: String,
    wait: Wait,
) -> Option<Finding> {
    let ui = subject.ui;
    let namespace = subject.run_ref.namespace.as_str();
    let described = if_answered(task_queues::describe(ui, namespace, &name, kind));
    let (described, limits) = join(described, limits_of(subject, kind, &name)).await;

    let queue = Queue {
        links: subject.run_ref.links(ui),
        run: subject.described.workflow_execution_info.as_ref()?,
        kind,
        name,
        wait,
        described: described?,
        limits,
    };
    queue.finding()
}

/// A queue's limits and whether it is paused, as far as the server says.
async fn limits_of(subject: &Subject<'_>, kind: TaskQueueType, name: &str) -> TaskQueueLimits {
    // Only activities can be limited or paused.
    if kind != TaskQueueType::Activity {
        return TaskQueueLimits::default();
    }

    let limits = queue_limits::fetch(subject.ui, &subject.run_ref.namespace, name);
    if_answered(limits).await.unwrap_or_default()
}

/// A queue in which a run has a task.
struct Queue<'a> {
    links: Links<'a>,
    run: &'a WorkflowExecutionInfo,
    kind: TaskQueueType,
    name: String,
    wait: Wait,
    described: DescribeTaskQueueResponse,
    limits: TaskQueueLimits,
}

impl Queue<'_> {
    fn finding(&self) -> Option<Finding> {
        // These keep every task waiting, however new it is.
        if self.limits.paused {
            return Some(self.paused());
        }
        if let Some(rate_limit) = self.rate_limit_of_zero() {
            return Some(self.stopped(rate_limit));
        }
        if self.described.pollers.is_empty() {
            return Some(self.unpolled());
        }

        let is_overdue = !self.wait.is_backing_off
            && format::now().saturating_sub(self.wait.since) > WAIT_MAX_NS;
        if !is_overdue {
            return None;
        }

        let polled: Vec<Option<Version>> = self.described.pollers.iter().map(version_of).collect();
        let missing = self
            .routed_versions(&polled)
            .into_iter()
            .find(|version| !polled.contains(version));
        Some(match missing {
            Some(version) => self.without_version(version.as_ref()),
            None => self.slow(),
        })
    }

    fn rate_limit_of_zero(&self) -> Option<&RateLimitConfig> {
        let config = self.described.config.as_ref()?.queue_rate_limit.as_ref()?;
        (config.rate_limit.as_ref()?.requests_per_second <= 0.0).then_some(config)
    }

    /// The versions whose workers may get the run's task. `None` stands for unversioned workers.
    fn routed_versions(&self, polled: &[Option<Version>]) -> Vec<Option<Version>> {
        // A run's version also gets its activities in another queue, but only if it serves that queue.
        let own = own_version(self.run).cloned();
        if own.is_some() && (self.name == self.run.task_queue || polled.contains(&own)) {
            return vec![own];
        }

        let routing = self.described.versioning_info.clone().unwrap_or_default();
        let mut versions = Vec::new();
        if routing.ramping_version_percentage < 100.0 {
            versions.push(routing.current_deployment_version);
        }
        if routing.ramping_version_percentage > 0.0 {
            versions.push(routing.ramping_deployment_version);
        }
        versions
    }

    fn link(&self) -> Markup {
        html! { a.mono href=(self.links.task_queue(&self.name)) { (self.name) } }
    }

    /// The type of the tasks, as a word.
    fn task_type(&self) -> &'static str {
        if self.kind == TaskQueueType::Activity {
            "activity"
        } else {
            "workflow"
        }
    }

    fn since(&self) -> Markup {
        html! { "A task of this run began to wait " (time(Some(self.wait.since))) "." }
    }

    fn paused(&self) -> Finding {
        Finding {
            badge: "Queue paused".into(),
            is_failure: false,
            what: html! { "The task queue " (self.link()) " is paused." },
            since: self.since(),
            why: attribution(&self.limits.identity, &self.limits.reason),
            next: html! { "No activity of the queue starts until it is resumed." },
            advice: html! { "Resume it on the queue's page, or with " code { "mainstay task-queue resume" } "." },
        }
    }

    fn stopped(&self, rate_limit: &RateLimitConfig) -> Finding {
        let metadata = rate_limit.metadata.clone().unwrap_or_default();
        Finding {
            badge: "Queue stopped".into(),
            is_failure: false,
            what: html! { "The task queue " (self.link()) " has a rate limit of 0." },
            since: self.since(),
            why: attribution(&metadata.update_identity, &metadata.reason),
            next: html! { "No task of the queue starts until the limit is raised." },
            advice: html! { "Raise or remove the limit with " code { "temporal task-queue config set" } "." },
        }
    }

    fn unpolled(&self) -> Finding {
        Finding {
            badge: "No worker".into(),
            is_failure: false,
            what: html! { "No worker polls the task queue " (self.link()) " for " (self.task_type()) " tasks." },
            since: self.since(),
            why: html! { "No worker has asked for such a task in the last few minutes." },
            next: html! { "A task that is due starts as soon as a worker polls." },
            advice: html! { "Start a worker, or check the queue's name and the worker's namespace." },
        }
    }

    fn without_version(&self, version: Option<&Version>) -> Finding {
        Finding {
            badge: "No worker".into(),
            is_failure: false,
            what: html! {
                @match version {
                    Some(version) => {
                        "No worker of the version "
                        a.mono href=(self.links.deployment(&version.deployment_name)) { (version.deployment_name) ":" (version.build_id) }
                    }
                    None => { "No unversioned worker" }
                }
                " polls the task queue " (self.link()) " for " (self.task_type()) " tasks."
            },
            since: self.since(),
            why: html! { "The workers that poll have other versions than the one to which this run is pinned, or the queue routes tasks." },
            next: html! { "The task starts as soon as such a worker polls, or the routing changes." },
            advice: html! {
                "Start such a worker, or make a polled version current under " a href=(self.links.page("deployments")) { "Deployments" }
                ". Move a pinned workflow with " code { "temporal workflow update-options" } "."
            },
        }
    }

    /// A task is overdue although the right workers have polled.
    fn slow(&self) -> Finding {
        let stats = self.described.stats.unwrap_or_default();
        let limits = &self.limits;
        let is_queue_full = limits
            .running
            .zip(limits.max_running)
            .is_some_and(|(running, limit)| running >= limit);

        let (why, advice) = if is_queue_full || limits.full_keys > 0 {
            (
                html! { "The queue, or a fairness key in it, is at its concurrency limit: " (queue_limits::summary(limits)) "." },
                "Wait, or raise the limit on the queue's page.",
            )
        } else if stats.rate_limiting_active {
            (
                html! { "A rate limit holds the queue's tasks back." },
                "Wait, or raise the rate limit of the queue or of its workers.",
            )
        } else {
            let polls = self
                .described
                .pollers
                .iter()
                .filter_map(|poller| poller.last_access_time.as_ref());
            (
                html! { "Its workers are busy or gone. The last poll was " (time(polls.map(nanos).max())) "." },
                "Check that its workers run, and add workers or slots.",
            )
        };

        Finding {
            badge: "Waiting".into(),
            is_failure: false,
            what: html! { "The task queue " (self.link()) " is behind with its " (self.task_type()) " tasks." },
            since: self.since(),
            why,
            next: html! { "The task starts in its turn. The queue's backlog is about " (count(stats.approximate_backlog_count)) "." },
            advice: html! { (advice) },
        }
    }
}

/// The version of a poller; `None` for an unversioned one.
fn version_of(poller: &PollerInfo) -> Option<Version> {
    let options = poller.deployment_options.as_ref()?;
    (options.worker_versioning_mode() == WorkerVersioningMode::Versioned).then(|| Version {
        deployment_name: options.deployment_name.clone(),
        build_id: options.build_id.clone(),
    })
}

/// The version that gets a run's tasks whatever its queue's routing says: the one that it moves or is pinned to.
fn own_version(run: &WorkflowExecutionInfo) -> Option<&Version> {
    let versioning = run.versioning_info.as_ref()?;
    if let Some(transition) = &versioning.version_transition {
        return transition.deployment_version.as_ref();
    }

    match versioning
        .versioning_override
        .as_ref()
        .and_then(|given| given.r#override.as_ref())
    {
        Some(Override::Pinned(pinned)) => pinned.version.as_ref(),
        Some(Override::OneTime(once)) => once.target_deployment_version.as_ref(),
        Some(Override::AutoUpgrade(_)) => None,
        None if versioning.behavior() == VersioningBehavior::Pinned => {
            versioning.deployment_version.as_ref()
        }
        None => None,
    }
}
