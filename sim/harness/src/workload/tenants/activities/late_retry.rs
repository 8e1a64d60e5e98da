//! The start of a standalone activity is retried after its id was used again.

use mainstay_api::temporal::common::v1::ActivityType;
use mainstay_api::temporal::workflowservice::v1 as api;

use super::{NAMESPACE, START_TO_CLOSE};
use crate::client::namespace::{Namespace, named_queue, succeed};
use crate::violation::{Invariant, ensure};

const ID: &str = "reused";

pub(super) async fn run(namespace: &Namespace) {
    let mut runs = Vec::new();
    for request_id in ["first", "second", "first"] {
        let start = api::StartActivityExecutionRequest {
            namespace: NAMESPACE.into(),
            request_id: request_id.into(),
            activity_id: ID.into(),
            activity_type: Some(ActivityType { name: ID.into() }),
            task_queue: named_queue("without-workers"),
            start_to_close_timeout: START_TO_CLOSE.try_into().ok(),
            ..Default::default()
        };
        let run_id = succeed!(namespace, stub.start_activity_execution, start).run_id;
        let terminate = api::TerminateActivityExecutionRequest {
            namespace: NAMESPACE.into(),
            activity_id: ID.into(),
            run_id: run_id.clone(),
            request_id: "stop".into(),
            ..Default::default()
        };
        succeed!(namespace, stub.terminate_activity_execution, terminate);
        runs.push(run_id);
    }
    ensure(
        runs[0] != runs[1] && runs[0] == runs[2],
        Invariant::AttemptsEndOnce,
        || format!("two starts and a retry of the first got the runs {runs:?}"),
    );
}
