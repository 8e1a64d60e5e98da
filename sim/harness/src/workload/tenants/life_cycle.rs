//! A namespace is filled, updated and deleted, and its name is registered again: the new one is empty, and dispatches
//! nothing of the old one.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy;
use mainstay_api::temporal::namespace::v1::{NamespaceInfo, UpdateNamespaceInfo};
use mainstay_api::temporal::operatorservice::v1::DeleteNamespaceRequest;
use mainstay_api::temporal::schedule::v1::schedule_action::Action;
use mainstay_api::temporal::schedule::v1::{
    IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};
use tonic::Code;

use crate::client::namespace::{Namespace, back_off, once, succeed};
use crate::client::{CALL_TIMEOUT, TASK_QUEUE, WORKFLOW_TYPE, insist, task_queue};
use crate::conventions::workflow_id;
use crate::coverage;
use crate::violation::{Invariant, ensure};

const SCHEDULE: &str = "schedule";
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(2);
const DESCRIPTION: &str = "about to be deleted";
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The deadline of a poll that finds nothing. It waits a second less, in which the schedule would act.
const EMPTY_POLL: Duration = Duration::from_secs(4);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LifeCycle {
    /// Workflows that are open at the deletion, each with a task in its queue.
    pub open: u64,
    /// Workflows that are closed by then.
    pub closed: u64,
    /// How long the schedule acts before it.
    pub lives: Duration,
}

/// What was put into the old namespace.
#[derive(Default)]
struct Contents {
    runs: Vec<WorkflowExecution>,
    /// Ids of workflows and of the schedule for which a try got no answer. Requests name a namespace by its name, so
    /// such a try may arrive in the new one.
    in_flight: Vec<String>,
}

/// Repeats a request that must succeed, and notes its id if a try fails.
macro_rules! create {
    ($namespace:expr, $contents:expr, $id:expr, $method:ident, $request:expr) => {
        match once!($namespace, stub.$method, $request.clone()) {
            Ok(answer) => answer,
            Err(status) if $namespace.may_retry(stringify!($method), &status) => {
                $contents.in_flight.push($id.to_string());
                succeed!($namespace, stub.$method, $request)
            }
            Err(status) => $namespace.refused(stringify!($method), &status),
        }
    };
}

impl LifeCycle {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            open: 1 + prng.below(8),
            closed: prng.below(6),
            lives: Duration::from_millis(prng.below(5_000)),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let contents = self.fill(namespace).await;
        let old_id = update(namespace).await;
        SimRuntime::sleep(self.lives).await;
        delete(namespace, &old_id).await;
        let mut namespace = namespace.reconnected();
        namespace.former_id = Some(old_id);
        let registered = register_again(&namespace).await;
        check_empty(&namespace, &registered, &contents).await;
        check_dispatch(&namespace, &contents).await;
    }

    async fn fill(&self, namespace: &Namespace) -> Contents {
        let mut contents = Contents::default();
        for number in 0..self.open + self.closed {
            let workflow_id = workflow_id(number);
            let request = namespace.start_request(&workflow_id);
            let run_id = create!(
                namespace,
                contents,
                workflow_id,
                start_workflow_execution,
                request
            )
            .run_id;
            contents.runs.push(WorkflowExecution {
                workflow_id,
                run_id,
            });
        }
        join_all(
            contents
                .runs
                .iter()
                .skip(self.open as usize)
                .map(|run| namespace.terminate(run)),
        )
        .await;
        let request = api::CreateScheduleRequest {
            namespace: namespace.name.into(),
            schedule_id: SCHEDULE.into(),
            schedule: Some(schedule()),
            request_id: SCHEDULE.into(),
            ..Default::default()
        };
        create!(namespace, contents, SCHEDULE, create_schedule, request);
        contents
    }
}

/// It acts for ever, so only the deletion ends it.
fn schedule() -> Schedule {
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: SCHEDULE.into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    };
    let interval = vec![IntervalSpec {
        interval: SCHEDULE_INTERVAL.try_into().ok(),
        phase: None,
    }];
    let policies = SchedulePolicies {
        overlap_policy: ScheduleOverlapPolicy::AllowAll as i32,
        // A clock that jumps by an hour must not start thousands of workflows.
        catchup_window: Duration::from_secs(10).try_into().ok(),
        ..SchedulePolicies::default()
    };
    Schedule {
        spec: Some(ScheduleSpec {
            interval,
            ..ScheduleSpec::default()
        }),
        action: Some(ScheduleAction {
            action: Some(Action::StartWorkflow(workflow)),
        }),
        policies: Some(policies),
        state: None,
    }
}

/// Answers the namespace's id.
async fn update(namespace: &Namespace) -> String {
    coverage::met("update-namespace");
    let request = api::UpdateNamespaceRequest {
        namespace: namespace.name.into(),
        update_info: Some(UpdateNamespaceInfo {
            description: DESCRIPTION.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let updated = succeed!(namespace, stub.update_namespace, request)
        .namespace_info
        .unwrap_or_default();
    ensure(
        updated.description == DESCRIPTION,
        Invariant::AcknowledgedEffects,
        || format!("an update gave {updated:?}"),
    );
    updated.id
}

/// None if the node that is asked does not know it.
pub(super) async fn describe(
    namespace: &Namespace,
    request: api::DescribeNamespaceRequest,
) -> Option<NamespaceInfo> {
    match insist!(
        namespace.client.stub,
        CALL_TIMEOUT,
        describe_namespace,
        request
    ) {
        Ok(described) => described.namespace_info,
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => namespace.refused("describe_namespace", &status),
    }
}

/// Returns when the namespace's name is free.
pub(super) async fn begin_deletion(namespace: &Namespace, id: &str) {
    coverage::met("delete-namespace");
    // By id, so that a try that arrives late cannot delete the new one.
    let request = DeleteNamespaceRequest {
        namespace_id: id.into(),
        ..Default::default()
    };
    match insist!(
        namespace.client.operator,
        CALL_TIMEOUT,
        delete_namespace,
        request
    ) {
        // An earlier try may have deleted it.
        Err(status) if status.code() != Code::NotFound => {
            namespace.refused("delete_namespace", &status)
        }
        _ => {}
    }
    trace::event(format!("namespace {id} is deleted"));
}

/// Returns when the record is gone, which is deleted last.
async fn delete(namespace: &Namespace, id: &str) {
    begin_deletion(namespace, id).await;
    let by_id = api::DescribeNamespaceRequest {
        id: id.into(),
        ..Default::default()
    };
    while describe(namespace, by_id.clone()).await.is_some() {
        SimRuntime::sleep(LOOK_EVERY).await;
    }
    trace::event(format!("namespace {id} is gone"));
}

pub(super) async fn register_again(namespace: &Namespace) -> NamespaceInfo {
    let by_name = api::DescribeNamespaceRequest {
        namespace: namespace.name.into(),
        ..Default::default()
    };
    let mut failures = 0;
    loop {
        // A node that lags still has the old one, and says that it exists already.
        namespace.register().await;
        match describe(namespace, by_name.clone()).await {
            Some(info) if Some(&info.id) != namespace.former_id.as_ref() => return info,
            _ => back_off(&mut failures).await,
        }
    }
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::DeletedNamespacesLeaveNothing, detail);
}

impl Contents {
    /// Whether a late request may have started this run in the new namespace.
    fn explains(&self, run: &WorkflowExecution) -> bool {
        let id = if run.workflow_id.starts_with(SCHEDULE) {
            SCHEDULE
        } else {
            &run.workflow_id
        };
        !self.runs.contains(run) && self.in_flight.iter().any(|late| late == id)
    }
}

async fn check_empty(namespace: &Namespace, registered: &NamespaceInfo, old: &Contents) {
    coverage::met("check-reused-namespace");
    for run in namespace
        .list("", 100)
        .await
        .into_iter()
        .filter_map(|info| info.execution)
    {
        must(old.explains(&run), || {
            format!("{registered:?} lists {run:?}")
        });
    }
    let count = namespace.count("").await.count;
    must(count == 0 || !old.in_flight.is_empty(), || {
        format!("{registered:?} counts {count} workflows")
    });
    let request = api::ListSchedulesRequest {
        namespace: namespace.name.into(),
        ..Default::default()
    };
    for schedule in succeed!(namespace, stub.list_schedules, request).schedules {
        must(old.in_flight.contains(&schedule.schedule_id), || {
            format!("{registered:?} lists {schedule:?}")
        });
    }
}

/// The id of an old workflow is free again, and only the new run's task is in the queue.
async fn check_dispatch(namespace: &Namespace, old: &Contents) {
    let run = namespace
        .start(namespace.start_request(&workflow_id(0)))
        .await;
    must(!old.runs.contains(&run), || {
        format!("a start in the new namespace found {run:?} of the old one")
    });
    let mut is_dispatched = false;
    loop {
        let task = succeed!(
            namespace,
            stub.poll_workflow_task_queue,
            namespace.poll_request(TASK_QUEUE),
            EMPTY_POLL
        );
        match task.workflow_execution {
            Some(given) if given == run => {
                is_dispatched = true;
                namespace.terminate(&run).await;
            }
            Some(given) => {
                must(old.explains(&given), || {
                    format!("the new namespace has a task of {given:?}")
                });
                break;
            }
            None if is_dispatched => return,
            None => {}
        }
    }
    // A late request has arrived. Another deletion ends what it began, and an empty namespace takes the name.
    let by_name = api::DescribeNamespaceRequest {
        namespace: namespace.name.into(),
        ..Default::default()
    };
    let id = succeed!(namespace, stub.describe_namespace, by_name)
        .namespace_info
        .unwrap_or_default()
        .id;
    delete(namespace, &id).await;
    let mut namespace = namespace.clone();
    namespace.former_id = Some(id);
    register_again(&namespace).await;
}
