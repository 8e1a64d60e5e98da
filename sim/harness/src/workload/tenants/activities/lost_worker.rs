//! A worker takes an attempt that has days to run, and its heartbeats stop. The activity must get another attempt.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use mainstay_api::temporal::namespace::v1::UpdateNamespaceInfo;
use mainstay_api::temporal::worker::v1::WorkerHeartbeat;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use super::{Fate, Job, NAMESPACE, change, outcome, start};
use crate::client::namespace::{Namespace, named_queue, retry, succeed};
use crate::coverage;

const QUEUE: &str = "watched";
const WORKER: &str = "doomed";

pub(super) async fn run(namespace: &Namespace, is_wanted: bool) {
    if !is_wanted {
        return;
    }
    let data = [("mainstay.lostWorkerTimeout".to_owned(), "2s".to_owned())].into();
    let update_info = Some(UpdateNamespaceInfo {
        data,
        ..UpdateNamespaceInfo::default()
    });
    succeed!(
        namespace,
        stub.update_namespace,
        api::UpdateNamespaceRequest {
            namespace: NAMESPACE.into(),
            update_info,
            ..Default::default()
        }
    );
    // It changes nothing, and returns when all shards have the namespace.
    let nothing = mainstay_api::admin::SetTaskQueueLimitsRequest {
        task_queue: QUEUE.into(),
        clear: true,
        ..change()
    };
    succeed!(namespace, admin.set_task_queue_limits, nothing);
    let job = Job {
        id: "watched".into(),
        key: String::new(),
        fate: Fate::Completes,
        after: Duration::ZERO,
    };
    start(namespace, &job, QUEUE, Duration::from_hours(240)).await;
    select(
        pin!(outcome(namespace, &job.id)),
        select(pin!(work(namespace)), pin!(report(namespace))),
    )
    .await;
    coverage::met("lost-worker");
}

/// Drops the first attempt. Never returns.
async fn work(namespace: &Namespace) {
    let poll = api::PollActivityTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: named_queue(QUEUE),
        worker_instance_key: WORKER.into(),
        ..Default::default()
    };
    loop {
        let task = succeed!(namespace, stub.poll_activity_task_queue, poll.clone());
        if task.attempt > 1 {
            let request = api::RespondActivityTaskCompletedRequest {
                task_token: task.task_token,
                namespace: NAMESPACE.into(),
                ..Default::default()
            };
            let _abandoned = retry!(namespace, stub.respond_activity_task_completed, request);
        }
    }
}

/// One heartbeat before each silence, since nodes that restart forget the worker. Never returns.
async fn report(namespace: &Namespace) {
    let heartbeat = WorkerHeartbeat {
        worker_instance_key: WORKER.into(),
        elapsed_since_last_heartbeat: Duration::from_millis(500).try_into().ok(),
        ..WorkerHeartbeat::default()
    };
    let request = api::RecordWorkerHeartbeatRequest {
        namespace: NAMESPACE.into(),
        worker_heartbeat: vec![heartbeat],
        ..Default::default()
    };
    loop {
        succeed!(namespace, stub.record_worker_heartbeat, request.clone());
        SimRuntime::sleep(Duration::from_secs(12)).await;
    }
}
