//! Temporal's Archival. Its states for histories and for visibility switch the same thing, and all namespaces share the cluster's location.

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::ArchivalState::{self, Disabled, Enabled, Unspecified};
use mainstay_api::temporal::workflowservice::v1::{
    ListArchivedWorkflowExecutionsRequest, ListArchivedWorkflowExecutionsResponse,
};
use mainstay_engine::Error;
use mainstay_node::service::{
    ArchivalService, HistoryPage, HistoryQuery, ListPage, Namespace, Service,
};
use mainstay_runtime::Runtime;

use super::visibility::page_size;
use super::{Call, Frontend};
use crate::status::{CallResult, invalid};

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
    ) -> Result<Option<HistoryPage>, Error> {
        match self.archival_of(&namespace).await? {
            Some(archival) => archival.history(namespace, query).await,
            None => Ok(None),
        }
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

        let ListPage {
            executions,
            next_page_token,
        } = archival
            .list(
                namespace,
                request.query,
                page_size(request.page_size),
                request.next_page_token.to_vec(),
            )
            .await?;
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
