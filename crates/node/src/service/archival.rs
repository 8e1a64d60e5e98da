//! What the frontend needs of archival. A crate above this one implements it, since a node knows no object store.

use std::fmt::Debug;

use futures_util::future::BoxFuture;
use mainstay_api::record::ArchivalRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_engine::Error;

use super::{HistoryPage, HistoryQuery, ListPage, Namespace};

/// Access to the histories that archival has moved to an object store.
pub trait ArchivalService: Debug + Send + Sync {
    /// The archival location, as far as this node knows.
    fn address(&self) -> Option<String>;

    /// Tests a location and stores it. Without an address, removes it. Returns the settings that it replaced.
    fn configure(
        &self,
        record: ArchivalRecord,
    ) -> BoxFuture<'_, Result<Option<ArchivalRecord>, Error>>;

    /// A page of the runs that match a filter, the last closed first.
    fn list(
        &self,
        namespace: Namespace,
        filter: String,
        size: usize,
        token: Vec<u8>,
    ) -> BoxFuture<'_, Result<ListPage, Error>>;

    /// The description of a run. None if the run is not there.
    fn describe(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
    ) -> BoxFuture<'_, Result<Option<DescribeWorkflowExecutionResponse>, Error>>;

    /// A page of a run's history, in either direction. None if the run is not there.
    fn history(
        &self,
        namespace: Namespace,
        query: HistoryQuery,
    ) -> BoxFuture<'_, Result<Option<HistoryPage>, Error>>;
}
