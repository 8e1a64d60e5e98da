//! A client of one tenant's namespace, with the calls that all tenants make.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::common::v1::{Payload, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{EventType, IndexedValueType, WorkflowIdReusePolicy};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::nexus::v1::endpoint_target::Variant;
use mainstay_api::temporal::nexus::v1::{EndpointSpec, EndpointTarget};
use mainstay_api::temporal::operatorservice::v1::{
    AddSearchAttributesRequest, CreateNexusEndpointRequest, ListNexusEndpointsRequest,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, jitter, trace};
use tonic::{Code, Status};

use crate::client::{
    Bearer, CALL_TIMEOUT, Client, WORKFLOW_TYPE, decode, insist, is_calm_since, passing, task_queue,
};
use crate::conventions::ACTIVITIES_NAMESPACE;
use crate::conventions::nexus::HANDLERS;
use crate::coverage;
use crate::fault::recent;
use crate::violation::{Invariant, ensure, violated};

/// Longer than a clock is ever wrong, so that no closed run expires.
pub(crate) const RETENTION: Duration = Duration::from_hours(30 * 24);
/// The bounds of the exponential backoff between tries, in milliseconds. Hundreds of calls may wait for the same node.
const BACKOFF: [u64; 2] = [100, 3_000];

/// Tries a call once. `$stub` is a field of [`Client`].
macro_rules! once {
    ($namespace:expr, $stub:ident.$method:ident, $message:expr) => {
        $crate::client::namespace::once!(
            $namespace,
            $stub.$method,
            $message,
            $crate::client::CALL_TIMEOUT
        )
    };
    ($namespace:expr, $stub:ident.$method:ident, $message:expr, $deadline:expr) => {{
        let mut stub = $namespace.client.$stub.clone();
        $crate::client::call($deadline, $message, |request| async move {
            stub.$method(request).await
        })
        .await
    }};
}
pub(crate) use once;

/// Repeats a call until the answer stands, as [`Namespace::may_retry`] says.
macro_rules! retry {
    ($namespace:expr, $stub:ident.$method:ident, $message:expr $(, $deadline:expr)?) => {{
        let (message, mut failures) = ($message, 0);
        loop {
            let sent = message.clone();
            match $crate::client::namespace::once!($namespace, $stub.$method, sent $(, $deadline)?) {
                Err(status) if $namespace.may_retry(stringify!($method), &status) => {
                    $crate::client::namespace::back_off(&mut failures).await;
                }
                answer => break answer,
            }
        }
    }};
}
pub(crate) use retry;

/// The same for a request that must succeed.
macro_rules! succeed {
    ($namespace:expr, $stub:ident.$method:ident, $message:expr $(, $deadline:expr)?) => {{
        let answer = $crate::client::namespace::retry!($namespace, $stub.$method, $message $(, $deadline)?);
        answer.unwrap_or_else(|status| $namespace.refused(stringify!($method), &status))
    }};
}
pub(crate) use succeed;

/// A namespace, and a connection to the cluster.
#[derive(Clone)]
pub(crate) struct Namespace {
    pub(crate) name: &'static str,
    pub(crate) client: Client,
    /// The id of a deleted namespace of the same name.
    pub(crate) former_id: Option<String>,
    addresses: Vec<SocketAddr>,
    bearer: Bearer,
}

impl Namespace {
    pub(crate) fn new(name: &'static str, addresses: Vec<SocketAddr>) -> Self {
        Self::of(Bearer::Operator, name, addresses)
    }

    /// In a cluster that does not know the API keys of this run.
    pub(crate) fn without_keys(name: &'static str, addresses: Vec<SocketAddr>) -> Self {
        Self::of(Bearer::Nobody, name, addresses)
    }

    fn of(bearer: Bearer, name: &'static str, addresses: Vec<SocketAddr>) -> Self {
        let client = Client::of(
            bearer,
            &addresses,
            draw(0..addresses.len() as u64) as usize,
            name,
        );
        Self {
            name,
            client,
            former_id: None,
            addresses,
            bearer,
        }
    }

    /// Another namespace of the same cluster.
    pub(crate) fn sibling(&self, name: &'static str) -> Self {
        Self::of(self.bearer, name, self.addresses.clone())
    }

    /// The same over a new connection, which tries this node first.
    pub(crate) fn at_node(&self, node: u8) -> Self {
        Self {
            client: Client::of(self.bearer, &self.addresses, node.into(), self.name),
            ..self.clone()
        }
    }

    /// The same over a new connection to this node alone. Nodes are counted from 0.
    pub(crate) fn only_at_node(&self, node: u8) -> Self {
        Self::of(
            self.bearer,
            self.name,
            vec![self.addresses[usize::from(node)]],
        )
    }

    /// The same over a new connection, with another API key.
    pub(crate) fn with_bearer(&self, bearer: Bearer) -> Self {
        Self {
            former_id: self.former_id.clone(),
            ..Self::of(bearer, self.name, self.addresses.clone())
        }
    }

    /// How many machines its cluster has.
    pub(crate) fn machines(&self) -> u8 {
        self.addresses.len() as u8
    }

    /// The same over a new connection, to any node.
    pub(crate) fn reconnected(&self) -> Self {
        Self {
            former_id: self.former_id.clone(),
            ..self.sibling(self.name)
        }
    }

    /// Whether a call in this namespace, which is registered, may be repeated after this answer.
    pub(crate) fn may_retry(&self, method: &str, status: &Status) -> bool {
        let said = status.message();
        let is_result =
            method.contains("respond_activity_task") || method.contains("record_activity_task");
        ensure(
            !is_result || !said.contains("disk is full"),
            Invariant::FullDiskRefuses,
            || format!("an attempt was handed out, and {method} was refused: {said}"),
        );
        if String::from_utf8_lossy(status.details()).contains("NamespaceNotFoundFailure") {
            // A node that has not heard of the deletion yet takes the name for the former namespace.
            let is_of_former = self.former_id.as_ref().is_some_and(|id| said.contains(id));
            ensure(is_of_former, Invariant::NamespacesAreKnown, || {
                format!("{} is registered, and {method} answered: {said}", self.name)
            });
            coverage::met("stale-namespace-id");
            return true;
        }
        let may_lag = !is_calm_since(trace::now().saturating_sub(CALL_TIMEOUT));
        // A change of a namespace reaches a node that lags only later. Tenants name no attribute that they did not add.
        if said.contains("no mapping defined for search attribute")
            || said.contains("is not a valid search attribute")
        {
            coverage::met("stale-search-attributes");
            sometimes!("excuse: a node that lags does not know a search attribute");
            return may_lag;
        }
        // A node that lags does not know yet of the endpoint that allows a callback.
        if said.contains("configured callback address") && self.name == HANDLERS {
            coverage::met("stale-nexus-endpoints");
            return may_lag;
        }
        // As with Temporal, from a workflow task's third attempt until it completes. A restore alone takes two.
        if said.contains("update due to Workflow Task in failed state") && self.name == HANDLERS {
            return true;
        }
        // These tenants begin before an upgrade is finalized, and a node that lags learns of that later still.
        let is_too_new = ["are upgraded", "are not enabled", "pagination is disabled"]
            .iter()
            .any(|text| said.contains(text));
        if is_too_new && [ACTIVITIES_NAMESPACE, HANDLERS].contains(&self.name) {
            sometimes!("excuse: a feature waits for an upgrade");
            return may_lag && recent::any_since(Duration::ZERO, |fault| fault == "old-level");
        }
        passing(method, status)
    }

    /// Ends the run, as a valid request was refused for good.
    pub(crate) fn refused(&self, method: &str, status: &Status) -> ! {
        let detail = format!(
            "{method} in {} answered {:?}: {}",
            self.name,
            status.code(),
            status.message()
        );
        violated(Invariant::ValidRequestsSucceed, detail)
    }

    pub(crate) fn register_request(&self) -> api::RegisterNamespaceRequest {
        api::RegisterNamespaceRequest {
            namespace: self.name.into(),
            workflow_execution_retention_period: RETENTION.try_into().ok(),
            ..Default::default()
        }
    }

    pub(crate) async fn register(&self) {
        coverage::met("register-namespace");
        match insist!(
            self.client.stub,
            CALL_TIMEOUT,
            register_namespace,
            self.register_request()
        ) {
            // An earlier try may have registered it.
            Err(status) if status.code() != Code::AlreadyExists => {
                self.refused("register_namespace", &status)
            }
            _ => {}
        }
    }

    /// Returns the path of its URL.
    pub(crate) async fn create_endpoint(&self, name: &str, target: Variant) -> String {
        coverage::met("create-nexus-endpoint");
        let spec = EndpointSpec {
            name: name.into(),
            description: None,
            target: Some(EndpointTarget {
                variant: Some(target),
            }),
        };
        let mut failures = 0;
        loop {
            match retry!(
                self,
                operator.create_nexus_endpoint,
                CreateNexusEndpointRequest {
                    spec: Some(spec.clone())
                }
            ) {
                // Until the upgrade is finalized.
                Err(status) if status.message().contains("feature level") => {
                    back_off(&mut failures).await
                }
                // An earlier try may have made it.
                Err(status) if status.code() != Code::AlreadyExists => {
                    self.refused("create_nexus_endpoint", &status)
                }
                _ => break,
            }
        }
        let request = ListNexusEndpointsRequest {
            name: name.into(),
            ..Default::default()
        };
        succeed!(self, operator.list_nexus_endpoints, request)
            .endpoints
            .pop()
            .expect("it was made")
            .url_prefix
    }

    pub(crate) async fn add_search_attributes(&self, attributes: &[(&str, IndexedValueType)]) {
        coverage::met("add-search-attributes");
        let search_attributes = attributes
            .iter()
            .map(|(name, kind)| (name.to_string(), *kind as i32))
            .collect();
        let request = AddSearchAttributesRequest {
            namespace: self.name.into(),
            search_attributes,
        };
        succeed!(self, operator.add_search_attributes, request);
    }

    /// A start that takes effect once, however often and however late it arrives. Its type and task queue have the
    /// names that the main workload uses.
    pub(crate) fn start_request(&self, workflow_id: &str) -> api::StartWorkflowExecutionRequest {
        api::StartWorkflowExecutionRequest {
            namespace: self.name.into(),
            workflow_id: workflow_id.into(),
            workflow_type: Some(WorkflowType {
                name: WORKFLOW_TYPE.into(),
            }),
            task_queue: task_queue(),
            request_id: "start".into(),
            workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate as i32,
            ..Default::default()
        }
    }

    pub(crate) async fn start(
        &self,
        request: api::StartWorkflowExecutionRequest,
    ) -> WorkflowExecution {
        let workflow_id = request.workflow_id.clone();
        WorkflowExecution {
            workflow_id,
            run_id: succeed!(self, stub.start_workflow_execution, request).run_id,
        }
    }

    pub(crate) fn signal_request(
        &self,
        run: &WorkflowExecution,
        name: &str,
    ) -> api::SignalWorkflowExecutionRequest {
        api::SignalWorkflowExecutionRequest {
            namespace: self.name.into(),
            workflow_execution: Some(run.clone()),
            signal_name: name.into(),
            request_id: name.into(),
            ..Default::default()
        }
    }

    pub(crate) async fn terminate(&self, run: &WorkflowExecution) {
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: self.name.into(),
            workflow_execution: Some(run.clone()),
            ..Default::default()
        };
        match retry!(self, stub.terminate_workflow_execution, request) {
            // An earlier try may have closed it.
            Err(status) if status.code() != Code::NotFound => {
                self.refused("terminate_workflow_execution", &status)
            }
            _ => {}
        }
    }

    pub(crate) async fn history(&self, run: &WorkflowExecution) -> Vec<HistoryEvent> {
        let mut request = api::GetWorkflowExecutionHistoryRequest {
            namespace: self.name.into(),
            execution: Some(run.clone()),
            ..Default::default()
        };
        let mut events = Vec::new();
        loop {
            let page = succeed!(self, stub.get_workflow_execution_history, request.clone());
            events.extend(decode(page.history.as_ref()));
            if page.next_page_token.is_empty() {
                return events;
            }
            request.next_page_token = page.next_page_token;
        }
    }

    pub(crate) fn list_request(
        &self,
        query: &str,
        page_size: i32,
    ) -> api::ListWorkflowExecutionsRequest {
        let (namespace, query) = (self.name.into(), query.into());
        api::ListWorkflowExecutionsRequest {
            namespace,
            query,
            page_size,
            next_page_token: Bytes::new(),
        }
    }

    pub(crate) async fn list(&self, query: &str, page_size: i32) -> Vec<WorkflowExecutionInfo> {
        let (mut request, mut listed) = (self.list_request(query, page_size), Vec::new());
        loop {
            let page = succeed!(self, stub.list_workflow_executions, request.clone());
            listed.extend(page.executions);
            if page.next_page_token.is_empty() {
                return listed;
            }
            request.next_page_token = page.next_page_token;
        }
    }

    pub(crate) async fn count(&self, query: &str) -> api::CountWorkflowExecutionsResponse {
        let request = api::CountWorkflowExecutionsRequest {
            namespace: self.name.into(),
            query: query.into(),
        };
        succeed!(self, stub.count_workflow_executions, request)
    }

    pub(crate) fn poll_request(&self, queue: &str) -> api::PollWorkflowTaskQueueRequest {
        api::PollWorkflowTaskQueueRequest {
            namespace: self.name.into(),
            task_queue: named_queue(queue),
            identity: self.name.into(),
            ..Default::default()
        }
    }

    /// Works on a task queue until each of these runs has completed its first workflow task, with these commands. Only
    /// they have tasks there. Returns how many eager activities the responses had.
    pub(crate) async fn complete_first_tasks(
        &self,
        queue: &str,
        runs: Vec<(WorkflowExecution, Vec<Command>)>,
    ) -> usize {
        let mut eager = 0;
        let mut pending: BTreeSet<String> =
            runs.iter().map(|(run, _)| run.run_id.clone()).collect();
        while !pending.is_empty() {
            let task = succeed!(
                self,
                stub.poll_workflow_task_queue,
                self.poll_request(queue)
            );
            let Some(run) = task.workflow_execution else {
                continue;
            };
            let Some((_, commands)) = runs.iter().find(|(own, _)| *own == run) else {
                violated(
                    Invariant::TasksStayInTheirQueue,
                    format!("{queue} of {} has a task of {run:?}", self.name),
                )
            };
            let is_first = task.previous_started_event_id == 0;
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: self.name.into(),
                task_token: task.task_token,
                commands: if is_first {
                    commands.clone()
                } else {
                    Vec::new()
                },
                ..Default::default()
            };
            let is_completed = match retry!(self, stub.respond_workflow_task_completed, request) {
                Ok(response) => {
                    eager += response.activity_tasks.len();
                    true
                }
                // The task has timed out, or an earlier try has ended it.
                Err(status) if status.code() == Code::NotFound => {
                    let events = self.history(&run).await;
                    events
                        .iter()
                        .any(|event| event.event_type() == EventType::WorkflowTaskCompleted)
                }
                Err(status) => self.refused("respond_workflow_task_completed", &status),
            };
            if is_completed {
                pending.remove(&run.run_id);
            }
        }
        eager
    }
}

/// Waits after one more failure in a row.
pub(crate) async fn back_off(failures: &mut u32) {
    let most = (BACKOFF[0] << (*failures).min(10)).min(BACKOFF[1]);
    *failures += 1;
    SimRuntime::sleep(Duration::from_millis(jitter(most / 4..most))).await;
}

pub(crate) fn pick<T: Copy>(values: &[T]) -> T {
    values[draw(0..values.len() as u64) as usize]
}

pub(crate) fn named_queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue {
        name: name.into(),
        ..TaskQueue::default()
    })
}

/// Nanoseconds since 1970; 0 for none.
pub(crate) fn nanos(time: Option<prost_types::Timestamp>) -> i64 {
    time.map_or(0, |time| {
        time.seconds * 1_000_000_000 + i64::from(time.nanos)
    })
}

pub(crate) fn json(text: String) -> Payload {
    let encoding = ("encoding".to_string(), Bytes::from_static(b"json/plain"));
    Payload {
        metadata: [encoding].into(),
        data: text.into(),
        ..Payload::default()
    }
}

/// The workflow ids of a list, in its order.
pub(crate) fn ids(listed: &[WorkflowExecutionInfo]) -> Vec<String> {
    listed
        .iter()
        .map(|info| info.execution.clone().unwrap_or_default().workflow_id)
        .collect()
}

/// The same, sorted.
pub(crate) fn sorted_ids(listed: &[WorkflowExecutionInfo]) -> Vec<String> {
    let mut ids = ids(listed);
    ids.sort();
    ids
}
