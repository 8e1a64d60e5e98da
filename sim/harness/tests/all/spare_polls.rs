//! In a cluster, the entry that ends an activity starts the next workflow task for a spare poll, also across a failover.

use std::time::Duration;

use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowType};
use mainstay_api::temporal::enums::v1::{CommandType, TaskQueueKind};
use mainstay_api::temporal::taskqueue::v1::{StickyExecutionAttributes, TaskQueue};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::{AsyncRuntime, Select2, select2};
use mainstay_sim::client::{
    CALL_TIMEOUT, Client, NAMESPACE, TASK_QUEUE, WORKFLOW_TYPE, call, task_queue,
};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Crash, Handle, Settings, SimRuntime, run};

/// Longer than a poll, so that no task arrives because another one has timed out.
const LONG: Duration = Duration::from_secs(60);
const SETTLE: Duration = Duration::from_secs(1);

fn sticky_queue() -> Option<TaskQueue> {
    Some(TaskQueue {
        name: "sticky".into(),
        kind: TaskQueueKind::Sticky as i32,
        normal_name: TASK_QUEUE.into(),
    })
}

async fn poll(client: Client, task_queue: Option<TaskQueue>) -> api::PollWorkflowTaskQueueResponse {
    let request = api::PollWorkflowTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue,
        ..Default::default()
    };
    let mut stub = client.stub;
    call(CALL_TIMEOUT, request, |it| async move {
        stub.poll_workflow_task_queue(it).await
    })
    .await
    .expect("a poll")
}

/// Starts a workflow whose first task schedules an eager activity. Returns that activity's token.
async fn start_activity(client: Client) -> bytes::Bytes {
    let mut stub = client.stub.clone();
    let start = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: "w".into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        workflow_task_timeout: LONG.try_into().ok(),
        ..Default::default()
    };
    stub.start_workflow_execution(start).await.expect("started");
    let schedule = ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "a".into() }),
        task_queue: task_queue(),
        start_to_close_timeout: LONG.try_into().ok(),
        request_eager_execution: true,
        ..Default::default()
    };
    let done = api::RespondWorkflowTaskCompletedRequest {
        namespace: NAMESPACE.into(),
        task_token: poll(client, task_queue()).await.task_token,
        commands: vec![Command {
            command_type: CommandType::ScheduleActivityTask as i32,
            attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(schedule)),
            ..Default::default()
        }],
        sticky_attributes: Some(StickyExecutionAttributes {
            worker_task_queue: sticky_queue(),
            schedule_to_start_timeout: LONG.try_into().ok(),
        }),
        ..Default::default()
    };
    let completed = stub
        .respond_workflow_task_completed(done)
        .await
        .expect("completed")
        .into_inner();
    completed.activity_tasks[0].task_token.clone()
}

/// The task that one of two sticky polls gets after an activity. `crash`: of another node, and how long after the worker began to respond.
fn next_task(
    seed: u64,
    level: u32,
    crash: Option<(usize, Duration)>,
) -> api::PollWorkflowTaskQueueResponse {
    let outcome = run(&Settings::new(seed), move || async move {
        let cluster_id = "00000000-0000-4000-8000-000000000001".into();
        let cluster = Cluster {
            level,
            ..Cluster::new(
                3,
                Config {
                    cluster_id,
                    shards: 1,
                    ..Config::default()
                },
            )
        };
        let nodes = [1, 2, 3].map(|number| SimNode::boot(number, &cluster, (0, 0)));
        // Otherwise the level would rise.
        nodes.iter().for_each(|node| node.install(level));
        let machine = Handle::current()
            .create_node()
            .name("worker")
            .build_at([10, 0, 1, 1].into());
        let own = seed as usize % nodes.len();
        let client = Client::new(&[nodes[own].address], 0, "worker");
        SimRuntime::sleep(10 * SETTLE).await;
        let task_token = machine
            .spawn(start_activity(client.clone()))
            .await
            .expect("the worker lives");
        let [first, second] = [(); 2].map(|()| machine.spawn(poll(client.clone(), sticky_queue())));
        SimRuntime::sleep(SETTLE).await;
        let done = api::RespondActivityTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token,
            ..Default::default()
        };
        let mut stub = client.stub;
        let responded = machine
            .spawn(async move { stub.respond_activity_task_completed(done).await.map(drop) });
        if let Some((other, after)) = crash {
            SimRuntime::sleep(after).await;
            nodes[(own + other) % nodes.len()].crash(Crash::Process);
        }
        responded
            .await
            .expect("the worker lives")
            .expect("the activity is completed");
        let (Select2::First(task) | Select2::Second(task)) = select2(first, second).await;
        task.expect("the worker lives")
    });
    let task = outcome.result.expect("the run ends");
    assert!(
        !task.task_token.is_empty() && task.attempt == 1,
        "seed {seed}, crash {crash:?}: {task:?}"
    );
    task
}

#[test]
fn one_entry_ends_the_activity_and_starts_the_task_from_level_3_on() {
    for (seed, level) in (0..3).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        let task = next_task(seed, level, None);
        assert_eq!(
            task.scheduled_time == task.started_time,
            level == 3,
            "seed {seed}, level {level}"
        );
    }
}

#[test]
fn the_poll_gets_its_task_whenever_the_leader_dies() {
    for (seed, other) in (0..48).flat_map(|seed| [(seed, 1), (seed, 2)]) {
        let task = next_task(seed, 3, Some((other, Duration::from_millis(seed / 2))));
        assert_eq!(task.scheduled_time, task.started_time, "seed {seed}");
    }
}
