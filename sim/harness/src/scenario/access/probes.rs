//! Visitors, one at each node: they try keys with calls that need different roles.

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusRequest, RevokeKeyRequest};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use tonic::{Code, Request, Status};

use super::ring::Ring;
use super::staff::{Bearer, make_key};
use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, POLL_TIMEOUT, call, insist};
use crate::coverage;
use crate::oracle::access::{Answer, Visit, judge};
use crate::violation::{Invariant, violated};

/// After this time no poll goes on whose key was revoked.
const POLL_ENDS_WITHIN: Duration = Duration::from_secs(5);

/// A call, and the grants of the ring that it may be made with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Door {
    Describe,
    Count,
    Poll,
    Terminate,
    Status,
}

const DOORS: [Door; 5] = [Door::Describe, Door::Count, Door::Poll, Door::Terminate, Door::Status];

impl Door {
    /// Written down again here: the server's own table is what is tested.
    fn opens_with(self, grant: &str) -> bool {
        match self {
            Self::Describe => grant != "other:admin",
            Self::Count => ["default:read", "default:write", "default:admin", "cluster:read"].contains(&grant),
            Self::Poll => ["default:worker", "default:write", "default:admin", "de*:worker"].contains(&grant),
            Self::Terminate => ["default:write", "default:admin"].contains(&grant),
            Self::Status => grant == "cluster:read",
        }
    }

    async fn knock(self, client: &Client, key: &str) -> Answer {
        let (mut stub, mut admin) = (client.stub.clone(), client.admin.clone());
        let namespace = || NAMESPACE.to_string();
        match self {
            Self::Describe => {
                let message = api::DescribeNamespaceRequest { namespace: namespace(), ..Default::default() };
                let asked = |it| async move { stub.describe_namespace(signed(it, key)).await };
                answer(call(CALL_TIMEOUT, message, asked)).await
            }
            Self::Count => {
                let message = api::CountWorkflowExecutionsRequest { namespace: namespace(), query: String::new() };
                let asked = |it| async move { stub.count_workflow_executions(signed(it, key)).await };
                answer(call(CALL_TIMEOUT, message, asked)).await
            }
            Self::Poll => {
                let deadline = Duration::from_secs(draw(2..20));
                let asked = |it| async move { stub.poll_activity_task_queue(signed(it, key)).await };
                answer(call(deadline, empty_poll(), asked)).await
            }
            Self::Terminate => {
                let message = api::TerminateWorkflowExecutionRequest {
                    namespace: namespace(),
                    workflow_execution: Some(WorkflowExecution { workflow_id: "nobody".into(), ..Default::default() }),
                    ..Default::default()
                };
                let asked = |it| async move { stub.terminate_workflow_execution(signed(it, key)).await };
                answer(call(CALL_TIMEOUT, message, asked)).await
            }
            Self::Status => {
                let asked = |it| async move { admin.get_cluster_status(signed(it, key)).await };
                answer(call(CALL_TIMEOUT, GetClusterStatusRequest {}, asked)).await
            }
        }
    }
}

/// Of a queue in which nothing ever is.
fn empty_poll() -> api::PollActivityTaskQueueRequest {
    let task_queue = Some(TaskQueue { name: "empty".into(), ..TaskQueue::default() });
    api::PollActivityTaskQueueRequest { namespace: NAMESPACE.into(), task_queue, ..Default::default() }
}

fn signed<T>(mut request: Request<T>, key: &str) -> Request<T> {
    let value = format!("Bearer {key}").parse().expect("a key is plain text");
    request.metadata_mut().insert("authorization", value);
    request
}

async fn answer<T>(asked: impl Future<Output = Result<T, Status>>) -> Answer {
    match asked.await.map_err(|status| status.code()) {
        Err(Code::PermissionDenied | Code::Unauthenticated) => Answer::Denied,
        Err(
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::ResourceExhausted | Code::Internal,
        ) => Answer::Unknown,
        // Whoever may not make a call does not hear what it would have come to.
        Ok(_) | Err(_) => Answer::Let,
    }
}

/// Tries keys at one node until a time.
pub(super) async fn visit(address: SocketAddr, ring: &Ring, until: Duration) {
    let client = Client::of(Bearer::Nobody, &[address], 0, "visitor");
    while trace::now() < until {
        if let Some(tried) = ring.draw() {
            let door = DOORS[draw(0..DOORS.len() as u64) as usize];
            coverage::met("try-key");
            let began = trace::now();
            let answer = door.knock(&client, &tried.text).await;
            let visit = Visit { began, ended: trace::now(), may: door.opens_with(tried.grant), answer };
            if let Err((invariant, offence)) = judge(&visit, ring.life(&tried)) {
                violated(invariant, format!("{door:?} at {address} with {}: {offence}; {visit:?}", tried.grant));
            }
        }
        SimRuntime::sleep(Duration::from_millis(draw(5..400))).await;
    }
}

/// A poll waits at each node under a key that is revoked: all end at once, in words that say why.
pub(super) async fn end_waiting(addresses: &[SocketAddr]) {
    let client = Client::new(addresses, 0, "keeper");
    let made = make_key(&client, "last", "default:worker").await;
    let polls = addresses.iter().map(|address| {
        let (client, key) = (Client::of(Bearer::Nobody, &[*address], 0, "visitor"), made.key.clone());
        SimRuntime::spawn(async move {
            loop {
                let (mut stub, key) = (client.stub.clone(), key.clone());
                let poll = call(POLL_TIMEOUT, empty_poll(), |it| async move {
                    stub.poll_activity_task_queue(signed(it, &key)).await
                });
                match poll.await.map(drop) {
                    // The node has only just come back.
                    Err(status) if status.code() == Code::Unavailable => {
                        SimRuntime::sleep(Duration::from_millis(100)).await;
                    }
                    answer => return (answer, trace::now()),
                }
            }
        })
    });
    let polls: Vec<_> = polls.collect();
    SimRuntime::sleep(Duration::from_secs(2)).await;
    let revoke = RevokeKeyRequest { key: made.record.unwrap_or_default().id };
    insist!(client.admin, CALL_TIMEOUT, revoke_key, revoke).unwrap_or_else(|status| panic!("not revoked: {status:?}"));
    let revoked = trace::now();
    for poll in polls {
        let (answer, at) = poll.await.expect("the visitor lives");
        let is_denied = answer.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
        if !is_denied || at > revoked + POLL_ENDS_WITHIN {
            let waited = at.saturating_sub(revoked);
            violated(
                Invariant::EndedKeysClose,
                format!("a poll answered {answer:?}, {waited:?} after its key had ended"),
            );
        }
    }
}
