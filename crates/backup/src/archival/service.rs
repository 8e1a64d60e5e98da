//! Serves the frontend's calls about histories in archival.

use std::fmt;

use futures_util::future::BoxFuture;
use mainstay_api::record::ArchivalRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_base::RunId;
use mainstay_engine::Error;
use mainstay_node::execution_info;
use mainstay_node::service::{ArchivalService, HistoryPage, HistoryQuery, ListPage, Namespace};
use mainstay_visibility::FilterRules;

use super::run::ArchivedRun;
use super::{Archival, ListPosition, NamespaceFolder, parse_filter};
use crate::Problem;

const ADDRESS_MAX: usize = 2_000;
const EVERY_MAX_S: u64 = 86_400;

impl fmt::Debug for Archival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Archival")
    }
}

/// Converts a problem into the error for the caller. Only failures of the store are retryable, among them a directory
/// that is not mounted.
fn refusal(problem: Problem) -> Error {
    let message = format!("archival: {problem}");
    match problem {
        Problem::Unreachable { .. } | Problem::Lost(_) | Problem::NoArchival(_) => {
            Error::Unavailable(message)
        }
        _ => Error::FailedPrecondition(message),
    }
}

impl ArchivalService for Archival {
    fn address(&self) -> Option<String> {
        Some(self.node.archival_record()?.address)
    }

    /// Turns archival on or off, or changes its settings. Returns the previous settings, if it was on.
    fn configure(
        &self,
        record: ArchivalRecord,
    ) -> BoxFuture<'_, Result<Option<ArchivalRecord>, Error>> {
        Box::pin(async move {
            // An empty address turns archival off.
            if record.address.is_empty() {
                let old = self.node.current_archival_record().await?;
                self.node.put_archival(ArchivalRecord::default()).await?;
                return Ok(old);
            }

            if record.address.len().max(record.key_file.len()) > ADDRESS_MAX {
                return Err(Error::invalid(format!(
                    "address and key_file must be at most {ADDRESS_MAX} bytes each"
                )));
            }
            if !(1..=EVERY_MAX_S).contains(&record.every_s) {
                return Err(Error::invalid(format!(
                    "the interval must be 1 to {EVERY_MAX_S} s, got {} s",
                    record.every_s
                )));
            }

            let old = self.node.current_archival_record().await?;
            if let Some(other) = old.as_ref().filter(|old| old.address != record.address) {
                return Err(Error::FailedPrecondition(format!(
                    "histories are archived to {}; end that first: mainstay archival stop",
                    other.address
                )));
            }

            // Before the settings are stored, mark the location as archival's if it is empty, or else check its key.
            let prepared = async { self.open(&record)?.prepare().await };
            prepared
                .await
                .map_err(|problem| Error::FailedPrecondition(problem.to_string()))?;
            self.node.put_archival(record).await?;
            Ok(old)
        })
    }

    /// Lists one page of a namespace's archived runs that match the filter.
    fn list(
        &self,
        namespace: Namespace,
        filter: String,
        size: usize,
        token: Vec<u8>,
    ) -> BoxFuture<'_, Result<ListPage, Error>> {
        Box::pin(async move {
            let after = ListPosition::of_token(&token);
            if after.is_none() && !token.is_empty() {
                return Err(Error::invalid("Invalid NextPageToken."));
            }
            let location = self.checked_location().await?;
            let folder = NamespaceFolder::of(&namespace);

            // The filter may name an attribute that was removed after its runs went to archival.
            let mut types = location.attributes(&folder).await.map_err(refusal)?;
            types.extend(namespace.search_attributes.clone());
            let query = parse_filter(&filter, &types).map_err(Error::InvalidArgument)?;

            // Archived runs follow the namespace's rules, as they did before they expired.
            let rules = FilterRules::in_force(&namespace.data, self.node.feature_level());
            let query = query.with_rules(rules).map_err(Error::InvalidArgument)?;

            let (rows, next) = location
                .list(&folder, &query, size, after)
                .await
                .map_err(refusal)?;
            Ok(ListPage {
                executions: rows.into_iter().map(execution_info).collect(),
                next_page_token: next.map(|next| next.token()).unwrap_or_default().into(),
            })
        })
    }

    /// Describes an archived run. `None` if archival is off, or does not have the run.
    fn describe(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
    ) -> BoxFuture<'_, Result<Option<DescribeWorkflowExecutionResponse>, Error>> {
        Box::pin(async move {
            let run = self.find(&namespace, &execution).await?;
            run.map(ArchivedRun::describe).transpose()
        })
    }

    /// Reads one page of an archived run's history. `None` if archival is off, or does not have the run.
    fn history(
        &self,
        namespace: Namespace,
        query: HistoryQuery,
    ) -> BoxFuture<'_, Result<Option<HistoryPage>, Error>> {
        Box::pin(async move {
            let run = self.find(&namespace, &query.execution).await?;
            Ok(run.map(|run| run.page(&query)))
        })
    }
}

impl Archival {
    /// Reads a run from the configured location. `None` if there is no location, or it does not have the run.
    async fn find(
        &self,
        namespace: &Namespace,
        execution: &WorkflowExecution,
    ) -> Result<Option<ArchivedRun>, Error> {
        let Ok(run_id) = execution.run_id.parse::<RunId>() else {
            return Ok(None);
        };
        if self.node.current_archival_record().await?.is_none() {
            return Ok(None);
        }

        let location = self.checked_location().await?;
        let folder = NamespaceFolder::of(namespace);
        location
            .find(&folder, &execution.workflow_id, &run_id.to_string())
            .await
            .map_err(refusal)
    }

    /// Opens the configured location, and checks its key and that it is mounted.
    async fn checked_location(&self) -> Result<super::Location, Error> {
        // Archival may just have been turned on: catch up before saying that it is off.
        if self.node.archival_record().is_none() {
            self.node.current_archival_record().await?;
        }
        let location = self.location().map_err(refusal)?;
        location.check().await.map_err(refusal)?;
        Ok(location)
    }
}
