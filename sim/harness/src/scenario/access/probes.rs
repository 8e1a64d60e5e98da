//! Authorization probes, one for each node: they use keys for calls that need different roles.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::{GetClusterStatusRequest, RevokeKeyRequest};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use tonic::{Code, Request, Status};

use super::key_registry::{Credential, KeyRegistry};
use crate::client::credentials::make_key;
use crate::client::{Bearer, CALL_TIMEOUT, Client, NAMESPACE, POLL_TIMEOUT, call, insist, passing};
use crate::coverage;
use crate::fault::timeline::Timeline;
use crate::oracle::access::{Outcome, Probe, judge};
use crate::violation::{Invariant, violated};

/// After this time no poll goes on whose key was revoked.
const POLL_ENDS_WITHIN: Duration = Duration::from_secs(5);
/// How many keys are in steady use at each node.
const HELD_KEYS: usize = 4;

/// A call, and the grants that permit it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Describe,
    Count,
    Poll,
    Terminate,
    Status,
}

/// So long after the last fault every node knows of all revocations.
const REVOKED_WITHIN: Duration = Duration::from_secs(10);

const METHODS: [Method; 5] = [
    Method::Describe,
    Method::Count,
    Method::Poll,
    Method::Terminate,
    Method::Status,
];

impl Method {
    /// Written down again here: the server's own table is what is tested.
    fn is_permitted_by(self, grant: &str) -> bool {
        match self {
            Self::Describe => grant != "other:admin",
            Self::Count => [
                "default:read",
                "default:write",
                "default:admin",
                "cluster:read",
            ]
            .contains(&grant),
            Self::Poll => [
                "default:worker",
                "default:write",
                "default:admin",
                "de*:worker",
            ]
            .contains(&grant),
            Self::Terminate => ["default:write", "default:admin"].contains(&grant),
            Self::Status => grant == "cluster:read",
        }
    }

    async fn invoke(self, client: &Client, key: &str) -> Outcome {
        let (mut stub, mut admin) = (client.stub.clone(), client.admin.clone());
        let namespace = || NAMESPACE.to_string();
        match self {
            Self::Describe => {
                let message = api::DescribeNamespaceRequest {
                    namespace: namespace(),
                    ..Default::default()
                };
                let asked = |it| async move { stub.describe_namespace(signed(it, key)).await };
                outcome(call(CALL_TIMEOUT, message, asked)).await
            }
            Self::Count => {
                let message = api::CountWorkflowExecutionsRequest {
                    namespace: namespace(),
                    query: String::new(),
                };
                let asked =
                    |it| async move { stub.count_workflow_executions(signed(it, key)).await };
                outcome(call(CALL_TIMEOUT, message, asked)).await
            }
            Self::Poll => {
                let deadline = Duration::from_secs(draw(2..20));
                let asked =
                    |it| async move { stub.poll_activity_task_queue(signed(it, key)).await };
                outcome(call(deadline, empty_poll(), asked)).await
            }
            Self::Terminate => {
                let message = api::TerminateWorkflowExecutionRequest {
                    namespace: namespace(),
                    workflow_execution: Some(WorkflowExecution {
                        workflow_id: "nobody".into(),
                        ..Default::default()
                    }),
                    ..Default::default()
                };
                let asked =
                    |it| async move { stub.terminate_workflow_execution(signed(it, key)).await };
                outcome(call(CALL_TIMEOUT, message, asked)).await
            }
            Self::Status => {
                let asked = |it| async move { admin.get_cluster_status(signed(it, key)).await };
                outcome(call(CALL_TIMEOUT, GetClusterStatusRequest {}, asked)).await
            }
        }
    }
}

/// Of a queue in which nothing ever is.
fn empty_poll() -> api::PollActivityTaskQueueRequest {
    let task_queue = Some(TaskQueue {
        name: "empty".into(),
        ..TaskQueue::default()
    });
    api::PollActivityTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue,
        ..Default::default()
    }
}

fn signed<T>(mut request: Request<T>, key: &str) -> Request<T> {
    let value = format!("Bearer {key}")
        .parse()
        .expect("a key is plain text");
    request.metadata_mut().insert("authorization", value);
    request
}

async fn outcome<T>(asked: impl Future<Output = Result<T, Status>>) -> Outcome {
    match asked.await {
        Err(status)
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated
            ) =>
        {
            Outcome::Denied
        }
        Err(status) if passing("a probe of access", &status) => Outcome::Unknown,
        // Whoever may not make a call does not hear what it would have come to.
        Ok(_) | Err(_) => Outcome::Allowed,
    }
}

/// The probe of one node.
pub(super) struct Visitor {
    pub(super) address: SocketAddr,
    pub(super) registry: KeyRegistry,
    pub(super) timeline: Timeline,
    pub(super) until: Duration,
}

impl Visitor {
    pub(super) async fn run(self) {
        join(self.try_any_keys(), self.hold_keys()).await;
    }

    async fn try_any_keys(&self) {
        let client = Client::of(Bearer::Nobody, &[self.address], 0, "visitor");
        while trace::now() < self.until {
            if let Some(credential) = self.registry.draw() {
                self.try_key(
                    &client,
                    &credential,
                    METHODS[draw(0..METHODS.len() as u64) as usize],
                )
                .await;
            }
            SimRuntime::sleep(Duration::from_millis(draw(5..400))).await;
        }
    }

    /// Uses each of a few keys until it is denied, as an application does, so that the node has them in its cache.
    async fn hold_keys(&self) {
        let client = Client::of(Bearer::Nobody, &[self.address], 0, "holder");
        let mut held = VecDeque::new();
        while trace::now() < self.until {
            let next = if held.len() < HELD_KEYS {
                self.registry.draw_valid()
            } else {
                held.pop_front()
            };
            // A node answers this call by itself, also when it is cut off.
            if let Some(credential) = next
                && self.try_key(&client, &credential, Method::Describe).await != Outcome::Denied
            {
                held.push_back(credential);
            }
            SimRuntime::sleep(Duration::from_millis(draw(200..800))).await;
        }
    }

    async fn try_key(&self, client: &Client, credential: &Credential, method: Method) -> Outcome {
        coverage::met("try-key");
        let began = trace::now();
        let answer = method.invoke(client, &credential.text).await;
        let probe = Probe {
            began,
            ended: trace::now(),
            may: method.is_permitted_by(credential.grant),
            answer,
        };
        let mut validity = self.registry.validity(credential);
        if method == Method::Status && !self.timeline.was_calm_for(REVOKED_WITHIN) {
            // A node without a majority shows its health to the keys that it last knew.
            validity.ended = None;
        }
        if let Err((invariant, offence)) = judge(&probe, validity) {
            let (address, grant) = (self.address, credential.grant);
            violated(
                invariant,
                format!("{method:?} at {address} with {grant}: {offence}; {probe:?}"),
            );
        }
        answer
    }
}

/// A poll waits at each node under a key that is revoked: all end at once, in words that say why.
pub(super) async fn check_polls_cancelled(addresses: &[SocketAddr]) {
    let client = Client::new(addresses, 0, "keeper");
    let made = make_key(&client, "last", &["default:worker"]).await;
    let polls = addresses.iter().map(|address| {
        let (client, key) = (
            Client::of(Bearer::Nobody, &[*address], 0, "visitor"),
            made.key.clone(),
        );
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
    let revoke = RevokeKeyRequest {
        key: made.record.unwrap_or_default().id,
    };
    insist!(client.admin, CALL_TIMEOUT, revoke_key, revoke)
        .unwrap_or_else(|status| panic!("not revoked: {status:?}"));
    let revoked = trace::now();
    for poll in polls {
        let (answer, at) = poll.await.expect("the probe task lives");
        let is_denied = answer
            .as_ref()
            .is_err_and(|status| status.code() == Code::PermissionDenied);
        if !is_denied || at > revoked + POLL_ENDS_WITHIN {
            let waited = at.saturating_sub(revoked);
            violated(
                Invariant::EndedKeysClose,
                format!("a poll answered {answer:?}, {waited:?} after its key had ended"),
            );
        }
    }
}
