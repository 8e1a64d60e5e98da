//! A leader's cache or a low-water mark is wrong: the node says so, and no work is lost.

use std::time::Duration;

use mainstay_api::log::{DeliverMessages, MessageFloor, command::Op};
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::enums::v1::{CommandType, EventType};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Slot;
use mainstay_node::service::HistoryQuery;
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::metrics::{self, Scrape};
use prost::Message;

use super::cluster::{
    Cluster, alone, close, command, complete, execute, execution, namespace, queue, start_workflow,
    workflow_task,
};
use super::host::{Rt, simulate};

/// A little more than the interval of the background check.
const ONE_CHECK: Duration = Duration::from_secs(310);
const SHARDS: u32 = 4;
/// The bits of a sequence that are below its entry's index.
const SEQUENCE_BITS: u32 = 20;
/// The byte of a key that follows the group, for task rows.
const TASK_ROWS: u8 = 2;

fn metric(name: &str) -> u64 {
    Scrape::of_run().sum(name) as u64
}

fn slot_of(node: &Node<Rt>, workflow_id: &str) -> u16 {
    Slot::of(&namespace(node).id, workflow_id).get()
}

async fn count_events(node: &Node<Rt>, workflow_id: &str, kind: EventType) -> usize {
    let query = HistoryQuery {
        execution: execution(workflow_id),
        ..HistoryQuery::default()
    };
    let page = node.history(namespace(node), query).await.expect("reads");
    let events = page
        .history
        .events
        .into_iter()
        .map(|event| HistoryEvent::decode(event).expect("decodes"));
    events.filter(|event| event.event_type() == kind).count()
}

#[test]
fn cache_check_finds_a_task_that_a_load_has_missed() {
    simulate(async {
        metrics::begin_process();
        let mut cluster = Cluster::new(1).await;
        start_workflow(cluster.node(0), "w").await;
        let group = 1 + u32::from(slot_of(cluster.node(0), "w")) * SHARDS
            / u32::from(mainstay_base::SLOT_COUNT);

        // The node stops gracefully, so that the task's row is in the store and not in the write-back cache.
        cluster.hosts[0].node.take().expect("runs").halt().await;
        cluster.hosts[0]
            .hidden
            .set(Some([&group.to_be_bytes()[..], &[TASK_ROWS]].concat()));
        cluster.restart(0).await;
        let node = cluster.node(0).clone();
        let poll = api::PollWorkflowTaskQueueRequest {
            task_queue: queue(),
            ..Default::default()
        };
        let task = node
            .poll_workflow_task(namespace(&node), poll, Duration::from_secs(10))
            .await;
        assert!(task.expect("polls").is_none(), "the cache lacks the task");
        cluster.hosts[0].hidden.set(None);

        Rt::sleep(ONE_CHECK).await;
        assert_eq!(metric("mainstay_leader_cache_mismatches_total"), 1);
        complete(&node, workflow_task(&node).await, close()).await;

        Rt::sleep(ONE_CHECK).await;
        assert_eq!(metric("mainstay_leader_cache_mismatches_total"), 1);
        assert_eq!(
            metric("mainstay_leader_cache_checks_total"),
            2 * u64::from(SHARDS) - 1
        );
        cluster.stop().await;
    });
}

#[test]
fn message_below_a_wrong_mark_is_reported_and_arrives_once() {
    simulate(async {
        metrics::begin_process();
        let node = alone().await;
        start_workflow(&node, "receiver").await;
        complete(&node, workflow_task(&node).await, Vec::new()).await;
        start_workflow(&node, "sender").await;
        let task = workflow_task(&node).await;

        // A sequence is made of its entry's index, so this mark is some entries ahead of the sender's shard.
        let mark = MessageFloor {
            source_slot: u32::from(slot_of(&node, "sender")),
            sequence: 40 << SEQUENCE_BITS,
        };
        let delivery = DeliverMessages {
            floors: vec![mark],
            ..Default::default()
        };
        execute(&node, "receiver", Op::DeliverMessages(delivery)).await;

        let signal = commands::SignalExternalWorkflowExecutionCommandAttributes {
            execution: Some(execution("receiver")),
            signal_name: "s".into(),
            ..Default::default()
        };
        let signal = Attributes::SignalExternalWorkflowExecutionCommandAttributes(signal);
        complete(
            &node,
            task,
            command(CommandType::SignalExternalWorkflowExecution, signal),
        )
        .await;
        Rt::sleep(Duration::from_secs(5)).await;

        assert!(metric("mainstay_messages_below_mark_total") > 0);
        assert_eq!(
            count_events(&node, "receiver", EventType::WorkflowExecutionSignaled).await,
            1
        );
        assert_eq!(
            count_events(
                &node,
                "sender",
                EventType::ExternalWorkflowExecutionSignaled
            )
            .await,
            1
        );
        node.stop().await;
    });
}
