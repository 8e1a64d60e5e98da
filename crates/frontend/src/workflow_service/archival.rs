//! Temporal's Archival. Its states for histories and for visibility switch the same thing, and all namespaces share the cluster's location.

use std::time::Duration;

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::ArchivalState::{self, Disabled, Enabled, Unspecified};
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkflowExecutionResponse, ListArchivedWorkflowExecutionsRequest,
    ListArchivedWorkflowExecutionsResponse,
};
use mainstay_base::Knob;
use mainstay_engine::Error;
use mainstay_node::service::{
    ArchivalService, HistoryPage, HistoryQuery, ListPage, Namespace, Service,
};
use mainstay_runtime::Runtime;

use super::visibility::page_size;
use super::{Call, Frontend};
use crate::deadline::Budget;
use crate::status::{CallResult, invalid};

/// How long a read of archival may take if the caller has set no timeout.
const READ_TIMEOUT: Knob<Duration> = Knob::near("archival: read timeout", Duration::from_secs(30));

impl<T> Call<T> {
    /// Whether a run that the cluster does not have is looked for in archival. As on Temporal, that takes its run id.
    /// A search by workflow id would read the whole store, whenever an application asks whether a workflow exists.
    pub(super) fn may_read_archival(&self, execution: &WorkflowExecution) -> bool {
        !self.skip_archival && !execution.run_id.is_empty()
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// The cluster's archival location, if one is set.
    pub(super) fn archival_address(&self) -> Option<String> {
        self.config.archival.as_ref()?.address()
    }

    /// The service that reads runs from archival, if archival was ever enabled for this namespace.
    async fn archival_of(
        &self,
        namespace: &NamespaceRecord,
    ) -> Result<Option<&dyn ArchivalService>, Error> {
        let Some(archival) = self.config.archival.as_deref() else {
            return Ok(None);
        };
        let has_had_archival = |record: &NamespaceRecord| record.archival() != Unspecified;
        if has_had_archival(namespace) {
            return Ok(Some(archival));
        }

        // After a partition, this node may learn that a run has left its shard before it learns that the namespace has archival.
        self.service.catch_up_on_namespaces().await?;
        let current = self.service.namespace_by_id(&namespace.id);
        if current.is_some_and(|record| has_had_archival(&record)) {
            return Ok(Some(archival));
        }
        Ok(None)
    }

    /// A page of a run that has left the cluster. None if it is not in archival.
    pub(super) async fn history_from_archival(
        &self,
        namespace: Namespace,
        query: HistoryQuery,
        budget: Budget,
    ) -> Result<Option<HistoryPage>, Error> {
        let Some(archival) = self.archival_of(&namespace).await? else {
            return Ok(None);
        };
        self.read_in_time(budget, archival.history(namespace, query))
            .await
    }

    /// The description of a run that has left the cluster. None if it is not in archival.
    pub(super) async fn description_from_archival(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
        budget: Budget,
    ) -> Result<Option<DescribeWorkflowExecutionResponse>, Error> {
        let Some(archival) = self.archival_of(&namespace).await? else {
            return Ok(None);
        };
        self.read_in_time(budget, archival.describe(namespace, execution))
            .await
    }

    /// Ends a read of archival shortly before the caller's deadline, with an error that SDKs retry and that names the store.
    async fn read_in_time<T: Send>(
        &self,
        budget: Budget,
        read: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let timeout = budget.within(budget.0.unwrap_or(READ_TIMEOUT.get()));
        if let Ok(result) = R::timeout(timeout, read).await {
            return result;
        }

        let address = self.archival_address().unwrap_or_default();
        Err(Error::Unavailable(format!(
            "archival: {address}: the search did not end within {timeout:.1?}; the object store is slow or does not \
             respond. Try again, perhaps with a longer timeout"
        )))
    }

    /// Lists a page of the runs in a namespace's archival. Fails if the cluster or the namespace has no archival.
    pub(super) async fn list_archived_workflow_executions(
        &self,
        call: Call<ListArchivedWorkflowExecutionsRequest>,
    ) -> CallResult<ListArchivedWorkflowExecutionsResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let Some(archival) = self.archival_of(&namespace).await? else {
            let subject = if self.archival_address().is_some() {
                "Namespace"
            } else {
                "Cluster"
            };
            return Err(invalid(format!(
                "{subject} is not configured for visibility archival."
            )));
        };

        let read = archival.list(
            namespace,
            request.query,
            page_size(request.page_size),
            request.next_page_token.to_vec(),
        );
        let ListPage {
            executions,
            next_page_token,
        } = self.read_in_time(call.budget, read).await?;
        Ok(ListArchivedWorkflowExecutionsResponse {
            executions,
            next_page_token,
        })
    }
}

/// Enables or disables a namespace's archival as a request says. In `states` and `uris`, the first is that of histories
/// and the second that of visibility. `address` is the cluster's location for archival.
pub(super) fn update(
    record: &mut NamespaceRecord,
    address: Option<String>,
    states: [ArchivalState; 2],
    uris: [&str; 2],
) -> CallResult<()> {
    match (record.archival(), states) {
        (Unspecified | Disabled, [Enabled, _] | [_, Enabled]) if address.is_none() => {
            return Err(invalid(
                "Archival is not configured for this cluster. Give it a location first: mainstay archival start",
            ));
        }
        (Enabled, [Unspecified, Disabled]) => {
            return Err(invalid(
                "Histories and visibility are archived together: history_archival_state must be disabled too.",
            ));
        }
        (_, [Enabled, _] | [_, Enabled]) => record.set_archival(Enabled),
        (Enabled, [Disabled, _]) => record.set_archival(Disabled),
        _ => {}
    }

    let is_other = |uri: &str| !uri.is_empty() && Some(uri) != address.as_deref();
    if record.archival() == Enabled && uris.into_iter().any(is_other) {
        return Err(invalid(
            "history_archival_uri and visibility_archival_uri must be empty: all namespaces use the location of \
             mainstay archival start.",
        ));
    }
    Ok(())
}
