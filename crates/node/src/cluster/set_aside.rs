//! Reports the workflows that are set aside. Each is reported by the leader of its shard.

use std::time::Duration;

use mainstay_api::admin::{GroupStatus, SetAsideWorkflow};
use mainstay_api::peer::{Named, call};
use mainstay_api::record::SetAsideRecord;
use mainstay_base::{Slot, features};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::state::slots::Place;
use crate::unreadable;

/// How many workflows of one shard a node's status lists at most.
const LISTED_MAX: usize = 100;
/// How many workflows `cluster check` names at most.
const NAMED_MAX: usize = 10;

/// The workflows of one shard that are set aside.
#[derive(Default)]
pub(crate) struct SetAside {
    pub(crate) count: u64,
    /// The first [`LISTED_MAX`] of them.
    pub(crate) listed: Vec<SetAsideWorkflow>,
}

/// Reads which workflows of a group are set aside, that is taken out of service because their entries failed in apply.
/// All are counted, and the first [`LISTED_MAX`] are listed. The result is empty if this node does not lead the group.
pub(crate) fn of_group<R: Runtime>(node: &Node<R>, group: u32) -> SetAside {
    let mut set_aside = SetAside::default();
    let Ok(shard) = node.shard(group) else {
        return set_aside;
    };
    if !node.state().leads(group) {
        return set_aside;
    }

    let serving = node.state().serving(group);
    // The store reports damage by itself. The visitor returns true to go on with the scan.
    let _read = shard.set_aside(&mut |record| {
        // During a split, a shard also has rows of slots that another shard serves.
        let slot = Slot::of(&record.namespace_id, &record.workflow_id);
        if !serving.serves(slot.get()) {
            return true;
        }

        set_aside.count += 1;
        if set_aside.listed.len() < LISTED_MAX {
            let namespace_name = node
                .state()
                .registry
                .by_id(&record.namespace_id)
                .map(|namespace| namespace.name.clone());
            set_aside.listed.push(SetAsideWorkflow {
                namespace: namespace_name.unwrap_or(record.namespace_id),
                workflow_id: record.workflow_id,
                reason: record.reason,
                since_ns: record.since_ns,
            });
        }
        true
    });
    set_aside
}

/// Asks the leader of a workflow's shard whether the workflow is set aside. Below [`features::SET_ASIDE_LOOKUP`] the
/// leader may not know the call, and the answer is `None`.
pub(crate) async fn find<R: Runtime>(
    node: &Node<R>,
    namespace_id: String,
    workflow_id: String,
) -> Result<Option<SetAsideRecord>, Error> {
    if node.level().now() < features::SET_ASIDE_LOOKUP {
        return Ok(None);
    }

    let call = ReadSetAside(Named {
        namespace_id,
        id: workflow_id,
    });
    let record = leader_calls::at_leader(node, call, Duration::ZERO).await?;
    Ok((!record.workflow_id.is_empty()).then_some(record))
}

/// Reads the mark of the workflow that it names. The response is empty if there is none.
#[derive(Clone)]
pub(crate) struct ReadSetAside(pub(crate) Named);

impl LeaderCall for ReadSetAside {
    const NAME: &'static str = SHARED_NAME;
    type Response = SetAsideRecord;

    fn place(&self) -> Place {
        Place::of_workflow(&self.0.namespace_id, &self.0.id)
    }

    fn message(&self) -> call::Call {
        call::Call::ReadSetAside(self.0.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<SetAsideRecord, Error> {
        let shard = node.shard(attempt.group)?;
        let record = shard.find_set_aside(&self.0.namespace_id, &self.0.id);
        Ok(record.map_err(unreadable)?.unwrap_or_default())
    }
}

/// The lines of `cluster check`: one for each of the first [`NAMED_MAX`] workflows, and one that counts the rest.
pub(crate) fn problems<'a>(groups: impl Iterator<Item = &'a GroupStatus> + Clone) -> Vec<String> {
    let mut lines: Vec<String> = groups
        .clone()
        .flat_map(|group| &group.set_aside)
        .take(NAMED_MAX)
        .map(problem)
        .collect();

    let total: u64 = groups.map(|group| group.set_aside_count).sum();
    let more = total.saturating_sub(lines.len() as u64);
    if more > 0 {
        lines.push(format!(
            "{more} more workflows are set aside; after a fix: mainstay workflow resume --all"
        ));
    }
    lines
}

/// The line of `cluster check` for one workflow. Ids and reasons are quoted, since they are users' text.
fn problem(workflow: &SetAsideWorkflow) -> String {
    let SetAsideWorkflow {
        namespace,
        workflow_id,
        reason,
        ..
    } = workflow;
    format!(
        "workflow {workflow_id:?} in namespace {namespace:?} keeps failing in the server and is set aside ({reason:?}); \
         terminate or delete it, or after a fix: mainstay workflow resume"
    )
}
