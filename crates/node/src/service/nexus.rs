//! The operations of a node that concern Nexus. Starting, cancelling, terminating and deleting a standalone operation are ordinary commands.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::log::{NexusCompletion, NexusOperationReference, TaskToken};
use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::peer::{NexusOperationRead, ReadNexusOperation};
use mainstay_api::record::NexusEndpointRecord;
use mainstay_api::temporal::nexus::v1::Request;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_nexus::Settings;
use mainstay_nexus::endpoints::Endpoints;
use mainstay_nexus::token::CompletionToken;

use super::Namespace;

/// A Nexus task for a worker. `response` is complete but for its token.
#[derive(Clone, Debug, PartialEq)]
pub struct NexusTask {
    /// What the worker must send back.
    pub token: TaskToken,
    /// The request.
    pub response: api::PollNexusTaskQueueResponse,
}

/// The part of [`super::Service`] for Nexus.
pub trait NexusService {
    /// The settings in force.
    fn nexus_settings(&self) -> Arc<Settings>;

    /// The endpoints that this node knows. Catching up on namespaces catches up on these, too.
    fn nexus_endpoints(&self) -> Arc<Endpoints>;

    /// Changes an endpoint; a new one gets a random id. Returns it as stored, unless it is deleted.
    fn change_nexus_endpoint(
        &self,
        id: String,
        change: Change,
    ) -> impl Future<Output = Result<Option<NexusEndpointRecord>, Error>> + Send;

    /// Waits for a Nexus task. None after `timeout`.
    fn poll_nexus_task(
        &self,
        namespace: Namespace,
        request: api::PollNexusTaskQueueRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<NexusTask>, Error>> + Send;

    /// Passes a worker's reply to a Nexus task on to the call that waits for it.
    fn answer_nexus_task(
        &self,
        token: TaskToken,
        reply: Reply,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// Has a worker handle the request of another server, which waits for `timeout`. None if no worker replies in time.
    fn call_nexus_handler(
        &self,
        namespace: Namespace,
        task_queue: String,
        request: Request,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<Reply>, Error>> + Send;

    /// Decodes a completion token. None if this cluster has not signed it.
    fn verify_completion_token(
        &self,
        token: String,
    ) -> impl Future<Output = Result<Option<CompletionToken>, Error>> + Send;

    /// Ends an operation as its handler says.
    fn complete_nexus_operation(
        &self,
        operation: NexusOperationReference,
        completion: NexusCompletion,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// Reads a standalone operation, waiting until it has come as far as `read` asks. The answer is empty if it has not
    /// after `timeout`.
    fn read_nexus_operation(
        &self,
        read: ReadNexusOperation,
        timeout: Duration,
    ) -> impl Future<Output = Result<NexusOperationRead, Error>> + Send;
}
