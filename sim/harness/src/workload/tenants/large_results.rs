//! Large results of activities that arrive together. With a small memory budget compressed ones wait and others are shed.
//! The retries of those come before the next activity.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use mainstay_api::grpc::Frame;
use mainstay_api::temporal::common::v1::ActivityType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_sim_runtime::{draw, trace};
use prost::Message;
use tonic::Code;

use super::large_inputs::input;
use super::overload::with_header;
use crate::client::namespace::{Namespace, named_queue, retry, succeed};
use crate::client::{CALL_TIMEOUT, call, is_calm_since};
use crate::violation::{Invariant, ensure};

const PATH: &str = "/temporal.api.workflowservice.v1.WorkflowService/RespondActivityTaskCompleted";
const QUEUE: &str = "large";
const RESULTS: usize = 3;
/// Two exceed a namespace's share of the smallest budget.
const RESULT_BYTES: usize = 70_000;
/// When an SDK has retried for the first time.
const RETRIED_WITHIN: Duration = Duration::from_millis(1_200);

pub(super) async fn work(namespace: &Namespace) {
    let began = trace::now();
    let (mut own, is_compressed) = (namespace.reconnected(), draw(0..2) == 0);
    if is_compressed {
        own.client = own.client.with_gzip();
    }
    let namespace = &own;
    join_all((0..=RESULTS).map(|number| start(namespace, number))).await;
    let results = join_all((0..RESULTS).map(|_| async {
        api::RespondActivityTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: next_token(namespace).await,
            result: input(RESULT_BYTES),
            ..Default::default()
        }
    }))
    .await;
    let sent = trace::now();
    let shed = join_all(
        results
            .into_iter()
            .map(|result| send_once(namespace, result)),
    )
    .await;
    let shed: Vec<_> = shed.into_iter().flatten().collect();
    ensure(
        !is_compressed || shed.is_empty(),
        Invariant::WorkIsBounded,
        || "a compressed result was shed".to_owned(),
    );
    next_token(namespace).await;
    let waited = trace::now() - sent;
    // After a fault the poll may have reached another node.
    ensure(
        shed.is_empty() || waited >= RETRIED_WITHIN || !is_calm_since(began),
        Invariant::WorkIsBounded,
        || format!("an activity was handed out {waited:?} after a result was shed"),
    );
    for result in shed {
        match retry!(namespace, stub.respond_activity_task_completed, result) {
            Err(status) if status.code() != Code::NotFound || is_calm_since(began) => {
                namespace.refused("the retry of a shed result", &status)
            }
            _ => {}
        }
    }
    join_all((0..=RESULTS).map(|number| terminate(namespace, number))).await;
}

async fn start(namespace: &Namespace, number: usize) {
    let request = api::StartActivityExecutionRequest {
        namespace: namespace.name.into(),
        activity_id: number.to_string(),
        request_id: number.to_string(),
        activity_type: Some(ActivityType { name: QUEUE.into() }),
        task_queue: named_queue(QUEUE),
        start_to_close_timeout: Duration::from_secs(20).try_into().ok(),
        ..Default::default()
    };
    succeed!(namespace, stub.start_activity_execution, request);
}

async fn next_token(namespace: &Namespace) -> Bytes {
    let poll = api::PollActivityTaskQueueRequest {
        namespace: namespace.name.into(),
        task_queue: named_queue(QUEUE),
        ..Default::default()
    };
    loop {
        let token = succeed!(namespace, stub.poll_activity_task_queue, poll.clone()).task_token;
        if !token.is_empty() {
            return token;
        }
    }
}

/// Returns the result if it was shed.
async fn send_once(
    namespace: &Namespace,
    result: api::RespondActivityTaskCompletedRequest,
) -> Option<api::RespondActivityTaskCompletedRequest> {
    let send = |request| namespace.client.send(PATH, with_header(namespace, request));
    let status = call(
        CALL_TIMEOUT,
        Frame::of_encoded(&result.encode_to_vec()),
        send,
    )
    .await
    .err()?;
    (namespace.may_retry("respond_activity_task_completed", &status)
        && status.message().contains("large results"))
    .then_some(result)
}

async fn terminate(namespace: &Namespace, number: usize) {
    let request = api::TerminateActivityExecutionRequest {
        namespace: namespace.name.into(),
        activity_id: number.to_string(),
        request_id: number.to_string(),
        ..Default::default()
    };
    let _completed = retry!(namespace, stub.terminate_activity_execution, request);
}
