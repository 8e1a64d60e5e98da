//! Lists and counts. The query language is the node's; the old list calls are written as queries.

use mainstay_api::camel;
use mainstay_api::peer::RowsRead;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as RunStatus;
use mainstay_api::temporal::filter::v1::StartTimeFilter;
use mainstay_api::temporal::workflowservice::v1::{
    list_closed_workflow_executions_request::Filters as ClosedFilters,
    list_open_workflow_executions_request::Filters as OpenFilters, *,
};
use mainstay_base::{EntityKind, Timestamp, features, text};
use mainstay_calendar::rfc3339_nanos;
use mainstay_engine::Error;
use mainstay_node::service::{ListPage, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::status::{CallResult, invalid};

const PAGE_SIZE_MAX: usize = 1_000;

/// The feature level from which page tokens are text. Below it, the next page may be asked of a node that cannot read them.
const TEXT_TOKENS_LEVEL: u32 = features::FILTER_RULES;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// One page of the workflows that match a filter, in the namespace with this name.
    async fn list(
        &self,
        namespace: &str,
        filter: String,
        page_size: i32,
        token: &[u8],
    ) -> CallResult<ListPage> {
        let namespace = self.namespace(namespace)?;
        let size = self::page_size(page_size);

        // A binary token begins with its version, which is no hexadecimal digit.
        let token = decode_hex(token).unwrap_or_else(|| token.to_vec());
        let mut page = self.service.list(namespace, filter, size, token).await?;

        // Temporal's tokens are JSON, so applications such as iWF pass them on as strings.
        if self.service.feature_level() >= TEXT_TOKENS_LEVEL {
            page.next_page_token = text::hex(&page.next_page_token).into();
        }
        Ok(page)
    }

    pub(super) async fn list_workflow_executions(
        &self,
        call: Call<ListWorkflowExecutionsRequest>,
    ) -> CallResult<ListWorkflowExecutionsResponse> {
        let request = call.request;
        self.list(
            &request.namespace,
            request.query,
            request.page_size,
            &request.next_page_token,
        )
        .await
    }

    /// Answers the older scan call as an ordinary list.
    pub(super) async fn scan_workflow_executions(
        &self,
        call: Call<ScanWorkflowExecutionsRequest>,
    ) -> CallResult<ScanWorkflowExecutionsResponse> {
        let request = call.request;
        let ListPage {
            executions,
            next_page_token,
        } = self
            .list(
                &request.namespace,
                request.query,
                request.page_size,
                &request.next_page_token,
            )
            .await?;
        Ok(ScanWorkflowExecutionsResponse {
            executions,
            next_page_token,
        })
    }

    /// Lists running workflows by translating the filters of this older call into a query.
    pub(super) async fn list_open_workflow_executions(
        &self,
        call: Call<ListOpenWorkflowExecutionsRequest>,
    ) -> CallResult<ListOpenWorkflowExecutionsResponse> {
        let request = call.request;
        self.namespace(&request.namespace)?;

        let mut terms = vec!["ExecutionStatus = 'Running'".to_string()];
        terms.extend(time_terms("StartTime", request.start_time_filter.as_ref())?);
        match &request.filters {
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
                &request.namespace,
                terms.join(" AND "),
                request.maximum_page_size,
                &request.next_page_token,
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

    /// Lists closed workflows by translating the filters of this older call into a query.
    pub(super) async fn list_closed_workflow_executions(
        &self,
        call: Call<ListClosedWorkflowExecutionsRequest>,
    ) -> CallResult<ListClosedWorkflowExecutionsResponse> {
        let request = call.request;
        self.namespace(&request.namespace)?;

        let mut terms = vec!["ExecutionStatus != 'Running'".to_string()];
        // Despite its name, this filter bounds the time of the close here.
        terms.extend(time_terms("CloseTime", request.start_time_filter.as_ref())?);
        match &request.filters {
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
                &request.namespace,
                terms.join(" AND "),
                request.maximum_page_size,
                &request.next_page_token,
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

/// Decodes pairs of hexadecimal digits. `None` if there is anything else.
fn decode_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_chunks::<2>() else {
        return None;
    };

    let value_of = |digit: u8| char::from(digit).to_digit(16);
    let byte_of = |[high, low]: [u8; 2]| u8::try_from(value_of(high)? * 16 + value_of(low)?).ok();
    pairs.iter().copied().map(byte_of).collect()
}

/// Decodes the entries of a page, for lists whose rows carry the encoded message that clients see.
pub(super) fn entries<M: prost::Message + Default>(page: RowsRead) -> Result<Vec<M>, Error> {
    let entries: Result<_, _> = page
        .rows
        .into_iter()
        .map(|row| M::decode(row.shown))
        .collect();
    entries
        .map_err(|error| Error::Internal(format!("an entry of the list cannot be read: {error}")))
}

/// The size of a page: as requested, or the maximum if the request is out of range.
pub(super) fn page_size(requested: i32) -> usize {
    usize::try_from(requested)
        .ok()
        .filter(|size| (1..=PAGE_SIZE_MAX).contains(size))
        .unwrap_or(PAGE_SIZE_MAX)
}

/// The terms of a query that bound `field` by the times that a filter gives.
fn time_terms(field: &str, filter: Option<&StartTimeFilter>) -> CallResult<Vec<String>> {
    let Some(filter) = filter else {
        return Ok(Vec::new());
    };
    let convert = |time: prost_types::Timestamp| Timestamp::from_parts(time.seconds, time.nanos);
    let earliest = filter.earliest_time.map(convert);
    let latest = filter.latest_time.map(convert);
    if let (Some(earliest), Some(latest)) = (earliest, latest)
        && earliest > latest
    {
        return Err(invalid(
            "EarliestTime in StartTimeFilter should not be larger than LatestTime.",
        ));
    }

    let mut terms = Vec::new();
    for (operator, bound) in [(">=", earliest), ("<=", latest)] {
        if let Some(time) = bound {
            terms.push(format!("{field} {operator} '{}'", rfc3339_nanos(time)));
        }
    }
    Ok(terms)
}

/// The term of a query that compares `field` with a text, which is quoted and escaped.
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
