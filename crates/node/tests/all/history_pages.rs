//! Pages of histories: complete, in order, and never larger than clients accept by default.

use std::time::Duration;

use mainstay_api::RawHistory;
use mainstay_api::log::command::Op;
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{ActivityType, Payload, Payloads};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::limits::GRPC_MESSAGE_SIZE_MAX;
use mainstay_node::service::{HistoryPosition, HistoryQuery};
use mainstay_node::{Node, Service};
use mainstay_runtime_tokio::TokioRuntime;
use prost::Message;

use crate::cluster::{
    Cluster, WAIT, alone, command, complete, execute, execution, namespace, queue, start_workflow,
    workflow_task,
};

/// Three in one batch are more than a message holds, and just less than a completion may write.
const LARGE: usize = 1_385_000;

fn payload(bytes: usize) -> Option<Payloads> {
    Some(Payloads {
        payloads: vec![Payload {
            data: vec![b'x'; bytes].into(),
            ..Payload::default()
        }],
    })
}

fn large_activity(number: usize) -> commands::Command {
    let attributes = commands::ScheduleActivityTaskCommandAttributes {
        activity_id: number.to_string(),
        activity_type: Some(ActivityType { name: "t".into() }),
        task_queue: queue(),
        start_to_close_timeout: Some(prost_types::Duration {
            seconds: 60,
            nanos: 0,
        }),
        input: payload(LARGE),
        ..Default::default()
    };
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(attributes),
    )
    .remove(0)
}

async fn signal(node: &Node<TokioRuntime>, bytes: usize) {
    let signal = api::SignalWorkflowExecutionRequest {
        workflow_execution: Some(execution("w")),
        signal_name: "s".into(),
        input: payload(bytes),
        ..Default::default()
    };
    execute(node, "w", Op::SignalWorkflow(signal)).await;
}

/// A history with large batches, one of which fits into no message.
async fn large_history(node: &Node<TokioRuntime>) {
    start_workflow(node, "w").await;
    signal(node, LARGE).await;
    let task = workflow_task(node).await;
    complete(node, task, (0..3).map(large_activity).collect()).await;
    for _ in 0..3 {
        signal(node, LARGE).await;
    }
}

fn ids(history: &RawHistory) -> Vec<i64> {
    let id = |event: &bytes::Bytes| {
        HistoryEvent::decode(event.clone())
            .expect("decodes")
            .event_id
    };
    history.events.iter().map(id).collect()
}

/// The ids of all events, page by page. Checks that each page fits into a message.
async fn pages(node: &Node<TokioRuntime>, query: HistoryQuery) -> Vec<Vec<i64>> {
    let (mut pages, mut query) = (
        Vec::new(),
        HistoryQuery {
            execution: execution("w"),
            ..query
        },
    );
    loop {
        let page = node
            .history(namespace(node), query.clone())
            .await
            .expect("reads");
        pages.push(ids(&page.history));
        let answer = api::GetWorkflowExecutionHistoryResponse {
            history: Some(page.history),
            ..Default::default()
        };
        assert!(
            answer.encoded_len() < GRPC_MESSAGE_SIZE_MAX,
            "a page of {} bytes",
            answer.encoded_len()
        );
        // A long poll of an open run has no last page.
        if page.next.is_none() || query.wait_new_event && pages.iter().flatten().count() == 12 {
            return pages;
        }
        query.position = page.next;
    }
}

async fn every_way_is_whole(node: &Node<TokioRuntime>) {
    let all: Vec<i64> = (1..=12).collect();
    let forward = pages(node, HistoryQuery::default()).await;
    assert_eq!(forward.concat(), all, "{forward:?}");
    assert!(forward.len() >= 4, "{forward:?}");
    let waiting = HistoryQuery {
        wait_new_event: true,
        timeout: Duration::from_secs(1),
        ..HistoryQuery::default()
    };
    assert_eq!(pages(node, waiting).await.concat(), all);
    let reverse = pages(
        node,
        HistoryQuery {
            reverse: true,
            ..HistoryQuery::default()
        },
    )
    .await;
    assert_eq!(
        reverse.concat(),
        all.iter().rev().copied().collect::<Vec<_>>(),
        "{reverse:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_fits_a_message_and_nothing_is_left_out() {
    let node = alone().await;
    large_history(&node).await;
    every_way_is_whole(&node).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_go_on_at_any_node() {
    let cluster = Cluster::new(3).await;
    large_history(cluster.node(0)).await;
    for number in 0..3 {
        every_way_is_whole(cluster.node(number)).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_workers_task_fits_a_message_with_all_that_is_in_it() {
    let node = alone().await;
    large_history(&node).await;
    let asker = node.clone();
    let asked = tokio::spawn(async move {
        let query = WorkflowQuery {
            query_type: "q".into(),
            query_args: payload(1_900_000),
            ..WorkflowQuery::default()
        };
        let request = api::QueryWorkflowRequest {
            execution: Some(execution("w")),
            query: Some(query),
            ..Default::default()
        };
        asker.query(namespace(&asker), request, WAIT).await
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    let task = workflow_task(&node).await;
    assert_eq!(task.response.queries.len(), 1);
    assert!(
        task.response.encoded_len() < GRPC_MESSAGE_SIZE_MAX,
        "{} bytes",
        task.response.encoded_len()
    );
    let mut seen = ids(task.response.history.as_ref().expect("a history"));
    let mut rest: Option<HistoryPosition> = task.rest;
    while let Some(position) = rest {
        let query = HistoryQuery {
            execution: execution("w"),
            position: Some(position),
            ..HistoryQuery::default()
        };
        let page = node.history(namespace(&node), query).await.expect("reads");
        seen.extend(ids(&page.history));
        rest = page.next;
    }
    assert_eq!(seen, (1..=13).collect::<Vec<_>>());
    asked.abort();
    node.stop().await;
}
