//! Workflows, a schedule and batch jobs that nothing touches during a split. Every list must show each of them once, at
//! every moment and through every node, though two shards have their rows for a while.

use futures_util::future::{join_all, join3};
use mainstay_api::temporal::batch::v1::BatchOperationCancellation;
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::schedule::v1::schedule_action::Action;
use mainstay_api::temporal::schedule::v1::{Schedule, ScheduleAction, ScheduleSpec};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_base::EntityKind;
use mainstay_sim_runtime::draw;
use tonic::Code;

use super::Site;
use crate::client::namespace::{pick, retry, sorted_ids, succeed};
use crate::client::{WORKFLOW_TYPE, task_queue};
use crate::violation::{Invariant, ensure};
use crate::workload::tenants::schedule_changes;

/// So many workflows move, and as many stay.
const WORKFLOWS_OF_EACH_SIDE: usize = 2;
/// Without a filter the server reads counters, with the second one postings, and with the third one rows.
const FILTERS: [&str; 3] = [
    "",
    "WorkflowType = 'planned'",
    "WorkflowId != 'another' AND StartTime > '2000-01-01T00:00:00Z'",
];

pub(super) struct Bystanders {
    pub(super) site: Site,
    workflows: Vec<WorkflowExecution>,
    schedule_id: String,
    job_id: String,
}

impl Bystanders {
    pub(super) async fn prepare(site: Site) -> Self {
        let ids = || (0..).map(|number| format!("bystander-{number}"));
        let side = |moves: bool| {
            let site = &site;
            let ids = ids().filter(move |id| site.moves(id) == moves);
            ids.take(WORKFLOWS_OF_EACH_SIDE)
        };
        let moving_id = |kind: EntityKind| {
            let id = ids().find(|id| site.moves(&kind.entity_id(id)));
            id.expect("some slots move")
        };
        let schedule_id = moving_id(EntityKind::Schedule);
        let job_id = moving_id(EntityKind::BatchJob);

        let namespace = site.any_node();
        let starts = side(true).chain(side(false));
        let starts = Vec::from_iter(starts.map(|id| namespace.start_request(&id)));
        let (workflows, (), ()) = join3(
            join_all(starts.into_iter().map(|start| namespace.start(start))),
            schedule_changes::create(namespace, &schedule_id, idle_schedule(), None),
            start_job(&site, &job_id),
        )
        .await;

        Self {
            site,
            workflows,
            schedule_id,
            job_id,
        }
    }

    pub(super) async fn check_any_list(&self) {
        match draw(0..6) {
            0 | 1 => self.check_list(pick(&FILTERS)).await,
            2..=4 => self.check_count(pick(&FILTERS)).await,
            _ => self.check_others().await,
        }
    }

    async fn check_list(&self, filter: &str) {
        let listed = self.site.any_node().list(filter, pick(&[3, 100])).await;
        let listed = sorted_ids(&listed);

        let mut expected = Vec::from_iter(self.workflows.iter().map(|it| it.workflow_id.clone()));
        expected.sort();
        ensure(listed == expected, Invariant::ListsFollowHistories, || {
            format!("amid splits, \"{filter}\" lists {listed:?} instead of {expected:?}")
        });
    }

    async fn check_count(&self, filter: &str) {
        let count = self.site.any_node().count(filter).await.count;
        let expected = self.workflows.len() as i64;
        ensure(count == expected, Invariant::ListsFollowHistories, || {
            format!("amid splits, \"{filter}\" counts {count} of {expected} workflows")
        });
    }

    async fn check_others(&self) {
        let namespace = self.site.any_node();
        let request = api::ListSchedulesRequest {
            namespace: namespace.name.into(),
            ..Default::default()
        };
        let schedules = succeed!(namespace, stub.list_schedules, request).schedules;
        let request = api::ListBatchOperationsRequest {
            namespace: namespace.name.into(),
            ..Default::default()
        };
        let jobs = succeed!(namespace, stub.list_batch_operations, request).operation_info;

        let schedules = Vec::from_iter(schedules.into_iter().map(|it| it.schedule_id));
        let jobs = Vec::from_iter(jobs.into_iter().map(|it| it.job_id));
        ensure(
            schedules == [self.schedule_id.as_str()] && jobs == [self.job_id.as_str()],
            Invariant::ListsFollowHistories,
            || format!("amid splits, the schedules are {schedules:?} and the jobs {jobs:?}"),
        );
    }

    pub(super) async fn finish(&self) {
        join3(
            self.check_list(""),
            self.check_count(""),
            self.check_others(),
        )
        .await;

        let namespace = self.site.any_node();
        join_all(self.workflows.iter().map(|run| namespace.terminate(run))).await;
    }
}

/// A schedule without times.
fn idle_schedule() -> Schedule {
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: "scheduled".into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    };
    Schedule {
        spec: Some(ScheduleSpec::default()),
        action: Some(ScheduleAction {
            action: Some(Action::StartWorkflow(workflow)),
        }),
        ..Schedule::default()
    }
}

/// Starts a batch job that finds no workflow.
async fn start_job(site: &Site, job_id: &str) {
    let namespace = site.any_node();
    let request = api::StartBatchOperationRequest {
        namespace: namespace.name.into(),
        visibility_query: "WorkflowId = 'another'".into(),
        job_id: job_id.into(),
        reason: "to have its rows".into(),
        operation: Some(Operation::CancellationOperation(
            BatchOperationCancellation::default(),
        )),
        ..Default::default()
    };

    match retry!(namespace, stub.start_batch_operation, request) {
        // An earlier try may have started it.
        Err(status) if status.code() != Code::AlreadyExists => {
            namespace.refused("start_batch_operation", &status)
        }
        _ => {}
    }
}
