//! Standalone activities and those of workflows share a task queue with concurrency limits, while attempts end in every way there is.

mod late_retry;
mod lost_worker;
mod nexus_contexts;
mod queue_config;
mod workers;

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, join4, select};
use mainstay_api::admin::{GetTaskQueueLimitsRequest, SetTaskQueueLimitsRequest, TaskQueueLimits};
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::common::v1::{
    ActivityType, Payloads, Priority, RetryPolicy, WorkflowExecution,
};
use mainstay_api::temporal::enums::v1::{ActivityExecutionStatus as Status, ActivityIdReusePolicy};
use mainstay_api::temporal::rules::v1::workflow_rule_spec::{ActivityStartingTrigger, Trigger};
use mainstay_api::temporal::rules::v1::{
    WorkflowRuleAction, WorkflowRuleSpec, workflow_rule_action,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Prng, features};
use mainstay_runtime::{AsyncRuntime, Instant};
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use super::topology::Topology;
use crate::client::namespace::{Namespace, json, named_queue, retry, succeed};
use crate::conventions::ACTIVITIES_NAMESPACE as NAMESPACE;
use crate::coverage;
use crate::oracle::attempts::Ledger;
use crate::violation::{Invariant, ensure};

const QUEUE: &str = "limited";
const START_TO_CLOSE: Duration = Duration::from_secs(6);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A cluster at rest has had enough time for anything after this. It covers the owner's periodic question to the shards.
const PATIENCE: Duration = Duration::from_secs(120);

/// What becomes of an activity. It is the activity's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Fate {
    Completes,
    FailsOnce,
    /// Its first worker never answers.
    TimesOutOnce,
    /// As the next three: by its client, at any moment.
    Terminated,
    Canceled,
    Deleted,
    Paused,
    /// A workflow rule pauses it.
    Ruled,
    /// It runs until the queue has been seen with all permits in use.
    Holds,
}

impl Fate {
    fn name(self) -> String {
        format!("{self:?}")
    }
}

/// One activity.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Job {
    id: String,
    key: String,
    fate: Fate,
    after: Duration,
}

impl Job {
    fn priority(&self) -> Option<Priority> {
        Some(Priority {
            fairness_key: self.key.clone(),
            ..Priority::default()
        })
    }
}

fn retry_policy() -> Option<RetryPolicy> {
    let initial_interval = Duration::from_millis(200).try_into().ok();
    Some(RetryPolicy {
        initial_interval,
        backoff_coefficient: 1.0,
        ..RetryPolicy::default()
    })
}

/// The limits and the work.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Activities {
    max_running: usize,
    max_running_per_key: Option<usize>,
    standalone: Vec<Job>,
    /// The activities of each workflow.
    workflows: Vec<Vec<Job>>,
    pauses_queue: bool,
    loses_worker: bool,
    #[serde(default)]
    retries_late: bool,
    /// Whether UpdateTaskQueueConfig sets `max_running`, and not AdminService.
    #[serde(default)]
    limits_by_config: bool,
    #[serde(default)]
    has_nexus_contexts: bool,
}

impl Activities {
    pub(super) fn draw(prng: &mut Prng, level: u32) -> Self {
        use Fate::{
            Canceled, Completes, Deleted, FailsOnce, Paused, Ruled, Terminated, TimesOutOnce,
        };
        let job = |prng: &mut Prng, id: String, fates: &[Fate]| Job {
            id,
            key: ["", "a", "b"][prng.below(3) as usize].into(),
            fate: fates[prng.below(fates.len() as u64) as usize],
            after: Duration::from_millis(prng.below(8_000)),
        };
        let fates = [
            Completes,
            Completes,
            Completes,
            Completes,
            FailsOnce,
            FailsOnce,
            TimesOutOnce,
            Terminated,
            Canceled,
            Deleted,
            Paused,
        ];
        let standalone: Vec<Job> = (0..8 + prng.below(16))
            .map(|number| job(prng, format!("job-{number}"), &fates))
            .collect();
        let fates = [
            Completes, Completes, Completes, FailsOnce, Terminated, Ruled,
        ];
        let workflow = |number| {
            (0..3)
                .map(|at| job(prng, format!("workflow-{number}/{at}"), &fates))
                .collect()
        };
        Self {
            // This draws nothing, so that the seeds of `one-tenant` keep their tenants.
            limits_by_config: standalone.len().is_multiple_of(2),
            has_nexus_contexts: level >= features::API_1_33,
            standalone,
            workflows: (0..3).map(workflow).collect(),
            max_running: 1 + prng.below(4) as usize,
            max_running_per_key: Some(prng.below(3) as usize).filter(|most| *most > 0),
            pauses_queue: prng.below(2) == 0,
            loses_worker: prng.below(3) == 0,
            retries_late: level >= features::ACTIVITY_START_REQUESTS,
        }
    }

    pub(super) async fn work(self, namespace: &Namespace) {
        create_rule(namespace).await;
        if self.retries_late {
            late_retry::run(namespace).await;
        }
        self.set_limits(namespace).await;
        let ledger = Ledger::new(
            self.max_running,
            self.max_running_per_key,
            Fate::Ruled.name(),
        );
        let clients = async {
            let standalone = join_all(
                self.standalone
                    .iter()
                    .map(|job| run_standalone(namespace, &ledger, job)),
            );
            let workflows = join_all(
                self.workflows
                    .iter()
                    .map(|jobs| run_workflow(namespace, &ledger, jobs)),
            );
            let contexts = async {
                if self.has_nexus_contexts {
                    nexus_contexts::run(namespace).await;
                }
            };
            select(
                pin!(join4(
                    standalone,
                    workflows,
                    contexts,
                    lost_worker::run(namespace, self.loses_worker)
                )),
                pin!(self.operate(namespace)),
            )
            .await;
            select(
                pin!(self.saturate(namespace, &ledger)),
                pin!(keep_resumed(namespace)),
            )
            .await;
            within_patience(namespace, "a permit has not returned", || async {
                usage(namespace).await.running == Some(0)
            })
            .await;
        };
        select(
            pin!(clients),
            pin!(workers::run(namespace, &ledger, self.max_running + 3)),
        )
        .await;
        ledger.check_limits();
        self.check_list(namespace).await;
    }

    async fn set_limits(&self, namespace: &Namespace) {
        let max_running = self.max_running as i32;
        let max_running_per_key = self.max_running_per_key.map(|most| most as i32);
        if self.limits_by_config {
            return queue_config::set_limits(namespace, max_running, max_running_per_key).await;
        }

        let limits = SetTaskQueueLimitsRequest {
            max_running: Some(max_running),
            max_running_per_key,
            ..change()
        };
        succeed!(namespace, admin.set_task_queue_limits, limits);
    }

    /// Never returns.
    async fn operate(&self, namespace: &Namespace) {
        if self.pauses_queue {
            SimRuntime::sleep(Duration::from_millis(draw(0..5_000))).await;
            coverage::met("paused-queue");
            succeed!(
                namespace,
                admin.set_task_queue_limits,
                SetTaskQueueLimitsRequest {
                    paused: Some(true),
                    ..change()
                }
            );
        }
        keep_resumed(namespace).await;
    }

    /// All permits must come into use, although the oldest tasks are of a key that is full.
    async fn saturate(&self, namespace: &Namespace, ledger: &Ledger) {
        let keys = std::iter::repeat_n("first".to_owned(), 4)
            .chain((0..self.max_running).map(|number| format!("other-{number}")));
        let job = |(number, key)| Job {
            id: format!("hold-{number}"),
            key,
            fate: Fate::Holds,
            after: Duration::ZERO,
        };
        let jobs: Vec<Job> = keys.enumerate().map(job).collect();
        for job in &jobs {
            start(namespace, job, QUEUE, START_TO_CLOSE).await;
        }
        within_patience(
            namespace,
            "tasks wait while permits and polls are free",
            || std::future::ready(ledger.was_saturated()),
        )
        .await;
        coverage::met("saturated-queue");
        for job in &jobs {
            outcome(namespace, &job.id).await;
        }
    }

    async fn check_list(&self, namespace: &Namespace) {
        let mut request = api::ListActivityExecutionsRequest {
            namespace: NAMESPACE.into(),
            query: "ActivityId STARTS_WITH 'job-' AND ActivityType != 'Deleted'".into(),
            page_size: 5,
            ..Default::default()
        };
        let mut listed = Vec::new();
        loop {
            let page = succeed!(namespace, stub.list_activity_executions, request.clone());
            listed.extend(
                page.executions
                    .into_iter()
                    .map(|row| (row.activity_id, row.close_time.is_some())),
            );
            if page.next_page_token.is_empty() {
                break;
            }
            request.next_page_token = page.next_page_token;
        }
        let kept = self
            .standalone
            .iter()
            .filter(|job| job.fate != Fate::Deleted);
        let mut expected: Vec<_> = kept.map(|job| (job.id.clone(), true)).collect();
        listed.sort();
        expected.sort();
        ensure(listed == expected, Invariant::AttemptsEndOnce, || {
            format!("listed are {listed:?}, and closed {expected:?}")
        });
    }
}

fn change() -> SetTaskQueueLimitsRequest {
    SetTaskQueueLimitsRequest {
        namespace: NAMESPACE.into(),
        task_queue: QUEUE.into(),
        allow_unknown: true,
        ..Default::default()
    }
}

async fn usage(namespace: &Namespace) -> TaskQueueLimits {
    let request = GetTaskQueueLimitsRequest {
        namespace: NAMESPACE.into(),
        task_queue: QUEUE.into(),
    };
    succeed!(namespace, admin.get_task_queue_limits, request)
}

/// A try of the pause may arrive at any later time. Never returns.
async fn keep_resumed(namespace: &Namespace) {
    loop {
        SimRuntime::sleep(Duration::from_millis(draw(500..4_000))).await;
        if usage(namespace).await.paused {
            succeed!(
                namespace,
                admin.set_task_queue_limits,
                SetTaskQueueLimitsRequest {
                    paused: Some(false),
                    ..change()
                }
            );
        }
    }
}

/// Waits for a condition, for as long as there are failovers and then for [`PATIENCE`].
async fn within_patience<F: Future<Output = bool>>(
    namespace: &Namespace,
    otherwise: &str,
    is_met: impl Fn() -> F,
) {
    loop {
        let (before, until) = (
            Topology::read(namespace).await,
            <SimRuntime as AsyncRuntime>::Instant::now() + PATIENCE,
        );
        while <SimRuntime as AsyncRuntime>::Instant::now() < until {
            if is_met().await {
                return;
            }
            SimRuntime::sleep(LOOK_EVERY).await;
        }
        let shown = usage(namespace).await;
        trace::event(format!("{otherwise}: {shown:?}"));
        ensure(
            !Topology::is_unchanged(namespace, before).await,
            Invariant::PermitsAreUsed,
            || format!("{otherwise}: {shown:?}"),
        );
    }
}

async fn start(namespace: &Namespace, job: &Job, queue: &str, start_to_close: Duration) {
    coverage::met("standalone-activity");
    let request = api::StartActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        request_id: "start".into(),
        activity_id: job.id.clone(),
        activity_type: Some(ActivityType {
            name: job.fate.name(),
        }),
        task_queue: named_queue(queue),
        start_to_close_timeout: start_to_close.try_into().ok(),
        retry_policy: retry_policy(),
        priority: job.priority(),
        id_reuse_policy: ActivityIdReusePolicy::RejectDuplicate as i32,
        ..Default::default()
    };
    succeed!(namespace, stub.start_activity_execution, request);
}

/// Waits for the close.
async fn outcome(namespace: &Namespace, activity_id: &str) -> Value {
    let request = api::PollActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        activity_id: activity_id.into(),
        run_id: String::new(),
    };
    loop {
        if let Some(value) = succeed!(namespace, stub.poll_activity_execution, request.clone())
            .outcome
            .and_then(|it| it.value)
        {
            return value;
        }
    }
}

async fn status(namespace: &Namespace, activity_id: &str) -> Status {
    let request = api::DescribeActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        activity_id: activity_id.into(),
        ..Default::default()
    };
    succeed!(namespace, stub.describe_activity_execution, request)
        .info
        .unwrap_or_default()
        .status()
}

async fn run_standalone(namespace: &Namespace, ledger: &Ledger, job: &Job) {
    SimRuntime::sleep(job.after).await;
    // As if the first answer were lost.
    for _ in 0..draw(1..3) {
        start(namespace, job, QUEUE, START_TO_CLOSE).await;
    }
    SimRuntime::sleep(Duration::from_millis(draw(0..1_500))).await;
    // Each is refused if the activity has closed first.
    macro_rules! send {
        ($method:ident, $request:ident $(, $field:ident: $value:expr)?) => {
            retry!(namespace, stub.$method, api::$request { namespace: NAMESPACE.into(), activity_id: job.id.clone(), $($field: $value,)? ..Default::default() }).is_ok()
        };
    }
    let mut is_terminated = false;
    match job.fate {
        Fate::Terminated => {
            is_terminated = send!(terminate_activity_execution, TerminateActivityExecutionRequest, request_id: "stop".into())
        }
        Fate::Canceled => {
            _ = send!(request_cancel_activity_execution, RequestCancelActivityExecutionRequest, request_id: "stop".into());
        }
        Fate::Deleted => {
            _ = send!(delete_activity_execution, DeleteActivityExecutionRequest);
            return;
        }
        Fate::Paused if send!(pause_activity_execution, PauseActivityExecutionRequest, request_id: "pause".into()) =>
        {
            // A try of the pause may arrive at any later time.
            while matches!(
                status(namespace, &job.id).await,
                Status::Running | Status::Paused
            ) {
                SimRuntime::sleep(LOOK_EVERY).await;
                let _is_unpaused =
                    send!(unpause_activity_execution, UnpauseActivityExecutionRequest);
            }
        }
        _ => {}
    }
    let (value, status) = (
        outcome(namespace, &job.id).await,
        status(namespace, &job.id).await,
    );
    let fits = match job.fate {
        Fate::Terminated => {
            status
                == if is_terminated {
                    Status::Terminated
                } else {
                    Status::Completed
                }
        }
        Fate::Canceled => matches!(
            status,
            Status::Completed | Status::Canceled | Status::Failed | Status::TimedOut
        ),
        _ => status == Status::Completed,
    };
    ensure(fits, Invariant::AttemptsEndOnce, || {
        format!("{job:?} is {status:?} with {value:?}")
    });
    ledger.closed(
        &job.id,
        if let Value::Result(result) = &value {
            Some(result)
        } else {
            None
        },
    );
}

async fn create_rule(namespace: &Namespace) {
    coverage::met("workflow-rule");
    let spec = WorkflowRuleSpec {
        id: "rule".into(),
        trigger: Some(Trigger::ActivityStart(ActivityStartingTrigger {
            predicate: "ActivityType = 'Ruled'".into(),
        })),
        actions: vec![WorkflowRuleAction {
            variant: Some(workflow_rule_action::Variant::ActivityPause(
                Default::default(),
            )),
        }],
        ..WorkflowRuleSpec::default()
    };
    let request = api::CreateWorkflowRuleRequest {
        namespace: NAMESPACE.into(),
        spec: Some(spec),
        ..Default::default()
    };
    match retry!(namespace, stub.create_workflow_rule, request) {
        Err(status) if !status.message().contains("already exists") => {
            namespace.refused("create_workflow_rule", &status)
        }
        _ => {}
    }
}

/// A workflow with an activity that is to be terminated is terminated itself.
async fn run_workflow(namespace: &Namespace, ledger: &Ledger, jobs: &[Job]) {
    SimRuntime::sleep(jobs[0].after).await;
    let id = jobs[0].id.split('/').next().unwrap_or_default();
    let input = Some(Payloads {
        payloads: vec![json(serde_json::to_string(jobs).expect("a plan is JSON"))],
    });
    let run = namespace
        .start(api::StartWorkflowExecutionRequest {
            input,
            ..namespace.start_request(id)
        })
        .await;
    SimRuntime::sleep(jobs[1].after).await;
    if jobs.iter().any(|job| job.fate == Fate::Terminated) {
        return namespace.terminate(&run).await;
    }
    let describe = api::DescribeWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        execution: Some(run.clone()),
    };
    loop {
        let described = succeed!(
            namespace,
            stub.describe_workflow_execution,
            describe.clone()
        );
        if described
            .workflow_execution_info
            .is_some_and(|info| info.close_time.is_some())
        {
            return;
        }
        if described
            .pending_activities
            .iter()
            .any(|activity| activity.paused)
        {
            lift_rule(namespace, ledger, &run).await;
        }
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Either call is refused if it has nothing to do.
async fn lift_rule(namespace: &Namespace, ledger: &Ledger, run: &WorkflowExecution) {
    ledger.lift_rule();
    let _deleted = retry!(
        namespace,
        stub.delete_workflow_rule,
        api::DeleteWorkflowRuleRequest {
            namespace: NAMESPACE.into(),
            rule_id: "rule".into()
        }
    );
    let activity = Some(api::unpause_activity_request::Activity::UnpauseAll(true));
    let request = api::UnpauseActivityRequest {
        namespace: NAMESPACE.into(),
        execution: Some(run.clone()),
        activity,
        ..Default::default()
    };
    let _unpaused = retry!(namespace, stub.unpause_activity, request);
}
