//! [`NexusService`] of a node.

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
use mainstay_runtime::Runtime;

use crate::metadata::endpoints;
use crate::nexus::{completions, tasks};
use crate::node::Node;
use crate::queues::poll;
use crate::routing::leader_calls;
use crate::service::{Namespace, NexusService, NexusTask};

impl<R: Runtime> NexusService for Node<R> {
    fn nexus_settings(&self) -> Arc<Settings> {
        self.config().nexus.settings.get()
    }

    fn nexus_endpoints(&self) -> Arc<Endpoints> {
        self.state().nexus.endpoints()
    }

    async fn change_nexus_endpoint(
        &self,
        id: String,
        change: Change,
    ) -> Result<Option<NexusEndpointRecord>, Error> {
        endpoints::change(self, id, change).await
    }

    async fn poll_nexus_task(
        &self,
        namespace: Namespace,
        request: api::PollNexusTaskQueueRequest,
        timeout: Duration,
    ) -> Result<Option<NexusTask>, Error> {
        poll::poll(self, namespace, request, timeout).await
    }

    async fn answer_nexus_task(&self, token: TaskToken, reply: Reply) -> Result<(), Error> {
        tasks::answer(self, token, reply).await
    }

    async fn call_nexus_handler(
        &self,
        namespace: Namespace,
        task_queue: String,
        request: Request,
        timeout: Duration,
    ) -> Result<Option<Reply>, Error> {
        tasks::dispatch_inbound(self, &namespace, &task_queue, request, timeout).await
    }

    async fn verify_completion_token(
        &self,
        token: String,
    ) -> Result<Option<CompletionToken>, Error> {
        completions::verify_token(self, &token).await
    }

    async fn complete_nexus_operation(
        &self,
        operation: NexusOperationReference,
        completion: NexusCompletion,
    ) -> Result<(), Error> {
        completions::complete(self, operation, completion).await
    }

    async fn read_nexus_operation(
        &self,
        read: ReadNexusOperation,
        timeout: Duration,
    ) -> Result<NexusOperationRead, Error> {
        leader_calls::at_leader(self, read, timeout).await
    }
}
