//! A recovery from a quorum loss does not start again what a retention rule may have deleted.
//!
//! Such a workflow leaves no rows. So the evidence is what the worker of the tenant with expiring work has noted: when each
//! workflow began, by the clock of its own shard.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::record::entity_message::Body;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_base::sometimes;
use mainstay_node::SurvivingReplicas;
use mainstay_shard::Placement;

use super::workflows::Workflows;
use super::{Surviving, must};

/// The namespace of that tenant.
pub(crate) const NAMESPACE: &str = "expiring-work";
/// The shortest retention that a rule can give.
pub(crate) const RETENTION: Duration = Duration::from_secs(10);

thread_local! {
    /// When the first run of each of the tenant's workflows began, in nanoseconds, by workflow id.
    static STARTS: RefCell<BTreeMap<String, i64>> = RefCell::default();
}

/// Notes the time of a workflow's first event. Its worker must do that before it closes the workflow.
pub(crate) fn note_start(workflow_id: &str, start_ns: i64) {
    STARTS.with_borrow_mut(|starts| starts.insert(workflow_id.to_owned(), start_ns));
}

/// Returns the ids of the workflows that a rule may have deleted.
pub(crate) fn workflow_ids() -> BTreeSet<String> {
    STARTS.with_borrow(|starts| starts.keys().cloned().collect())
}

/// Checks the outboxes of the reconciled shards in `remains`. A workflow is not lost if its shard's surviving log goes on
/// for the whole retention after its start, so no repair may start it.
///
/// # Panics
/// If one does.
pub(crate) fn check(surviving: &Surviving, remains: &SurvivingReplicas, table: &Placement) {
    let starts = STARTS.with_borrow(BTreeMap::clone);
    if starts.is_empty() {
        return;
    }
    let shards = remains.groups.iter().map(|group| &group.shard).collect();
    let workflows = Workflows::read_namespace(NAMESPACE, shards, table);

    for (workflow_id, start_ns) in &starts {
        let end_ns = surviving.complete_until_ns(workflows.slot_of(workflow_id), table);
        if end_ns < start_ns + RETENTION.as_nanos() as i64 {
            continue;
        }

        sometimes!(
            looks_lost(&workflows, workflow_id),
            "recovery: a schedule misses a workflow that a rule has deleted"
        );
        must(
            !workflows.has_message_to(workflow_id, is_repeated_start),
            || {
                format!(
                    "{workflow_id} began at {start_ns}, its shard's log ends at {end_ns}, and it begins again"
                )
            },
        );
    }
}

/// Only a repair names the run that it starts.
fn is_repeated_start(body: &Body) -> bool {
    match body {
        Body::StartChild(start) => !start.run_id.is_empty(),
        Body::StartScheduled(start) => !start.run_id.is_empty(),
        _ => false,
    }
}

/// Whether a schedule takes a workflow for running of which nothing is left.
fn looks_lost(workflows: &Workflows<'_>, workflow_id: &str) -> bool {
    let schedules = workflows.schedules.iter();
    let mut actions = schedules.flat_map(|schedule| &schedule.recent);

    actions.any(|action| {
        action.workflow_id == workflow_id
            && action.status() == Status::Running
            && workflows.chain(&action.run_id).is_empty()
    })
}
