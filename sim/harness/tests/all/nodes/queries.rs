//! Queries that come before a worker could answer them: before the first workflow task, and while tasks fail again and again.

use std::time::{Duration, Instant};

use mainstay_api::log::{FailWorkflowTask, StartWorkflow, command::Op};
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{Payload, Payloads, WorkflowType};
use mainstay_api::temporal::enums::v1::{CommandType, QueryResultType, WorkflowTaskFailedCause};
use mainstay_api::temporal::query::v1::{WorkflowQuery, WorkflowQueryResult};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_node::service::WorkflowTask;
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;

use super::cluster::{
    Cluster, WAIT, alone, command, complete, execute, execution, namespace, queue, start_workflow,
    workflow_task,
};
use super::host::{JoinHandle, Rt, simulate};

type Answer = Result<api::QueryWorkflowResponse, Error>;

async fn start_later(node: &Node<Rt>, workflow_id: &str, delay: Duration) {
    let request = api::StartWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: queue(),
        request_id: format!("start {workflow_id}"),
        workflow_start_delay: Some(prost_types::Duration {
            seconds: delay.as_secs() as i64,
            nanos: 0,
        }),
        ..Default::default()
    };
    execute(
        node,
        workflow_id,
        Op::StartWorkflow(StartWorkflow {
            request: Some(request),
        }),
    )
    .await;
}

fn ask(node: &Node<Rt>, workflow_id: &str, within: Duration) -> JoinHandle<Answer> {
    let (node, workflow_id) = (node.clone(), workflow_id.to_owned());
    Rt::spawn(async move {
        let query = Some(WorkflowQuery {
            query_type: "q".into(),
            ..WorkflowQuery::default()
        });
        let request = api::QueryWorkflowRequest {
            execution: Some(execution(&workflow_id)),
            query,
            ..Default::default()
        };
        node.query(namespace(&node), request, within).await
    })
}

fn number() -> Option<Payloads> {
    Some(Payloads {
        payloads: vec![Payload {
            data: "42".into(),
            ..Payload::default()
        }],
    })
}

/// Completes a workflow task with the queries that it carries, or answers a query task.
async fn answer(node: &Node<Rt>, task: WorkflowTask) {
    let answered = QueryResultType::Answered as i32;
    if task.response.query.is_some() {
        let request = api::RespondQueryTaskCompletedRequest {
            completed_type: answered,
            query_result: number(),
            ..Default::default()
        };
        // The caller of the query may have gone.
        let _answered = node
            .answer_query(namespace(node), task.token, request)
            .await;
        return;
    }
    let result = |_| WorkflowQueryResult {
        result_type: answered,
        answer: number(),
        ..Default::default()
    };
    let query_results = task
        .response
        .queries
        .keys()
        .map(|id| (id.clone(), result(id)))
        .collect();
    let request = api::RespondWorkflowTaskCompletedRequest {
        query_results,
        ..Default::default()
    };
    node.complete_workflow_task(namespace(node), task.token, request, Vec::new())
        .await
        .expect("completes");
}

/// A worker that does this until it is aborted.
fn work(node: &Node<Rt>) -> JoinHandle<()> {
    let node = node.clone();
    Rt::spawn(async move {
        loop {
            let request = api::PollWorkflowTaskQueueRequest {
                task_queue: queue(),
                ..Default::default()
            };
            if let Ok(Some(task)) = node
                .poll_workflow_task(namespace(&node), request, WAIT)
                .await
            {
                answer(&node, task).await;
            }
        }
    })
}

async fn all_are_answered(queries: Vec<JoinHandle<Answer>>) {
    for query in queries {
        let answer = query.await.expect("does not panic");
        assert_eq!(answer.expect("is answered").query_result, number());
    }
}

#[test]
fn queries_wait_for_a_start_that_comes_in_time() {
    simulate(async {
        let node = alone().await;
        start_later(&node, "w", Duration::from_secs(2)).await;
        let worker = work(&node);
        let queries = (0..20).map(|_| ask(&node, "w", WAIT)).collect();
        let begun = Instant::now();
        let late = ask(&node, "w", Duration::from_secs(1))
            .await
            .expect("does not panic");
        assert_eq!(
            late,
            Err(Error::WorkflowNotReady(
                "Workflow task is not scheduled yet.".into()
            ))
        );
        assert!(
            begun.elapsed() < Duration::from_millis(500),
            "who cannot wait so long is told at once"
        );
        all_are_answered(queries).await;
        worker.abort();
        node.stop().await;
    });
}

#[test]
fn queries_wait_for_the_run_that_continues() {
    simulate(async {
        let node = alone().await;
        start_workflow(&node, "w").await;
        let task = workflow_task(&node).await;
        let attributes = commands::ContinueAsNewWorkflowExecutionCommandAttributes {
            workflow_type: Some(WorkflowType { name: "t".into() }),
            task_queue: queue(),
            backoff_start_interval: Some(prost_types::Duration {
                seconds: 1,
                nanos: 0,
            }),
            ..Default::default()
        };
        let attributes = Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes);
        complete(
            &node,
            task,
            command(CommandType::ContinueAsNewWorkflowExecution, attributes),
        )
        .await;
        let queries = (0..20).map(|_| ask(&node, "w", WAIT)).collect();
        let worker = work(&node);
        all_are_answered(queries).await;
        worker.abort();
        node.stop().await;
    });
}

#[test]
fn waiting_queries_survive_a_change_of_leader() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        let lost = cluster.busiest().await;
        let (asker, other) = (
            cluster.node((lost + 1) % 3).clone(),
            cluster.node((lost + 2) % 3).clone(),
        );
        let ids: Vec<String> = (0..8).map(|number| format!("w{number}")).collect();
        for id in &ids {
            start_later(&asker, id, Duration::from_secs(5)).await;
        }
        let queries = ids.iter().map(|id| ask(&asker, id, WAIT)).collect();
        Rt::sleep(Duration::from_millis(200)).await;
        cluster.kill(lost).await;
        let worker = work(&other);
        all_are_answered(queries).await;
        worker.abort();
        cluster.stop().await;
    });
}

async fn fail(node: &Node<Rt>, task: WorkflowTask) {
    let request = api::RespondWorkflowTaskFailedRequest {
        cause: WorkflowTaskFailedCause::WorkflowWorkerUnhandledFailure as i32,
        ..Default::default()
    };
    let op = FailWorkflowTask {
        token: Some(task.token),
        request: Some(request),
    };
    execute(node, "w", Op::FailWorkflowTask(op)).await;
}

fn refused() -> Answer {
    Err(Error::WorkflowNotReady(
        "Unable to query workflow due to Workflow Task in failed state.".into(),
    ))
}

#[test]
fn a_query_of_a_workflow_whose_tasks_fail_in_silence_is_refused_soon() {
    simulate(async {
        let node = alone().await;
        start_workflow(&node, "w").await;
        let task = workflow_task(&node).await;
        fail(&node, task).await;
        // SDKs do not report a second failure. They let the task time out.
        let _held = workflow_task(&node).await;
        let begun = Instant::now();
        assert_eq!(
            ask(&node, "w", WAIT).await.expect("does not panic"),
            refused()
        );
        assert!(
            begun.elapsed() < Duration::from_secs(5),
            "{:?}",
            begun.elapsed()
        );
        node.stop().await;
    });
}

#[test]
fn signals_between_failures_do_not_hide_them() {
    simulate(async {
        let node = alone().await;
        start_workflow(&node, "w").await;
        let query = ask(&node, "w", WAIT);
        for _ in 0..3 {
            let task = workflow_task(&node).await;
            assert_eq!(task.response.attempt, 1, "the signal made it another task");
            let signal = api::SignalWorkflowExecutionRequest {
                workflow_execution: Some(execution("w")),
                signal_name: "s".into(),
                ..Default::default()
            };
            execute(&node, "w", Op::SignalWorkflow(signal)).await;
            fail(&node, task).await;
        }
        let begun = Instant::now();
        assert_eq!(query.await.expect("does not panic"), refused());
        assert!(
            begun.elapsed() < Duration::from_secs(1),
            "{:?}",
            begun.elapsed()
        );
        node.stop().await;
    });
}

#[test]
fn a_query_outlives_one_failure() {
    simulate(async {
        let node = alone().await;
        start_workflow(&node, "w").await;
        let query = ask(&node, "w", WAIT);
        Rt::sleep(Duration::from_millis(100)).await;
        let task = workflow_task(&node).await;
        fail(&node, task).await;
        let task = workflow_task(&node).await;
        answer(&node, task).await;
        all_are_answered(vec![query]).await;
        node.stop().await;
    });
}

#[test]
fn query_leaves_its_queue_when_its_caller_goes_away() {
    simulate(async {
        let node = alone().await;
        start_workflow(&node, "w").await;
        complete(&node, workflow_task(&node).await, Vec::new()).await;
        let is_queued = || {
            node.audit_memory()
                .expect("reads")
                .in_use
                .contains("queries in queues")
        };
        let asked = ask(&node, "w", WAIT);
        Rt::sleep(Duration::from_secs(1)).await;
        assert!(is_queued());
        asked.abort();
        Rt::sleep(Duration::from_secs(1)).await;
        assert!(!is_queued());
        node.stop().await;
    });
}
