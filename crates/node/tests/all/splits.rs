//! A shard is split while clients and workers go on: no call fails, nothing is lost, and lists show each workflow once all the time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use mainstay_api::admin::SplitShardRequest;
use mainstay_api::log::{self, command::Op};
use mainstay_api::record::split_record::Phase;
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowType};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind;
use mainstay_node::{Node, Service};
use mainstay_runtime_tokio::TokioRuntime;
use tokio::task::JoinHandle;

use crate::cluster::{
    Cluster, close, command, complete, events, eventually, execute, namespace, start_workflow,
};

const WAIT: Duration = Duration::from_secs(20);
const SPLIT_TIMEOUT: Duration = Duration::from_secs(90);
const LISTS_TIMEOUT: Duration = Duration::from_secs(90);
/// The fewest lists that a test checks while clients work.
const LISTS_MIN: u32 = 11;

/// Each client has its own queue, so that it gets the tasks of its own workflows.
fn queue(client: usize) -> Option<TaskQueue> {
    Some(TaskQueue {
        name: format!("q{client}"),
        ..TaskQueue::default()
    })
}

async fn start(node: &Node<TokioRuntime>, client: usize, workflow_id: &str) {
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: queue(client),
        request_id: workflow_id.into(),
        ..Default::default()
    };
    execute(
        node,
        workflow_id,
        Op::StartWorkflow(log::StartWorkflow {
            request: Some(request),
        }),
    )
    .await;
}

async fn workflow_task(node: &Node<TokioRuntime>, client: usize, commands: Vec<commands::Command>) {
    let request = api::PollWorkflowTaskQueueRequest {
        task_queue: queue(client),
        ..Default::default()
    };
    let task = node
        .poll_workflow_task(namespace(node), request, WAIT)
        .await;
    complete(
        node,
        task.expect("polls").expect("a task within the time"),
        commands,
    )
    .await;
}

async fn activity(node: &Node<TokioRuntime>, client: usize) {
    let request = api::PollActivityTaskQueueRequest {
        task_queue: queue(client),
        ..Default::default()
    };
    let task = node
        .poll_activity_task(namespace(node), request, Default::default(), WAIT)
        .await;
    let token = task
        .expect("polls")
        .expect("a task within the time")
        .token
        .expect("a token");
    let workflow_id = token.workflow_id.clone();
    let target = log::ActivityTarget {
        target: Some(log::activity_target::Target::Token(token)),
    };
    let done = log::CompleteActivity {
        target: Some(target),
        ..Default::default()
    };
    execute(node, &workflow_id, Op::CompleteActivity(done)).await;
}

fn schedule_activity(client: usize) -> Vec<commands::Command> {
    let attributes = commands::ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "t".into() }),
        task_queue: queue(client),
        start_to_close_timeout: Some(prost_types::Duration {
            seconds: 60,
            nanos: 0,
        }),
        schedule_to_close_timeout: Some(prost_types::Duration {
            seconds: 60,
            nanos: 0,
        }),
        ..Default::default()
    };
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(attributes),
    )
}

/// Workflows with an activity each, one after the other at one node, until it is told to end. Every call must succeed.
pub(crate) async fn work(
    node: Node<TokioRuntime>,
    client: usize,
    done: Arc<AtomicU32>,
    ends: Arc<AtomicBool>,
) -> u32 {
    let mut number = 0;
    while !ends.load(Ordering::Acquire) {
        start(&node, client, &format!("{client}-{number}")).await;
        workflow_task(&node, client, schedule_activity(client)).await;
        activity(&node, client).await;
        workflow_task(&node, client, close()).await;
        number += 1;
        done.fetch_add(1, Ordering::AcqRel);
    }
    number
}

/// Lists workflows at one node all the time. Each list shows every workflow that was completed before the call, and each one once.
pub(crate) struct Lister {
    task: JoinHandle<()>,
    lists: Arc<AtomicU32>,
}

impl Lister {
    pub(crate) fn spawn(
        node: &Node<TokioRuntime>,
        done: &Arc<AtomicU32>,
        ends: &Arc<AtomicBool>,
    ) -> Self {
        let lists = Arc::<AtomicU32>::default();
        let task = tokio::spawn(look(
            node.clone(),
            done.clone(),
            ends.clone(),
            lists.clone(),
        ));
        Self { task, lists }
    }

    /// Waits until it has checked enough lists. The clients work until then, however slow the machine is.
    pub(crate) async fn await_enough_lists(&self) {
        eventually(LISTS_TIMEOUT, async || {
            let lists = self.lists.load(Ordering::Acquire);
            // A task that has ended has failed, which `join` reports.
            let is_over = lists >= LISTS_MIN || self.task.is_finished();
            is_over.then_some(()).ok_or(lists)
        })
        .await;
    }

    pub(crate) async fn join(self) {
        self.task.await.expect("every list was whole");
    }
}

async fn look(
    node: Node<TokioRuntime>,
    done: Arc<AtomicU32>,
    ends: Arc<AtomicBool>,
    lists: Arc<AtomicU32>,
) {
    while !ends.load(Ordering::Acquire) {
        let before = done.load(Ordering::Acquire) as usize;
        let listed = listed(&node, "ExecutionStatus = 'Completed'").await;
        assert!(listed >= before, "{listed} of {before} are listed");
        let counted = node
            .count(
                EntityKind::Workflow,
                namespace(&node),
                "ExecutionStatus = 'Completed'".into(),
            )
            .await
            .expect("counts")
            .count;
        assert!(
            counted as usize >= before,
            "{counted} of {before} are counted"
        );
        lists.fetch_add(1, Ordering::AcqRel);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn listed(node: &Node<TokioRuntime>, filter: &str) -> usize {
    let mut ids = std::collections::BTreeSet::new();
    let mut token = Vec::new();
    loop {
        let page = node
            .list(namespace(node), filter.into(), 100, token)
            .await
            .expect("lists");
        for row in page.executions {
            let id = row.execution.expect("has an id").workflow_id;
            assert!(ids.insert(id.clone()), "{id} is listed twice");
        }
        token = page.next_page_token.into();
        if token.is_empty() {
            return ids.len();
        }
    }
}

async fn phase(node: &Node<TokioRuntime>) -> Option<Phase> {
    node.cluster_status()
        .await
        .splits
        .last()
        .map(|split| split.phase())
}

async fn until(node: &Node<TokioRuntime>, wanted: Phase) {
    eventually(SPLIT_TIMEOUT, async || {
        let phase = phase(node).await;
        (phase >= Some(wanted)).then_some(()).ok_or(phase)
    })
    .await;
}

pub(crate) async fn until_done(node: &Node<TokioRuntime>) {
    until(node, Phase::Done).await;
}

pub(crate) async fn check(cluster: &Cluster, at: usize, numbers: &[u32]) {
    let node = cluster.node(at);
    for (client, number) in numbers.iter().enumerate() {
        for number in 0..*number {
            assert_eq!(
                events(node, &format!("{client}-{number}")).await,
                11,
                "{client}-{number}"
            );
        }
    }
    let all = numbers.iter().sum::<u32>() as usize;
    assert_eq!(listed(node, "").await, all);
    let counted = node
        .count(EntityKind::Workflow, namespace(node), String::new())
        .await
        .expect("counts")
        .count;
    assert_eq!(counted as usize, all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_is_split_and_nobody_notices() {
    let cluster = Cluster::new(3).await;
    let (done, ends) = (Arc::<AtomicU32>::default(), Arc::<AtomicBool>::default());
    let client = |at: usize| {
        tokio::spawn(work(
            cluster.node(at).clone(),
            at,
            done.clone(),
            ends.clone(),
        ))
    };
    let clients: Vec<_> = (0..3).map(client).collect();
    let lister = Lister::spawn(cluster.node(1), &done, &ends);
    while done.load(Ordering::Acquire) < 30 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let split = cluster
        .node(2)
        .split_shard(SplitShardRequest { shard: 2 })
        .await
        .expect("is decided")
        .split;
    let split = split.expect("is told");
    assert_eq!(
        (split.source, split.target, split.from, split.to),
        (2, 5, 6_144, 8_192)
    );
    let refused = cluster
        .node(0)
        .split_shard(SplitShardRequest { shard: 1 })
        .await
        .expect_err("one at a time");
    assert!(
        refused.to_string().contains("shard 2 is being split"),
        "{refused}"
    );
    until(cluster.node(0), Phase::Served).await;
    let served = done.load(Ordering::Acquire);
    until(cluster.node(0), Phase::Done).await;
    assert!(
        done.load(Ordering::Acquire) > served,
        "work goes on while rows are dropped"
    );
    eventually(SPLIT_TIMEOUT, async || {
        (done.load(Ordering::Acquire) > served + 20)
            .then_some(())
            .ok_or("work has stopped")
    })
    .await;
    // The new shard can be split, too.
    let again = cluster
        .node(1)
        .split_shard(SplitShardRequest { shard: 5 })
        .await
        .expect("is decided")
        .split;
    assert_eq!(
        again.map(|split| (split.target, split.from)),
        Some((6, 7_168))
    );
    eventually(SPLIT_TIMEOUT, async || {
        let splits = cluster.node(1).cluster_status().await.splits;
        (splits.len() >= 2).then_some(()).ok_or(splits)
    })
    .await;
    until(cluster.node(1), Phase::Done).await;
    lister.await_enough_lists().await;
    ends.store(true, Ordering::Release);
    let mut numbers = Vec::new();
    for client in clients {
        numbers.push(client.await.expect("every call succeeded"));
    }
    lister.join().await;
    for at in 0..3 {
        check(&cluster, at, &numbers).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_goes_on_when_leaders_die() {
    let mut cluster = Cluster::new(3).await;
    let mut numbers = Vec::new();
    for client in 0..2 {
        for number in 0..20 {
            start_workflow(cluster.node(client), &format!("{client}-{number}")).await;
        }
        numbers.push(20);
    }
    cluster
        .node(0)
        .split_shard(SplitShardRequest { shard: 3 })
        .await
        .expect("is decided");
    for at in [0, 1, 2] {
        cluster.kill(at).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.restart(at).await;
    }
    until(cluster.node(1), Phase::Served).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    until(cluster.node(1), Phase::Done).await;
    for (client, number) in numbers.iter().enumerate() {
        for number in 0..*number {
            assert_eq!(
                events(cluster.node(2), &format!("{client}-{number}")).await,
                2,
                "{client}-{number}"
            );
        }
    }
    for at in 0..3 {
        assert_eq!(listed(cluster.node(at), "").await, 40);
    }
    cluster.stop().await;
}
