//! One team: what an operator sets up for it, and the work that it does by right.

use std::collections::BTreeMap;
use std::sync::Mutex;

use futures_util::future::join_all;
use mainstay_api::admin::SetNexusCallersRequest;
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::nexus::v1::endpoint_target::{External, Variant, Worker};
use mainstay_api::temporal::workflowservice::v1 as api;
use tonic::Code;

use super::workers::{CALLS, CANCEL_SIGNAL, END_SIGNAL, WAITS};
use crate::client::namespace::{Namespace, json, retry, succeed};
use crate::client::{Bearer, TASK_QUEUE, credentials};
use crate::conventions::teams::{Caller, PRIVATE, pause};

/// The endpoint of a team that the other one may call.
pub(super) fn shared_endpoint(team: &str) -> String {
    format!("{team}-shared")
}

/// The endpoint of a team that only itself may call.
pub(super) fn internal_endpoint(team: &str) -> String {
    format!("{team}-internal")
}

/// The URL of an external endpoint that only this team may call. No server is there.
pub(super) fn external_url(team: &str) -> String {
    format!("http://supplier-of-{team}/services")
}

/// A team's namespace, with a client for each of its keys.
pub(super) struct Team {
    pub(super) name: &'static str,
    pub(super) other_name: &'static str,
    pub(super) admin: Namespace,
    /// Of Nexus handlers, which start and cancel workflows.
    pub(super) writer: Namespace,
    pub(super) worker: Namespace,
    pub(super) reader: Namespace,
    /// The completion tokens that its handlers were given, by the id of the workflow that has each in its callback.
    pub(super) completion_tokens: Mutex<BTreeMap<String, String>>,
}

impl Team {
    /// `operator`: its namespace, with the key of a cluster admin.
    pub(super) async fn set_up(operator: &Namespace, other_name: &'static str) -> Self {
        let name = operator.name;
        let handlers = Variant::Worker(Worker {
            namespace: name.into(),
            task_queue: TASK_QUEUE.into(),
        });
        let supplier = Variant::External(External {
            url: external_url(name),
        });
        for (endpoint, target, caller) in [
            (shared_endpoint(name), handlers.clone(), other_name),
            (internal_endpoint(name), handlers, name),
            (format!("{name}-supplier"), supplier, name),
        ] {
            operator.create_endpoint(&endpoint, target).await;
            let callers = SetNexusCallersRequest {
                endpoint,
                all: false,
                namespaces: vec![caller.into()],
            };
            succeed!(operator, admin.set_nexus_callers, callers);
        }

        // The keys come last, so a node that knows one of them knows who may call the team's endpoints.
        let with_role = async |role: &'static str| {
            let bearer = Bearer::Team { name, role };
            let grant = format!("{name}:{role}");
            let made =
                credentials::make_key(&operator.client, &format!("{name}-{role}"), &[&grant]).await;
            credentials::add(bearer, &made.key);
            operator.with_bearer(bearer)
        };
        Self {
            name,
            other_name,
            admin: with_role("admin").await,
            writer: with_role("write").await,
            worker: with_role("worker").await,
            reader: with_role("read").await,
            completion_tokens: Mutex::default(),
        }
    }

    /// Returns when all its operations have started.
    pub(super) async fn begin_work(&self) {
        self.admin
            .start(self.start_request(PRIVATE, WAITS, PRIVATE.into()))
            .await;

        join_all(Caller::ALL.map(|caller| async move {
            let endpoint = if caller == Caller::Internal {
                internal_endpoint(self.name)
            } else {
                shared_endpoint(self.other_name)
            };
            let id = caller.workflow_id();
            self.admin
                .start(self.start_request(&id, CALLS, endpoint))
                .await;
            self.await_event(&id, &[EventType::NexusOperationStarted])
                .await;
        }))
        .await;
    }

    /// Lets its workflows end, also those that work for the other team.
    pub(super) async fn end_work(&self) {
        self.signal(&Caller::Canceling.workflow_id(), CANCEL_SIGNAL)
            .await;

        for id in [
            PRIVATE.into(),
            Caller::Internal.handler_id(self.name),
            Caller::Awaiting.handler_id(self.other_name),
            Caller::Replaceable.handler_id(self.other_name),
        ] {
            self.signal(&id, END_SIGNAL).await;
        }
    }

    pub(super) fn start_request(
        &self,
        workflow_id: &str,
        workflow_type: &str,
        input: String,
    ) -> api::StartWorkflowExecutionRequest {
        api::StartWorkflowExecutionRequest {
            workflow_type: Some(WorkflowType {
                name: workflow_type.into(),
            }),
            input: Some(Payloads {
                payloads: vec![json(input)],
            }),
            ..self.admin.start_request(workflow_id)
        }
    }

    /// The workflow may have closed. Whether it should have is for the oracle to say.
    pub(super) async fn signal(&self, workflow_id: &str, name: &str) {
        let request = self.admin.signal_request(&current(workflow_id), name);
        match retry!(self.admin, stub.signal_workflow_execution, request) {
            Err(status) if status.code() != Code::NotFound => {
                self.admin.refused("signal_workflow_execution", &status)
            }
            _ => {}
        }
    }

    /// Returns the history of one of its workflows once that has an event of one of these types.
    pub(super) async fn await_event(
        &self,
        workflow_id: &str,
        types: &[EventType],
    ) -> Vec<HistoryEvent> {
        loop {
            let events = self.admin.history(&current(workflow_id)).await;
            if events
                .iter()
                .any(|event| types.contains(&event.event_type()))
            {
                return events;
            }
            pause().await;
        }
    }
}

/// The current run of a workflow.
pub(super) fn current(workflow_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    }
}
