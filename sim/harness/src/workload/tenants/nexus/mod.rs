//! Nexus operations of workflows and of clients, with handlers in another namespace or in another cluster. Each operation must end once, as
//! its handler says, with its own result.
//!
//! Workers decide by histories alone and the oracle reads nothing else, so both also work on a cluster that was restored from a backup.

mod operation_kinds;
pub(crate) mod quorum_loss;
mod workers;

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, select};
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{EventType, NexusOperationIdReusePolicy};
use mainstay_api::temporal::nexus::v1::endpoint_target::{External, Variant, Worker};
use mainstay_api::temporal::operatorservice::v1::ListNexusEndpointsRequest;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use crate::client::namespace::{Namespace, json, succeed};
use crate::client::{CALL_TIMEOUT, TASK_QUEUE, insist};
use crate::conventions::PARTNER;
use crate::conventions::nexus::{Behaviour, CALLER, CALLERS, HANDLERS};
use crate::{coverage, oracle};

/// The endpoints of the handlers in the caller's cluster, and in the other one.
const LOCAL: &str = "local";
const REMOTE: &str = "remote";

/// One operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Call {
    behaviour: Behaviour,
    is_remote: bool,
}

impl Call {
    fn endpoint(self) -> String {
        if self.is_remote { REMOTE } else { LOCAL }.into()
    }
}

/// One caller: a workflow, or a client that starts standalone operations.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Caller {
    after: Duration,
    calls: Vec<Call>,
    is_standalone: bool,
    /// An operator resets the workflow while its operations are pending.
    is_reset: bool,
    /// It is in the other cluster.
    is_of_partner: bool,
}

/// The callers.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Nexus {
    callers: Vec<Caller>,
}

/// The two namespaces of a cluster.
struct Side {
    callers: Namespace,
    handlers: Namespace,
}

/// Waits until the workflows and operations of these clusters have ended, and hands them to the oracle.
async fn await_and_check(sides: &[&Side]) {
    let callers: Vec<_> = sides.iter().map(|side| &side.callers).collect();
    let handlers: Vec<_> = sides.iter().map(|side| &side.handlers).collect();
    oracle::nexus::await_and_check(&callers, &handlers).await;
}

impl Nexus {
    /// `may_be_called`: whether the other cluster, which has no API key, can call this one.
    pub(super) fn draw(prng: &mut Prng, may_be_called: bool) -> Self {
        let has_partner = prng.below(2) == 0;
        let caller = |_| {
            let is_standalone = prng.below(4) == 0;
            // Clients neither cancel nor signal here.
            let kinds = if is_standalone {
                5
            } else {
                Behaviour::ALL.len() as u64
            };
            let count = 1 + prng.below(4);
            let call = |_| Call {
                behaviour: Behaviour::ALL[prng.below(kinds) as usize],
                is_remote: has_partner && prng.below(3) != 0,
            };
            Caller {
                calls: (0..count).map(call).collect(),
                after: Duration::from_millis(prng.below(6_000)),
                is_standalone,
                is_reset: prng.below(4) == 0,
                is_of_partner: has_partner && may_be_called && prng.below(3) == 0,
            }
        };
        Self {
            callers: (0..6).map(caller).collect(),
        }
    }

    /// Whether there is a second cluster.
    pub(super) fn has_partner(&self) -> bool {
        self.callers
            .iter()
            .any(|caller| caller.is_of_partner || caller.calls.iter().any(|call| call.is_remote))
    }

    pub(super) async fn work(self, callers: &Namespace) {
        let own = Side {
            callers: callers.clone(),
            handlers: callers.sibling(HANDLERS),
        };
        let of_partner = |name| {
            Namespace::without_keys(name, vec![SocketAddr::from(([10, 0, 0, PARTNER], 7233))])
        };
        let other = self.has_partner().then(|| Side {
            callers: of_partner(CALLERS),
            handlers: of_partner(HANDLERS),
        });
        let own_path = own.set_up().await;
        if let Some(other) = &other {
            let other_url =
                mainstay_sim_node::http_origin(&(PARTNER..=PARTNER)) + &other.set_up().await;
            own.callers
                .create_endpoint(REMOTE, Variant::External(External { url: other_url }))
                .await;
            // It also allows callbacks to the first cluster.
            let url = mainstay_sim_node::http_origin(&(1..=callers.machines())) + &own_path;
            other
                .callers
                .create_endpoint(REMOTE, Variant::External(External { url }))
                .await;
        }
        let sides: Vec<&Side> = [&own].into_iter().chain(&other).collect();
        let calling = async {
            let side_of = |caller: &Caller| {
                other
                    .as_ref()
                    .filter(|_| caller.is_of_partner)
                    .unwrap_or(&own)
            };
            join_all(
                self.callers
                    .iter()
                    .enumerate()
                    .map(|(number, caller)| side_of(caller).call(number, caller)),
            )
            .await;
            await_and_check(&sides).await;
        };
        select(
            pin!(calling),
            join_all(sides.iter().map(|side| workers::run(side))),
        )
        .await;
    }

    /// Everything that a backup has ends in the cluster that was restored from it. Not so with a partner, which has told the old cluster.
    pub(super) async fn go_on(self, addresses: Vec<SocketAddr>) {
        let callers = Namespace::new(CALLERS, addresses);
        let request = ListNexusEndpointsRequest::default();
        let endpoints = insist!(
            callers.client.operator,
            CALL_TIMEOUT,
            list_nexus_endpoints,
            request.clone()
        );
        // Other tenants create endpoints, too.
        let mut specs = endpoints
            .expect("endpoints can be listed")
            .endpoints
            .into_iter()
            .filter_map(|it| it.spec);
        if self.has_partner() || !specs.any(|spec| spec.name == LOCAL) {
            return;
        }
        let side = Side {
            handlers: callers.sibling(HANDLERS),
            callers,
        };
        if !side
            .callers
            .list("ExecutionStatus = 'Running'", 100)
            .await
            .is_empty()
        {
            mainstay_base::sometimes!("nexus: callers go on in a restored cluster");
        }
        select(pin!(await_and_check(&[&side])), pin!(workers::run(&side))).await;
    }
}

impl Side {
    /// Returns the path of its handlers' endpoint.
    async fn set_up(&self) -> String {
        self.callers.register().await;
        self.handlers.register().await;
        self.callers
            .create_endpoint(
                LOCAL,
                Variant::Worker(Worker {
                    namespace: HANDLERS.into(),
                    task_queue: TASK_QUEUE.into(),
                }),
            )
            .await
    }

    async fn call(&self, number: usize, caller: &Caller) {
        SimRuntime::sleep(caller.after).await;
        let id = format!("caller-{number}");
        if caller.is_standalone {
            for (at, call) in caller.calls.iter().enumerate() {
                self.start_standalone(format!("{id}/{at}"), *call).await;
            }
            return;
        }
        let plan = json(serde_json::to_string(&caller.calls).expect("a plan is JSON"));
        let request = api::StartWorkflowExecutionRequest {
            workflow_type: Some(WorkflowType {
                name: CALLER.into(),
            }),
            input: Some(Payloads {
                payloads: vec![plan],
            }),
            ..self.callers.start_request(&id)
        };
        let run = self.callers.start(request).await;
        if caller.is_reset {
            self.reset(run).await;
        }
    }

    async fn start_standalone(&self, label: String, call: Call) {
        coverage::met("standalone-nexus-operation");
        let request = api::StartNexusOperationExecutionRequest {
            namespace: CALLERS.into(),
            request_id: "start".into(),
            operation_id: label.clone(),
            endpoint: call.endpoint(),
            service: workers::SERVICE.into(),
            operation: call.behaviour.name(),
            input: Some(json(label)),
            id_reuse_policy: NexusOperationIdReusePolicy::RejectDuplicate as i32,
            ..Default::default()
        };
        succeed!(self.callers, stub.start_nexus_operation_execution, request);
    }

    /// To its second workflow task: the operations are scheduled, and the new run must get their outcomes.
    async fn reset(&self, run: WorkflowExecution) {
        let finished = loop {
            SimRuntime::sleep(Duration::from_millis(draw(100..2_000))).await;
            let events = self.callers.history(&run).await;
            if let Some(event) = events
                .iter()
                .filter(|event| event.event_type() == EventType::WorkflowTaskCompleted)
                .nth(1)
            {
                break event.event_id;
            }
        };
        let request = api::ResetWorkflowExecutionRequest {
            namespace: CALLERS.into(),
            workflow_execution: Some(run),
            workflow_task_finish_event_id: finished,
            request_id: "reset".into(),
            ..Default::default()
        };
        succeed!(self.callers, stub.reset_workflow_execution, request);
    }
}
