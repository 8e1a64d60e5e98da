//! Lists and counts standalone activities.

use mainstay_api::temporal::workflowservice::v1::count_activity_executions_response::AggregationGroup;
use mainstay_api::temporal::workflowservice::v1::{CountActivityExecutionsResponse, ListActivityExecutionsResponse};
use mainstay_engine::{Error, standalone_activity};
use mainstay_runtime::Runtime;

use crate::lists::gather;
use crate::lists::request::{self, Ask, Listed};
use crate::node::Node;
use crate::routing::admission;
use crate::service::Namespace;

pub(crate) async fn activity_page<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    filter: String,
    page_size: usize,
    page_token: Vec<u8>,
) -> Result<ListActivityExecutionsResponse, Error> {
    let ask = Ask::new(&namespace, Listed::Activities, filter).page(page_size, page_token);
    let _permit = admission::acquire_for_list(node, &namespace.id).await?;
    let read = gather::gather_rows(node, ask).await?;
    let next_page_token = read.token.clone();
    let mut executions: Vec<_> = request::rows(read).map(standalone_activity::list_info).collect();
    for execution in &mut executions {
        execution.search_attributes = execution.search_attributes.take().map(mainstay_visibility::shown);
    }
    Ok(ListActivityExecutionsResponse { executions, next_page_token })
}

pub(crate) async fn activity_count<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    filter: String,
) -> Result<CountActivityExecutionsResponse, Error> {
    let _permit = admission::acquire_for_list(node, &namespace.id).await?;
    let counted = gather::gather_counts(node, Ask::new(&namespace, Listed::Activities, filter)).await?;
    let groups = counted
        .groups
        .into_iter()
        .map(|group| AggregationGroup { group_values: group.group_values, count: group.count });
    Ok(CountActivityExecutionsResponse { count: counted.count, groups: groups.collect() })
}
