//! The callers, handlers and operator of the story in which a cluster loses its quorum amid Nexus operations
//! (`play::focus::reconcile::operations`). The workers and the oracle are the tenant's.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, select};
use mainstay_api::record::NexusOperationRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::nexus::v1::EndpointTarget;
use mainstay_api::temporal::nexus::v1::endpoint_target::{External, Variant, Worker};
use mainstay_api::temporal::operatorservice::v1::{
    DeleteNexusEndpointRequest, ListNexusEndpointsRequest, UpdateNexusEndpointRequest,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::{
    Behaviour, CALLERS, Call, Caller, HANDLERS, LOCAL, REMOTE, Side, await_and_check, workers,
};
use crate::client::TASK_QUEUE;
use crate::client::namespace::{Namespace, ids, succeed};

/// The callers of one round.
const CALLER_COUNT: usize = 5;
/// By then most handlers of a round have ended.
const ROUND: Duration = Duration::from_secs(4);
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The system endpoint is left out: a caller that has lost its operation signals a second time, as the manual says.
const OF_WORKFLOWS: [Behaviour; 10] = [
    Behaviour::Completes,
    Behaviour::ContinuesAsNew,
    Behaviour::FailsLater,
    Behaviour::AwaitsCancellation,
    Behaviour::AwaitsCancellation,
    Behaviour::Shares,
    Behaviour::Shares,
    Behaviour::Vanishes,
    Behaviour::Updates,
    Behaviour::RunsActivity,
];
const OF_CLIENTS: [Behaviour; 3] = [
    Behaviour::Completes,
    Behaviour::ContinuesAsNew,
    Behaviour::FailsLater,
];

/// The clients of both namespaces in one cluster. They must run on a machine of clients.
pub(crate) struct Users(Side);

impl Users {
    pub(crate) fn of(addresses: Vec<SocketAddr>) -> Self {
        let callers = Namespace::new(CALLERS, addresses);
        Self(Side {
            handlers: callers.sibling(HANDLERS),
            callers,
        })
    }

    /// Makes the namespaces and the endpoints. The external one leads back to this cluster, which no recovery can know.
    pub(crate) async fn set_up(&self) {
        let path = self.0.set_up().await;
        let url = mainstay_sim_node::http_origin(&(1..=self.0.callers.machines())) + &path;
        let external = Variant::External(External { url });
        self.0.callers.create_endpoint(REMOTE, external).await;
    }

    /// Has callers and handlers work for a few seconds.
    pub(crate) async fn call(&self, round: usize) {
        let numbers = round * CALLER_COUNT..(round + 1) * CALLER_COUNT;
        let calling = join_all(numbers.map(|number| async move {
            self.0.call(number, &draw_caller()).await;
        }));

        let working = async {
            calling.await;
            SimRuntime::sleep(ROUND).await;
        };
        select(pin!(working), pin!(workers::run(&self.0))).await;
    }

    /// Deletes the last run of each handler's workflow that has ended, and returns their ids.
    pub(crate) async fn delete_finished_handlers(&self) -> BTreeSet<String> {
        let handlers = &self.0.handlers;
        let query = "ExecutionStatus != 'Running' AND ExecutionStatus != 'ContinuedAsNew'";
        let finished = handlers.list(query, 100).await;

        for run in &finished {
            let request = api::DeleteWorkflowExecutionRequest {
                namespace: HANDLERS.into(),
                workflow_execution: run.execution.clone(),
            };
            succeed!(handlers, stub.delete_workflow_execution, request);
        }
        ids(&finished).into_iter().collect()
    }

    /// Gives the handlers' endpoint to the workers of another namespace.
    pub(crate) async fn redirect_endpoint(&self) {
        let callers = &self.0.callers;
        let request = ListNexusEndpointsRequest {
            name: LOCAL.into(),
            ..Default::default()
        };
        let mut listed = succeed!(callers, operator.list_nexus_endpoints, request);
        let endpoint = listed.endpoints.pop().expect("it was created");

        let target = Variant::Worker(Worker {
            namespace: CALLERS.into(),
            task_queue: TASK_QUEUE.into(),
        });

        // A new endpoint takes over the operations of a deleted one with its name.
        if draw(0..2) == 0 {
            let request = DeleteNexusEndpointRequest {
                id: endpoint.id,
                version: endpoint.version,
            };
            succeed!(callers, operator.delete_nexus_endpoint, request);
            callers.create_endpoint(LOCAL, target).await;
            return;
        }

        let mut spec = endpoint.spec.unwrap_or_default();
        spec.target = Some(EndpointTarget {
            variant: Some(target),
        });
        let request = UpdateNexusEndpointRequest {
            id: endpoint.id,
            version: endpoint.version,
            spec: Some(spec),
        };
        succeed!(callers, operator.update_nexus_endpoint, request);
    }

    /// In the recovered cluster the operator terminates the `given_up` callers. All other operations must end once, each
    /// with its own result.
    pub(crate) async fn finish(&self, given_up: BTreeSet<String>) {
        let Side { callers, handlers } = &self.0;

        let finishing = async {
            for workflow_id in given_up {
                terminate(callers, workflow_id).await;
            }

            // A caller whose log ends before its first task asks the external endpoint only now.
            loop {
                let open = callers.list("ExecutionStatus = 'Running'", 100).await;
                if open.is_empty() {
                    break;
                }
                SimRuntime::sleep(LOOK_EVERY).await;
                for workflow_id in ids(&open) {
                    self.terminate_if_remote(workflow_id).await;
                }
            }

            // A caller that was terminated, or has forgotten its operation, neither cancels nor updates these.
            let query =
                "ExecutionStatus = 'Running' AND WorkflowType IN ('AwaitsCancellation', 'Updates')";
            for workflow_id in ids(&handlers.list(query, 100).await) {
                terminate(handlers, workflow_id).await;
            }
            await_and_check(&[&self.0]).await;
        };
        select(pin!(finishing), pin!(workers::run(&self.0))).await;
    }

    async fn terminate_if_remote(&self, workflow_id: String) {
        let callers = &self.0.callers;
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: CALLERS.into(),
            execution: Some(current_run(workflow_id.clone())),
        };
        let described = succeed!(callers, stub.describe_workflow_execution, request);

        let mut pending = described.pending_nexus_operations.iter();
        if pending.any(|operation| operation.endpoint == REMOTE) {
            terminate(callers, workflow_id).await;
        }
    }
}

/// Whether the handler of an operation is in this cluster, and completes it by a callback.
pub(crate) fn has_callback_here(operation: &NexusOperationRecord) -> bool {
    operation.endpoint == LOCAL && Behaviour::named(&operation.operation) != Behaviour::Vanishes
}

fn current_run(workflow_id: String) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id,
        run_id: String::new(),
    }
}

async fn terminate(namespace: &Namespace, workflow_id: String) {
    namespace.terminate(&current_run(workflow_id)).await;
}

fn draw_caller() -> Caller {
    let is_standalone = draw(0..5) == 0;
    let is_remote = !is_standalone && draw(0..8) == 0;
    let behaviours: &[Behaviour] = if is_standalone {
        &OF_CLIENTS
    } else if is_remote {
        // A callback would have the URL of the lost cluster.
        &[Behaviour::Vanishes]
    } else {
        &OF_WORKFLOWS
    };

    let draw_call = |_| Call {
        behaviour: behaviours[draw(0..behaviours.len() as u64) as usize],
        is_remote,
    };
    Caller {
        after: Duration::from_millis(draw(0..500)),
        calls: (0..draw(1..4)).map(draw_call).collect(),
        is_standalone,
        is_reset: draw(0..6) == 0,
        is_of_partner: false,
    }
}
