//! Lists and counts standalone Nexus operations.

use mainstay_api::temporal::workflowservice::v1::count_nexus_operation_executions_response::AggregationGroup;
use mainstay_api::temporal::workflowservice::v1::{
    CountNexusOperationExecutionsResponse, ListNexusOperationExecutionsResponse,
};
use mainstay_engine::{Error, standalone};
use mainstay_runtime::Runtime;

use crate::lists::gather;
use crate::lists::request::{self, Ask, Listed};
use crate::node::Node;
use crate::routing::admission;
use crate::service::Namespace;

pub(crate) async fn operation_page<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    filter: String,
    page_size: usize,
    page_token: Vec<u8>,
) -> Result<ListNexusOperationExecutionsResponse, Error> {
    let ask = Ask::new(&namespace, Listed::NexusOperations, filter).page(page_size, page_token);
    let _permit = admission::acquire_for_list(node, &namespace.id).await?;
    let read = gather::gather_rows(node, ask).await?;
    let next_page_token = read.token.clone();
    let mut operations: Vec<_> = request::rows(read).map(standalone::list_info).collect();
    for operation in &mut operations {
        operation.search_attributes = operation.search_attributes.take().map(mainstay_visibility::shown);
    }
    Ok(ListNexusOperationExecutionsResponse { operations, next_page_token })
}

pub(crate) async fn operation_count<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    filter: String,
) -> Result<CountNexusOperationExecutionsResponse, Error> {
    let _permit = admission::acquire_for_list(node, &namespace.id).await?;
    let counted = gather::gather_counts(node, Ask::new(&namespace, Listed::NexusOperations, filter)).await?;
    let groups = counted
        .groups
        .into_iter()
        .map(|group| AggregationGroup { group_values: group.group_values, count: group.count });
    Ok(CountNexusOperationExecutionsResponse { count: counted.count, groups: groups.collect() })
}
