//! Lists and counts. The query language is the node's; the old list calls are written as queries.

use mainstay_api::camel;
use mainstay_api::peer::RowsRead;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as RunStatus;
use mainstay_api::temporal::filter::v1::StartTimeFilter;
use mainstay_api::temporal::workflowservice::v1::{
    list_closed_workflow_executions_request::Filters as ClosedFilters,
    list_open_workflow_executions_request::Filters as OpenFilters, *,
};
use mainstay_base::{EntityKind, Timestamp};
use mainstay_calendar::rfc3339_nanos;
use mainstay_engine::Error;
use mainstay_node::service::{ListPage, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::status::{CallResult, invalid};

const PAGE_SIZE_MAX: usize = 1_000;

impl<R: Runtime, S: Service> Frontend<R, S> {
    async fn list(
        &self,
        namespace: &str,
        filter: String,
        page_size: i32,
        token: &[u8],
    ) -> CallResult<ListPage> {
        let namespace = self.namespace(namespace)?;
        Ok(self
            .service
            .list(
                namespace,
                filter,
                self::page_size(page_size),
                token.to_vec(),
            )
            .await?)
    }

    pub(super) async fn list_workflow_executions(
        &self,
        call: Call<ListWorkflowExecutionsRequest>,
    ) -> CallResult<ListWorkflowExecutionsResponse> {
        let r = call.request;
        self.list(&r.namespace, r.query, r.page_size, &r.next_page_token)
            .await
    }

    pub(super) async fn scan_workflow_executions(
        &self,
        call: Call<ScanWorkflowExecutionsRequest>,
    ) -> CallResult<ScanWorkflowExecutionsResponse> {
        let r = call.request;
        let ListPage {
            executions,
            next_page_token,
        } = self
            .list(&r.namespace, r.query, r.page_size, &r.next_page_token)
            .await?;
        Ok(ScanWorkflowExecutionsResponse {
            executions,
            next_page_token,
        })
    }

    pub(super) async fn list_open_workflow_executions(
        &self,
        call: Call<ListOpenWorkflowExecutionsRequest>,
    ) -> CallResult<ListOpenWorkflowExecutionsResponse> {
        let r = call.request;
        self.namespace(&r.namespace)?;
        let mut terms = vec!["ExecutionStatus = 'Running'".to_string()];
        terms.extend(time_terms("StartTime", r.start_time_filter.as_ref())?);
        match &r.filters {
            Some(OpenFilters::ExecutionFilter(filter)) => {
                terms.push(equals("WorkflowId", &filter.workflow_id))
            }
            Some(OpenFilters::TypeFilter(filter)) => {
                terms.push(equals("WorkflowType", &filter.name))
            }
            None => {}
        }
        let page = self
            .list(
                &r.namespace,
                terms.join(" AND "),
                r.maximum_page_size,
                &r.next_page_token,
            )
            .await?;
        let ListPage {
            executions,
            next_page_token,
        } = page;
        Ok(ListOpenWorkflowExecutionsResponse {
            executions,
            next_page_token,
        })
    }

    pub(super) async fn list_closed_workflow_executions(
        &self,
        call: Call<ListClosedWorkflowExecutionsRequest>,
    ) -> CallResult<ListClosedWorkflowExecutionsResponse> {
        let r = call.request;
        self.namespace(&r.namespace)?;
        let mut terms = vec!["ExecutionStatus != 'Running'".to_string()];
        terms.extend(time_terms("CloseTime", r.start_time_filter.as_ref())?);
        match &r.filters {
            Some(ClosedFilters::ExecutionFilter(filter)) => {
                terms.push(equals("WorkflowId", &filter.workflow_id))
            }
            Some(ClosedFilters::TypeFilter(filter)) => {
                terms.push(equals("WorkflowType", &filter.name))
            }
            Some(ClosedFilters::StatusFilter(filter)) => {
                if matches!(filter.status(), RunStatus::Unspecified | RunStatus::Running) {
                    return Err(invalid(
                        "StatusFilter must be specified and must be not Running.",
                    ));
                }
                let name = filter
                    .status()
                    .as_str_name()
                    .trim_start_matches("WORKFLOW_EXECUTION_STATUS_");
                terms.push(equals("ExecutionStatus", &camel(name)));
            }
            None => {}
        }
        let page = self
            .list(
                &r.namespace,
                terms.join(" AND "),
                r.maximum_page_size,
                &r.next_page_token,
            )
            .await?;
        let ListPage {
            executions,
            next_page_token,
        } = page;
        Ok(ListClosedWorkflowExecutionsResponse {
            executions,
            next_page_token,
        })
    }

    pub(super) async fn count_workflow_executions(
        &self,
        call: Call<CountWorkflowExecutionsRequest>,
    ) -> CallResult<CountWorkflowExecutionsResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        Ok(self
            .service
            .count(EntityKind::Workflow, namespace, call.request.query)
            .await?)
    }
}

/// The entries of a list whose rows come with what clients see of them.
pub(super) fn entries<M: prost::Message + Default>(page: RowsRead) -> Result<Vec<M>, Error> {
    let entries: Result<_, _> = page
        .rows
        .into_iter()
        .map(|row| M::decode(row.shown))
        .collect();
    entries
        .map_err(|error| Error::Internal(format!("an entry of the list cannot be read: {error}")))
}

/// The size of a page: what was asked for, where that makes sense.
pub(super) fn page_size(asked: i32) -> usize {
    usize::try_from(asked)
        .ok()
        .filter(|size| (1..=PAGE_SIZE_MAX).contains(size))
        .unwrap_or(PAGE_SIZE_MAX)
}

/// The bounds of a time filter, as far as they are given.
fn time_terms(field: &str, filter: Option<&StartTimeFilter>) -> CallResult<Vec<String>> {
    let Some(filter) = filter else {
        return Ok(Vec::new());
    };
    let at = |time: Option<&prost_types::Timestamp>| {
        time.map(|t| Timestamp::from_parts(t.seconds, t.nanos))
    };
    let (earliest, latest) = (
        at(filter.earliest_time.as_ref()),
        at(filter.latest_time.as_ref()),
    );
    if let (Some(earliest), Some(latest)) = (earliest, latest)
        && earliest > latest
    {
        return Err(invalid(
            "EarliestTime in StartTimeFilter should not be larger than LatestTime.",
        ));
    }
    let term =
        |operator: &str, time: Timestamp| format!("{field} {operator} '{}'", rfc3339_nanos(time));
    Ok(earliest
        .map(|time| term(">=", time))
        .into_iter()
        .chain(latest.map(|time| term("<=", time)))
        .collect())
}

fn equals(field: &str, value: &str) -> String {
    format!(
        "{field} = '{}'",
        value.replace('\\', "\\\\").replace('\'', "\\'")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted() {
        assert_eq!(
            equals("WorkflowId", r"it's \x"),
            r"WorkflowId = 'it\'s \\x'"
        );
    }
}
