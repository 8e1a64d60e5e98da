//! A node without endpoints or operations.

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

use mainstay_node::service::{Namespace, NexusService, NexusTask};

use super::Fake;

fn not_faked<T>() -> Result<T, Error> {
    Err(Error::Unimplemented("not faked".into()))
}

impl NexusService for Fake {
    fn nexus_settings(&self) -> Arc<Settings> {
        Arc::default()
    }

    fn nexus_endpoints(&self) -> Arc<Endpoints> {
        Arc::default()
    }

    async fn change_nexus_endpoint(
        &self,
        _: String,
        _: Change,
    ) -> Result<Option<NexusEndpointRecord>, Error> {
        not_faked()
    }

    async fn poll_nexus_task(
        &self,
        _: Namespace,
        _: api::PollNexusTaskQueueRequest,
        _: Duration,
    ) -> Result<Option<NexusTask>, Error> {
        not_faked()
    }

    async fn answer_nexus_task(&self, _: TaskToken, _: Reply) -> Result<(), Error> {
        not_faked()
    }

    async fn call_nexus_handler(
        &self,
        _: Namespace,
        _: String,
        _: Request,
        _: Duration,
    ) -> Result<Option<Reply>, Error> {
        not_faked()
    }

    async fn verify_completion_token(&self, _: String) -> Result<Option<CompletionToken>, Error> {
        Ok(None)
    }

    async fn complete_nexus_operation(
        &self,
        _: NexusOperationReference,
        _: NexusCompletion,
    ) -> Result<(), Error> {
        not_faked()
    }

    async fn read_nexus_operation(
        &self,
        _: ReadNexusOperation,
        _: Duration,
    ) -> Result<NexusOperationRead, Error> {
        not_faked()
    }
}
