//! Calls of the API as JSON through chosen nodes, for a focus that also acts on machines between its calls.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};
use serde_json::{Value, json};
use tonic::Status;

use super::driving::on_clients;
use crate::client::namespace::{Namespace, back_off};
use crate::models::episode::{Episode, merged, unique};
use crate::world::World;

/// Makes the calls of an [`Episode`], each on the clients' machine. Requests that name no namespace get the caller's.
#[derive(Clone)]
pub(super) struct Caller<'a> {
    world: &'a World,
    /// One for each node. None of them ever turns to another node.
    connections: Arc<[Namespace]>,
}

impl<'a> Caller<'a> {
    /// Each call goes to any of these nodes.
    pub(super) fn new(world: &'a World, namespace: &'static str, nodes: &[usize]) -> Self {
        let connect = |node: &usize| Namespace::new(namespace, vec![world.nodes[*node].address]);
        Self {
            world,
            connections: nodes.iter().map(connect).collect(),
        }
    }

    /// The same connections, for another namespace.
    pub(super) fn in_namespace(&self, name: &'static str) -> Self {
        let rename = |connection: &Namespace| {
            let mut renamed = connection.clone();
            renamed.name = name;
            renamed
        };
        Self {
            world: self.world,
            connections: self.connections.iter().map(rename).collect(),
        }
    }

    /// Registers its namespace, and returns the id.
    pub(super) async fn register(&self) -> String {
        let namespace = self.connections[0].clone();
        on_clients(self.world, async move { namespace.register().await }).await;

        let described = self.read("DescribeNamespace", json!({})).await;
        let id = described["namespace_info"]["id"].as_str();
        id.expect("the namespace was registered").to_owned()
    }

    /// One try. None if it may be repeated.
    pub(super) async fn attempt(
        &self,
        method: &'static str,
        request: Value,
    ) -> Option<Result<Value, Status>> {
        let connections = Arc::clone(&self.connections);
        on_clients(self.world, async move {
            Episode::new(&connections, 0).attempt(method, request).await
        })
        .await
    }

    /// Tries until there is an answer. A refusal is `{"refused": CODE}`.
    pub(super) async fn read(&self, method: &'static str, request: Value) -> Value {
        let connections = Arc::clone(&self.connections);
        on_clients(self.world, async move {
            Episode::new(&connections, 0).read(method, &request).await
        })
        .await
    }

    /// Tries a valid request until there is an answer. It is null if the request was refused after a try without an answer,
    /// which may have taken effect.
    pub(super) async fn change(&self, method: &'static str, request: Value) -> Value {
        let mut failures = 0;
        loop {
            match self.attempt(method, request.clone()).await {
                Some(Ok(response)) => return response,
                Some(Err(_)) if failures > 0 => return Value::Null,
                Some(Err(status)) => self.connections[0].refused(method, &status),
                None => back_off(&mut failures).await,
            }
        }
    }

    /// The responses of all pages, from the one that the request names.
    pub(super) async fn pages(&self, method: &'static str, mut request: Value) -> Vec<Value> {
        let mut pages = Vec::new();
        loop {
            let page = self.read(method, request.clone()).await;
            request["next_page_token"] = page["next_page_token"].clone();
            pages.push(page);

            if request["next_page_token"].is_null() {
                return pages;
            }
        }
    }

    /// Polls until there is a task. None if the polls that began within `timeout` had none.
    pub(super) async fn poll(
        &self,
        method: &'static str,
        request: Value,
        timeout: Duration,
    ) -> Option<Value> {
        let deadline = trace::now() + timeout;
        loop {
            let task = self.change(method, request.clone()).await;
            if !task["task_token"].is_null() {
                return Some(task);
            }
            if trace::now() >= deadline {
                return None;
            }
        }
    }

    /// Starts a workflow whose task queue has the same name, with more fields of the request.
    pub(super) async fn start(&self, workflow_id: &str, more: Value) -> Value {
        let request = json!({
            "workflow_id": workflow_id,
            "workflow_type": {"name": "focused"},
            "task_queue": {"name": workflow_id},
            "workflow_task_timeout": "120s",
            "request_id": format!("start-{workflow_id}"),
        });
        self.change("StartWorkflowExecution", merged(request, more))
            .await
    }

    /// Sends a signal that takes effect once. `data` is its payload, in base64.
    pub(super) async fn signal(&self, workflow_id: &str, data: &str) {
        let request = json!({
            "workflow_execution": {"workflow_id": workflow_id},
            "signal_name": "signal",
            "input": {"payloads": [{"data": data}]},
            "request_id": unique(),
        });
        self.change("SignalWorkflowExecution", request).await;
    }

    pub(super) async fn terminate(&self, workflow_id: &str) {
        let request = json!({"workflow_execution": {"workflow_id": workflow_id}});
        self.change("TerminateWorkflowExecution", request).await;
    }
}

/// The base64 form of about so many bytes that no other payload has.
pub(super) fn data_of(bytes: u64) -> String {
    unique().repeat(bytes.div_ceil(6) as usize)
}

/// None if the work takes longer. The runtime's own timeout takes no future that borrows the world.
pub(super) async fn within<T>(timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(Box::pin(work), pin!(SimRuntime::sleep(timeout))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
