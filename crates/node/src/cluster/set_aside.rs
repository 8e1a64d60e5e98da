//! Reports the workflows that are set aside. Each is reported by the leader of its shard.

use mainstay_api::admin::{GroupStatus, SetAsideWorkflow};
use mainstay_base::Slot;
use mainstay_runtime::Runtime;

use crate::node::Node;

/// Workflows of one shard that a status names.
const LISTED_MAX: usize = 100;
/// Workflows that `cluster check` names.
const NAMED_MAX: usize = 10;

/// How many workflows of a group are set aside, and the first of them. Nothing if this node does not lead the group.
pub(crate) fn of_group<R: Runtime>(node: &Node<R>, group: u32) -> (u64, Vec<SetAsideWorkflow>) {
    let (mut count, mut listed) = (0, Vec::new());
    let Some(shard) = node.shard(group).ok().filter(|_| node.state().leads(group)) else {
        return (count, listed);
    };
    let serving = node.state().serving(group);
    // The store reports damage by itself.
    let _read = shard.set_aside(&mut |record| {
        if !serving.serves(Slot::of(&record.namespace_id, &record.workflow_id).get()) {
            return true;
        }
        count += 1;
        if listed.len() < LISTED_MAX {
            let name = node
                .state()
                .registry
                .by_id(&record.namespace_id)
                .map(|namespace| namespace.name.clone());
            let (namespace, since_ns) = (name.unwrap_or(record.namespace_id), record.since_ns);
            listed.push(SetAsideWorkflow {
                namespace,
                workflow_id: record.workflow_id,
                reason: record.reason,
                since_ns,
            });
        }
        true
    });
    (count, listed)
}

/// The lines of `cluster check`. Ids and reasons are quoted, since they are users' text.
pub(crate) fn problems<'a>(groups: impl Iterator<Item = &'a GroupStatus> + Clone) -> Vec<String> {
    let line = |SetAsideWorkflow {
                    namespace,
                    workflow_id,
                    reason,
                    ..
                }: &SetAsideWorkflow| {
        format!(
            "workflow {workflow_id:?} in namespace {namespace:?} keeps failing in the server and is set aside ({reason:?}); \
             terminate or delete it, or after a fix: mainstay workflow resume"
        )
    };
    let mut lines: Vec<String> = groups
        .clone()
        .flat_map(|group| &group.set_aside)
        .take(NAMED_MAX)
        .map(line)
        .collect();
    let more = groups
        .map(|group| group.set_aside_count)
        .sum::<u64>()
        .saturating_sub(lines.len() as u64);
    if more > 0 {
        lines.push(format!(
            "{more} more workflows are set aside; after a fix: mainstay workflow resume --all"
        ));
    }
    lines
}
