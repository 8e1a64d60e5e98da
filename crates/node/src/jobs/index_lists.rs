//! Indexes the lists that runs had in their search attributes before [`features::LISTS_IN_ANY_ATTRIBUTE`].
//!
//! Only an import or a migration could bring such a list into an attribute that is no KeywordList. It has no postings until
//! the run's visibility record is written again, which for a closed run never happens by itself. So when the level rises, the
//! leader of the metadata group reads all records once, and has those written again.
//!
//! The progress is not persisted. Each node that has seen the level rise does the work when it first leads, so it is left
//! unfinished if all of them restart first. It is not repeated at a start, since it reads every record. The log says when
//! it has ended, and the manual tells operators to wait for that.

use std::time::Duration;

use mainstay_api::log::{Command, RepairRelation, command::Op, repair_relation::Kind};
use mainstay_api::record::VisibilityRecord;
use mainstay_base::{Knob, features};
use mainstay_engine::Error;
use mainstay_engine::search_attributes::has_list_in_single_type;
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::lists::gather;
use crate::lists::request::{self, ListKind, ListRequest};
use crate::node::Node;
use crate::routing::command_entry;
use crate::service::Namespace;

/// How often a node checks whether the level has risen, and whether it leads.
const POLL_INTERVAL: Knob<Duration> =
    Knob::near("index of lists: poll interval", Duration::from_secs(2));
/// How long it waits before it reads a namespace again in which something has failed, such as one that is held.
const RETRY_INTERVAL: Knob<Duration> = Knob::new(
    "index of lists: retry interval",
    Duration::from_secs(600),
    &[Duration::from_secs(5)],
);
const PAGE_SIZE: Knob<usize> = Knob::new("index of lists: rows of a page", 1_000, &[1, 3]);

/// Waits for the level, indexes all namespaces, and ends. It ends at once on a node that starts with the level.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let has_level = || node.level().now() >= features::LISTS_IN_ANY_ATTRIBUTE;
    if has_level() || node.level().newest() < features::LISTS_IN_ANY_ATTRIBUTE {
        return;
    }
    while !(has_level() && node.state().leads(METADATA_GROUP)) {
        if !node.every(POLL_INTERVAL.get()).await {
            return;
        }
    }

    let mut pending = node.state().registry.all();
    pending.retain(|namespace| !namespace.search_attributes.is_empty());
    loop {
        let mut failed = Vec::new();
        for namespace in pending {
            match index_namespace(&node, &namespace).await {
                Ok(()) | Err(Error::NamespaceNotFound(_)) => {}
                Err(error) => {
                    tracing::warn!(component = "upgrade", namespace = namespace.name, %error, "lists in search attributes are not all indexed yet");
                    failed.push(namespace);
                }
            }
        }

        pending = failed;
        if pending.is_empty() {
            tracing::info!(
                component = "upgrade",
                "lists in search attributes are indexed"
            );
            return;
        }
        if !node.every(RETRY_INTERVAL.get()).await {
            return;
        }
    }
}

/// Has each record of a namespace written again whose lists lack postings. A run that fails does not hold up the others:
/// the first error is returned at the end.
async fn index_namespace<R: Runtime>(node: &Node<R>, namespace: &Namespace) -> Result<(), Error> {
    let mut result = Ok(());
    let mut list =
        ListRequest::new(namespace, ListKind::Workflows, "").page(PAGE_SIZE.get(), Vec::new());

    loop {
        let page = gather::gather_rows(node, list.clone()).await?;
        list.token = page.token.to_vec();

        for row in request::rows(page) {
            if !row.has_indexed_lists && has_list_in_single_type(&row) {
                result = result.and(list_again(node, row).await);
            }
        }
        if list.token.is_empty() {
            return result;
        }
    }
}

/// Has the visibility record of a run written again, unless the run is gone.
async fn list_again<R: Runtime>(node: &Node<R>, row: VisibilityRecord) -> Result<(), Error> {
    let repair = RepairRelation {
        kind: Kind::ListAgain as i32,
        run_id: row.run_id,
        ..RepairRelation::default()
    };
    let command = Command {
        namespace_id: row.namespace_id,
        workflow_id: row.workflow_id,
        op: Some(Op::RepairRelation(repair)),
        ..Command::default()
    };

    match command_entry::run(node, command).await {
        Ok(_) | Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
