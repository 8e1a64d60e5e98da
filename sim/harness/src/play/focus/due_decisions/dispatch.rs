//! A task takes the short way where there is one, and leaves a sticky queue whose worker has gone.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join, join_all, select};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, marks};
use serde_json::{Value, json};

use super::{CalmCluster, NAMESPACE, demand};
use crate::models::episode::{command, items, merged, unique};
use crate::play::focus::caller::Caller;
use crate::violation::{Invariant, ensure, violated};

/// A worker counts as gone so long after its last poll, with a margin.
const GONE_AFTER: Duration = Duration::from_secs(11);
/// Less than any timeout that would free a task from a sticky queue, too.
const DISPATCHED_WITHIN: Duration = Duration::from_secs(2);
const POLLS_OF_A_WORKER: usize = 3;
const START_EVERY: Duration = Duration::from_millis(50);
const MATCHED_LOCALLY_WITHIN: Duration = Duration::from_secs(10);

/// What gives a workflow its next task.
#[derive(Clone, Copy, Debug)]
enum Stimulus {
    /// The task is a row.
    Signal,
    /// The task is speculative.
    Update,
    Query,
}

pub(super) async fn check_sticky_and_eager(cluster: &CalmCluster<'_>) {
    let caller = &cluster.caller;
    let stimuli = [Stimulus::Signal, Stimulus::Update, Stimulus::Query];
    let with_worker = stimuli.map(|stimulus| check_worker_keeps_workflow(caller, stimulus));
    let without_worker = stimuli.map(|stimulus| check_workflow_leaves_worker(caller, stimulus));

    join(join_all(with_worker), join_all(without_worker)).await;
    check_eager(caller).await;
}

/// The worker that has a workflow in its cache gets its next task, without the events that it knows.
async fn check_worker_keeps_workflow(caller: &Caller<'_>, stimulus: Stimulus) {
    let id = start_sticky(caller).await;
    let task = next_task(caller, &id, stimulus, sticky_queue(&id)).await;

    ensure(
        !begins_history(&task),
        Invariant::DueDecisionsAreMade,
        || format!("the sticky task for a {stimulus:?} has the whole history"),
    );
}

/// When that worker has gone, any other one gets the task at once, with all events.
async fn check_workflow_leaves_worker(caller: &Caller<'_>, stimulus: Stimulus) {
    let id = start_sticky(caller).await;
    SimRuntime::sleep(GONE_AFTER).await;
    let task = next_task(caller, &id, stimulus, json!({"name": id})).await;

    ensure(
        begins_history(&task),
        Invariant::DueDecisionsAreMade,
        || {
            format!(
                "the task for a {stimulus:?} has left its sticky queue without the whole history"
            )
        },
    );
}

fn sticky_queue(id: &str) -> Value {
    json!({"name": format!("sticky-{id}"), "kind": "TASK_QUEUE_KIND_STICKY", "normal_name": id})
}

fn begins_history(task: &Value) -> bool {
    task["history"]["events"][0]["event_id"] == 1
}

/// Starts a workflow whose worker completes the first task, and polls its sticky queue once. Returns the id.
async fn start_sticky(caller: &Caller<'_>) -> String {
    let id = unique();
    caller.start(&id, json!({})).await;
    let task = take(caller, json!({"name": id}), "the first task").await;

    let completion = json!({
        "task_token": task["task_token"],
        "sticky_attributes": {
            "worker_task_queue": sticky_queue(&id),
            "schedule_to_start_timeout": "60s",
        },
    });
    caller
        .change("RespondWorkflowTaskCompleted", completion)
        .await;
    let poll = json!({"task_queue": sticky_queue(&id)});
    caller.change("PollWorkflowTaskQueue", poll).await;
    id
}

/// Takes the task that a stimulus causes from this queue, and ends the workflow.
async fn next_task(caller: &Caller<'_>, id: &str, stimulus: Stimulus, queue: Value) -> Value {
    let execution = json!({"workflow_id": id});
    let (method, request) = match stimulus {
        Stimulus::Signal => (
            "SignalWorkflowExecution",
            json!({"workflow_execution": execution, "signal_name": "signal"}),
        ),
        Stimulus::Update => (
            "UpdateWorkflowExecution",
            json!({
                "workflow_execution": execution,
                "request": {"meta": {"update_id": "update"}, "input": {"name": "update"}},
            }),
        ),
        Stimulus::Query => (
            "QueryWorkflow",
            json!({"execution": execution, "query": {"query_type": "query"}}),
        ),
    };

    // The callers of the update and the query get no answer that matters.
    let work = async {
        let task = take(caller, queue, &format!("the task for a {stimulus:?}")).await;
        caller.terminate(id).await;
        task
    };
    join(caller.attempt(method, request), work).await.1
}

async fn take(caller: &Caller<'_>, queue: Value, what: &str) -> Value {
    let poll = json!({"task_queue": queue});
    let task = caller
        .poll("PollWorkflowTaskQueue", poll, DISPATCHED_WITHIN)
        .await;
    task.unwrap_or_else(|| {
        violated(
            Invariant::DueDecisionsAreMade,
            format!("{what} has not come to the queue {queue}"),
        )
    })
}

/// A worker that asks for them gets the first task, an activity and the next task in the responses to its own calls.
async fn check_eager(caller: &Caller<'_>) {
    let id = unique();
    let demand_task = |task: &Value, what: &str| {
        ensure(
            !task["task_token"].is_null(),
            Invariant::DueDecisionsAreMade,
            || format!("a worker has asked for {what}, and has not got it"),
        );
    };

    let started = caller
        .start(&id, json!({"request_eager_execution": true}))
        .await;
    let first_task = &started["eager_workflow_task"];
    demand_task(first_task, "the first task of its workflow");

    let activity = json!({
        "activity_id": "eager",
        "activity_type": {"name": "eager"},
        "task_queue": {"name": id},
        "start_to_close_timeout": "60s",
        "request_eager_execution": true,
    });
    let completion = json!({
        "task_token": first_task["task_token"],
        "commands": [command("schedule_activity_task", activity)],
        "return_new_workflow_task": true,
        "force_create_new_workflow_task": true,
    });
    let completed = caller
        .change("RespondWorkflowTaskCompleted", completion)
        .await;
    let activity_task = items(&completed["activity_tasks"]).first();
    demand_task(activity_task.unwrap_or(&Value::Null), "its activity");
    demand_task(&completed["workflow_task"], "the next task");

    caller.terminate(&id).await;
}

/// With idle workers at all nodes, tasks of a hot queue go to those at their shard's leader. No response shows which way a
/// task has taken, so this goes by the mark of that decision.
pub(super) async fn check_local_matching(cluster: &CalmCluster<'_>) {
    let queue = json!({"task_queue": {"name": "hot"}});
    let work = async |node: usize| {
        let worker = Caller::new(cluster.world, NAMESPACE, &[node]);
        let poll = merged(json!({"identity": format!("worker-{node}")}), queue.clone());
        loop {
            worker.change("PollWorkflowTaskQueue", poll.clone()).await;
        }
    };
    let nodes = 0..cluster.world.nodes.len();
    let polls = nodes.flat_map(|node| [node; POLLS_OF_A_WORKER]).map(work);

    let starts = async {
        loop {
            cluster.caller.start(&unique(), queue.clone()).await;
            SimRuntime::sleep(START_EVERY).await;
        }
    };
    let local_match = demand(MATCHED_LOCALLY_WITHIN, async || {
        marks::was_reached("matching: task matched on its leader's node")
            .then_some(())
            .ok_or_else(|| "every task of a hot queue has passed through its owner".to_owned())
    });
    select(pin!(join(join_all(polls), starts)), pin!(local_match)).await;
}
