//! Lists and counts of workflow executions, schedules, batch jobs, standalone activities and Nexus operations, over all shards.
//!
//! `gather` asks every shard, here or at its leader. `page`, `ordered` and `count` read the shards that have a replica here, through
//! `merged_rows`.

mod cancellation;
pub(crate) mod count;
pub(crate) mod gather;
pub(crate) mod merged_rows;
pub(crate) mod ordered;
pub(crate) mod page;
pub(crate) mod request;
pub(crate) mod shown;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::CountWorkflowExecutionsResponse;
use mainstay_api::time::{duration, time};
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::SORTED_MAX;
use mainstay_visibility::plan::Access;
use mainstay_visibility::{FilterRules, Query, shown};

use crate::lists::count::COUNTED_MAX;
use crate::lists::request::{LOOKED_AT_MAX, ListRequest, spaces_of};
use crate::node::Node;
use crate::routing::admission;
use crate::service::Namespace;

/// What clients see of a list row.
#[must_use]
pub fn info(row: VisibilityRecord) -> WorkflowExecutionInfo {
    let execution = |workflow_id: &str, run_id: &str| {
        if workflow_id.is_empty() {
            return None;
        }
        Some(WorkflowExecution {
            workflow_id: workflow_id.to_string(),
            run_id: run_id.to_string(),
        })
    };

    WorkflowExecutionInfo {
        execution: execution(&row.workflow_id, &row.run_id),
        r#type: Some(WorkflowType {
            name: row.workflow_type,
        }),
        start_time: time(row.start_ns),
        close_time: time(row.close_ns),
        execution_duration: duration(row.close_ns.saturating_sub(row.execution_ns))
            .filter(|_| row.close_ns != 0),
        status: row.status,
        history_length: row.history_length,
        parent_execution: execution(&row.parent_workflow_id, &row.parent_run_id),
        execution_time: time(row.execution_ns),
        memo: Some(row.memo.unwrap_or_default()),
        search_attributes: Some(shown(row.search_attributes.unwrap_or_default())),
        task_queue: row.task_queue,
        state_transition_count: row.state_transition_count,
        history_size_bytes: row.history_size_bytes,
        root_execution: Some(
            execution(&row.root_workflow_id, &row.root_run_id).unwrap_or_default(),
        ),
        ..WorkflowExecutionInfo::default()
    }
}

/// Counts the entities of a kind that match a filter, over all shards. The count waits for a permit of the list limiter.
pub(crate) async fn count_rows<R: Runtime>(
    node: &Node<R>,
    kind: EntityKind,
    namespace: Namespace,
    filter: String,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    let _permit = admission::acquire_for_list(node, &namespace.id).await?;
    gather::gather_counts(node, ListRequest::new(&namespace, kind.into(), filter)).await
}

/// Explains how the rows of a filter are listed and how they are counted, in one line each.
pub(crate) async fn explain_filter<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    filter: String,
) -> Result<(String, String), Error> {
    // The filter may be that of a count or of a list. If it is neither, the error is that of the count.
    let custom = &namespace.search_attributes;
    let rules = FilterRules::in_force(&namespace.data, node.level().now());
    let query = Query::parse(&filter, custom)
        .or_else(|why| Query::parse_list(&filter, custom).map_err(|_| why))
        .and_then(|query| query.with_rules(rules));
    let query = query.map_err(Error::InvalidArgument)?;

    let node = node.clone();
    R::disk(move || {
        let plan = page::lists(&node, &namespace.id, &gather::part_here(&node))?
            .plan(&query, spaces_of(&query))?;

        let pages = format!("; a page looks at {} rows at most", LOOKED_AT_MAX.get());
        let list = match query.order() {
            Some(order) if plan.walk.is_some() => format!("{plan}; ordered by {order}{pages}"),
            Some(order) => format!("{plan}; sorted by {order}, at most {SORTED_MAX} rows"),
            None if plan.access == Access::Scan => format!("{plan}{pages}"),
            None => plan.to_string(),
        };
        let count = match query.tally() {
            Some(tally) if tally.types.is_empty() => "counters by status".to_string(),
            Some(_) => "index entries by type and status; no row is read".to_string(),
            None => format!("{plan}; at most {COUNTED_MAX} rows"),
        };
        Ok((list, count))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_has_the_ids_and_a_duration_only_after_the_close() {
        let open = VisibilityRecord {
            workflow_id: "w".into(),
            run_id: "r".into(),
            execution_ns: 7,
            ..Default::default()
        };
        let (closed, open) = (
            info(VisibilityRecord {
                close_ns: 2_000_000_010,
                ..open.clone()
            }),
            info(open),
        );
        assert_eq!(
            open.execution,
            Some(WorkflowExecution {
                workflow_id: "w".into(),
                run_id: "r".into()
            })
        );
        assert_eq!(
            (
                open.close_time,
                open.execution_duration,
                open.parent_execution
            ),
            (None, None, None)
        );
        assert_eq!(
            closed.execution_duration,
            Some(prost_types::Duration {
                seconds: 2,
                nanos: 3
            })
        );
    }
}
