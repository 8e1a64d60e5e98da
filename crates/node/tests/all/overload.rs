//! Overload: work that has begun goes on, new work is queued or rejected, and one namespace does not starve another.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstay_api::log::{Command, StartWorkflow, command::Op};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, WorkflowTask};
use mainstay_node::{Config, Node, Service, Stores};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage::{MemoryLog, MemoryState};

use crate::cluster::{Cluster, execution, namespace, start_workflow};
use crate::faulty::{Damage, Faulty};

/// Concurrent calls of the greedy namespace. So slow a node needs many times the queue timeout for them.
const CALLS: usize = 4_000;
const ROW_TAKES: Duration = Duration::from_micros(500);
const WORKFLOWS: usize = 12;
const TIMEOUT: Duration = Duration::from_secs(120);

type Host = Node<TokioRuntime>;

fn queue() -> Option<TaskQueue> {
    Some(TaskQueue {
        name: "q".into(),
        ..TaskQueue::default()
    })
}

async fn start(node: &Host, namespace: &Namespace, id: String) -> Result<(), Error> {
    let request = api::StartWorkflowExecutionRequest {
        namespace: namespace.name.clone(),
        request_id: id.clone(),
        workflow_id: id.clone(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: queue(),
        // A worker may take its time here.
        workflow_task_timeout: Some(prost_types::Duration {
            seconds: 120,
            nanos: 0,
        }),
        ..Default::default()
    };
    let op = Some(Op::StartWorkflow(StartWorkflow {
        request: Some(request),
    }));
    let command = Command {
        namespace_id: namespace.id.clone(),
        workflow_id: id,
        op,
        ..Command::default()
    };
    node.execute(command).await.map(drop)
}

/// Starts workflows from many callers at once, each of which retries when it is rejected.
struct Flood {
    is_over: AtomicBool,
    refused: AtomicU64,
}

impl Flood {
    async fn call(self: Arc<Self>, node: Host, namespace: Namespace, caller: usize) {
        for turn in 0.. {
            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            match start(&node, &namespace, format!("greedy-{caller}-{turn}")).await {
                Ok(()) => {}
                Err(Error::ResourceExhausted {
                    cause: ResourceExhaustedCause::SystemOverloaded,
                    ..
                }) => {
                    self.refused.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                Err(other) => panic!("{other:?}"),
            }
        }
    }
}

async fn take(node: &Host, namespace: &Namespace) -> WorkflowTask {
    let request = api::PollWorkflowTaskQueueRequest {
        task_queue: queue(),
        ..Default::default()
    };
    node.poll_workflow_task(namespace.clone(), request, TIMEOUT)
        .await
        .expect("polls")
        .expect("a task")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn workers_go_on_while_starts_are_rejected_and_namespaces_share() {
    let state = Faulty {
        hidden: Default::default(),
        hold_up: Default::default(),
        disk: Arc::<MemoryState>::default(),
        damage: Damage::default(),
        row_takes: ROW_TAKES,
    };
    let stores = Stores {
        log: Arc::new(MemoryLog::default()),
        state: Arc::new(state),
    };
    let declared = |name: &str| NamespaceRecord {
        name: name.into(),
        ..NamespaceRecord::default()
    };
    let namespaces = vec![declared("modest"), declared("greedy")];
    let config = Config {
        cluster_id: "c".into(),
        namespaces,
        writes_back: false,
        ..Config::default()
    };
    let node = mainstay_node_tokio::start(config, stores)
        .await
        .expect("starts");
    let (modest, greedy) = (
        node.namespace("modest").expect("is there"),
        node.namespace("greedy").expect("is there"),
    );
    let mut tasks = Vec::new();
    for number in 0..WORKFLOWS {
        start(&node, &modest, format!("before-{number}"))
            .await
            .expect("nothing is refused before");
        tasks.push(take(&node, &modest).await);
    }

    let flood = Arc::new(Flood {
        is_over: AtomicBool::new(false),
        refused: AtomicU64::new(0),
    });
    let calls: Vec<_> = (0..CALLS)
        .map(|caller| tokio::spawn(flood.clone().call(node.clone(), greedy.clone(), caller)))
        .collect();
    let begun = Instant::now();
    while flood.refused.load(Ordering::Relaxed) == 0 {
        assert!(begun.elapsed() < TIMEOUT, "nothing was refused");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let mut refused = 0;
    for (number, task) in tasks.into_iter().enumerate() {
        let request = api::RespondWorkflowTaskCompletedRequest::default();
        node.complete_workflow_task(modest.clone(), task.token, request, Vec::new())
            .await
            .expect("responses of workers are never rejected");
        while start(&node, &modest, format!("during-{number}"))
            .await
            .is_err()
        {
            refused += 1;
        }
    }
    assert!(refused < WORKFLOWS / 2, "each namespace has its turn");
    assert!(
        node.pre_decode_wait(modest.clone(), TIMEOUT).is_none(),
        "only the greedy wait undecoded"
    );
    let (timeout, begun) = (Duration::from_secs(1), Instant::now());
    let waits = std::iter::repeat_with(|| {
        node.pre_decode_wait(greedy.clone(), timeout)
            .expect("its queue is long")
    })
    .take(CALLS);
    let outcomes = futures_util::future::join_all(waits).await;
    assert!(matches!(
        outcomes.last(),
        Some(Err(Error::ResourceExhausted { .. }))
    ));
    assert!(
        begun.elapsed() > timeout.mul_f64(0.9),
        "a caller that is rejected early retries"
    );
    assert!(
        !calls.iter().any(tokio::task::JoinHandle::is_finished),
        "the flood goes on"
    );

    flood.is_over.store(true, Ordering::Relaxed);
    for call in calls {
        call.await.expect("was answered as it should");
    }
    start(&node, &greedy, "after".into())
        .await
        .expect("nothing is refused afterwards");
    node.stop().await;
}

/// Whether a signal with a short deadline is rejected sooner than one without a deadline.
async fn is_refused_in_time(node: Host) -> bool {
    const USUALLY: Duration = Duration::from_secs(4);
    let request = api::SignalWorkflowExecutionRequest {
        workflow_execution: Some(execution("w")),
        signal_name: "s".into(),
        ..Default::default()
    };
    let op = Some(Op::SignalWorkflow(request));
    let command = Command {
        namespace_id: namespace(&node).id.clone(),
        workflow_id: "w".into(),
        op,
        ..Command::default()
    };
    let begun = Instant::now();
    let response = node
        .with_deadline(Duration::from_millis(300))
        .execute(command)
        .await;
    matches!(response, Err(Error::ResourceExhausted { .. })) && begun.elapsed() < USUALLY
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
async fn a_leader_rejects_before_the_deadline_whichever_node_is_called() {
    let cluster = Cluster::slow(3, 4 * ROW_TAKES).await;
    start_workflow(cluster.node(0), "w").await;
    // All are for one workflow, so two of the nodes forward them.
    let calls: Vec<_> = (0..1_500)
        .map(|number| tokio::spawn(is_refused_in_time(cluster.node(number % 3).clone())))
        .collect();
    let mut refused = [0; 3];
    for (number, call) in calls.into_iter().enumerate() {
        refused[number % 3] += usize::from(call.await.expect("does not panic"));
    }
    assert!(!refused.contains(&0), "{refused:?} were refused in time");
    cluster.stop().await;
}
