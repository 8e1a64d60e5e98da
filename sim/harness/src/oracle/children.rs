//! Children: each starts once, ends as its parent is told, and its parent's end does to it what the parent's policy
//! says.
//!
//! The evidence is the final histories of both sides. A child knows its parent by run and initiated event. Resets are
//! excused: a parent that is reset leaves its children to themselves, and the new run has only copies of their events.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{ParentClosePolicy, WorkflowExecutionStatus as Status};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;

use super::{Remembered, Run, server_time};
use crate::conventions::text;
use crate::violation::{Invariant, ensure};

/// A parent's end reaches its children within this time after the last fault.
const CLOSE_POLICY_BOUND: Duration = Duration::from_secs(30);

/// What a parent's history says of a child.
#[derive(Default)]
struct ChildInParent {
    workflow_id: String,
    policy: ParentClosePolicy,
    /// The id of the child's first run, once the parent knows of its start.
    first_run: Option<String>,
    failed_to_start: bool,
    /// The child's final status, and its result if it completed.
    end: Option<(Status, String)>,
}

/// Compares the histories of parents and children. Parent close policies are checked only with `quiet_since`, the time
/// at which the last fault ended.
///
/// # Panics
/// If they differ.
pub fn check(runs: &[Run], quiet_since: Option<Duration>) {
    // The first runs of children, by their parent's run id and initiated event.
    let mut begun: BTreeMap<(String, i64), Vec<&Run>> = BTreeMap::new();
    for run in runs {
        let Some(started) = run.started() else {
            continue;
        };
        let Some(parent) = started.parent_workflow_execution.as_ref() else {
            continue;
        };
        if started.continued_execution_run_id.is_empty() && run.reset.is_none() {
            begun
                .entry((parent.run_id.clone(), started.parent_initiated_event_id))
                .or_default()
                .push(run);
        }
    }

    let by_id = Run::by_id(runs);
    for ((parent, initiated), children) in &begun {
        must(children.len() == 1, || {
            format!(
                "event {initiated} of {parent} began {} children",
                children.len()
            )
        });

        let is_known = by_id
            .get(parent.as_str())
            .is_some_and(|parent| children_in(&parent.events).contains_key(initiated));
        must(is_known, || {
            format!(
                "{:?} has a parent {parent} that does not know it",
                children[0].execution
            )
        });
    }

    for parent in runs {
        for (initiated, recorded) in children_in(&parent.events) {
            let child = begun
                .get(&(parent.execution.run_id.clone(), initiated))
                .map(|children| children[0]);
            check_child(parent, initiated, &recorded, child, &by_id);

            if let Some(child) = child
                && let Some(quiet_since) = quiet_since
                && !parent.is_base_of_reset(runs)
            {
                check_close_policy(parent, &recorded, last_of_chain(child, &by_id), quiet_since);
            }
        }
    }
}

/// As [`check`], after the loss of a majority. A parent may have forgotten a child and found it again by another event,
/// so children are identified by their workflow id, which belongs to one parent and one step.
///
/// How a child ended is not compared: if its shard has lost the end, it ends once more, and perhaps differently. A lost
/// child is excused if its parent knows its end, or would have ended it by its close policy.
///
/// # Panics
/// If they differ.
pub fn check_recovered(runs: &[Run], remembered: &Remembered) {
    let mut begun: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in runs {
        let Some(started) = run.started() else {
            continue;
        };
        let is_first = started.continued_execution_run_id.is_empty() && run.reset.is_none();
        if is_first && started.parent_workflow_execution.is_some() {
            begun
                .entry(&run.execution.workflow_id)
                .or_default()
                .push(run);
        }
    }

    for (workflow_id, children) in &begun {
        must(children.len() == 1, || {
            format!("{workflow_id} began {} times", children.len())
        });
    }

    for parent in runs {
        for (initiated, recorded) in children_in(&parent.events) {
            let first_run_id = begun
                .get(recorded.workflow_id.as_str())
                .map(|children| &children[0].execution.run_id);
            let what = || format!("event {initiated} of {:?}", parent.execution);
            must(!recorded.failed_to_start || first_run_id.is_none(), || {
                format!("{} failed, and began a child", what())
            });

            let Some(first) = recorded
                .first_run
                .as_ref()
                .filter(|_| parent.reset.is_none())
            else {
                continue;
            };
            // `remembered` is what the surviving replicas knew before any repair, such as the ends that parents had
            // heard.
            let has_ended =
                recorded.end.is_some() || remembered.ended.contains(&recorded.workflow_id);
            let is_over = has_ended || recorded.policy != ParentClosePolicy::Abandon;
            must(
                first_run_id == Some(first) || (first_run_id.is_none() && is_over),
                || {
                    format!(
                        "{} is told to have begun {first}, and began {first_run_id:?}",
                        what()
                    )
                },
            );
        }
    }
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ChildrenFollowParents, detail);
}

/// Follows a run's successors to the last run of its chain.
fn last_of_chain<'a>(mut run: &'a Run, by_id: &BTreeMap<&str, &'a Run>) -> &'a Run {
    while let Some(next) = run
        .fate
        .successor
        .as_deref()
        .and_then(|next| by_id.get(next))
    {
        run = next;
    }
    run
}

/// Compares what a parent has recorded of a child's start and end with the child's own history. `child` is the first
/// run that names the parent's event `initiated`, if there is one.
fn check_child(
    parent: &Run,
    initiated: i64,
    recorded: &ChildInParent,
    child: Option<&Run>,
    by_id: &BTreeMap<&str, &Run>,
) {
    let what = || format!("event {initiated} of {:?}", parent.execution);
    if recorded.failed_to_start {
        must(child.is_none(), || {
            format!("{} is told to have failed and began a child", what())
        });
    }

    // A run that a reset has made has copies of what another run initiated.
    if let Some(run_id) = &recorded.first_run
        && parent.reset.is_none()
    {
        let first_run_id = child.map(|child| child.execution.run_id.as_str());
        must(first_run_id == Some(run_id), || {
            format!(
                "{} is told to have begun {run_id}, and began {first_run_id:?}",
                what()
            )
        });
    }

    if let (Some((status, result)), Some(child)) = (&recorded.end, child) {
        let last = last_of_chain(child, by_id);
        must(last.fate.status == *status, || {
            format!(
                "{} is told to have ended as {status:?}, and is {:?}",
                what(),
                last.fate
            )
        });
        if *status == Status::Completed {
            let actual = match last
                .events
                .last()
                .and_then(|event| event.attributes.as_ref())
            {
                Some(Event::WorkflowExecutionCompletedEventAttributes(attributes)) => {
                    text(attributes.result.as_ref())
                }
                _ => String::new(),
            };
            must(actual == *result, || {
                format!("{} is told the result {result} of {actual}", what())
            });
        }
    }
}

fn time(event: &HistoryEvent) -> i64 {
    event.event_time.as_ref().map_or(0, |time| {
        time.seconds * 1_000_000_000 + i64::from(time.nanos)
    })
}

/// Checks that a child which its parent's end must terminate or cancel does not outlive the parent for long. The time
/// counts from `quiet_since`, the end of the last fault, if that is later.
fn check_close_policy(parent: &Run, recorded: &ChildInParent, child: &Run, quiet_since: Duration) {
    let close = |run: &Run| run.events.last().map_or(0, time);
    let must_end = matches!(
        recorded.policy,
        ParentClosePolicy::Terminate | ParentClosePolicy::RequestCancel
    );
    if must_end && recorded.end.is_none() {
        // `latest` and `earliest` bound the true time of a server's timestamp, so clock skew causes no false alarm.
        let latest = server_time::latest(close(parent)).max(quiet_since) + CLOSE_POLICY_BOUND;
        // A canceled child ends only when its workers react, and those may forget their tasks. So the request is
        // enough.
        let is_cancel_requested = recorded.policy == ParentClosePolicy::RequestCancel
            && child.events.iter().any(|event| {
                is_cancel_request(event) && server_time::earliest(time(event)) <= latest
            });

        must(
            is_cancel_requested || server_time::earliest(close(child)) <= latest,
            || {
                let policy = recorded.policy;
                format!(
                    "{:?} went on after the end of {:?}, against {policy:?}",
                    child.execution, parent.execution
                )
            },
        );
    }
}

fn is_cancel_request(event: &HistoryEvent) -> bool {
    matches!(
        event.attributes,
        Some(Event::WorkflowExecutionCancelRequestedEventAttributes(_))
    )
}

/// Returns what a parent's history says of its children, by their initiated events.
fn children_in(events: &[HistoryEvent]) -> BTreeMap<i64, ChildInParent> {
    let mut children: BTreeMap<i64, ChildInParent> = BTreeMap::new();
    let run_id =
        |execution: &Option<WorkflowExecution>| execution.clone().unwrap_or_default().run_id;

    for event in events {
        let mut record_end = |initiated: i64, status, result| {
            let child = children.entry(initiated).or_default();
            must(child.end.is_none(), || {
                format!("child {} ended twice", child.workflow_id)
            });
            child.end = Some((status, result));
        };

        match event.attributes.as_ref() {
            Some(Event::StartChildWorkflowExecutionInitiatedEventAttributes(attributes)) => {
                let workflow_id = attributes.workflow_id.clone();
                let policy = attributes.parent_close_policy();
                children.insert(
                    event.event_id,
                    ChildInParent {
                        workflow_id,
                        policy,
                        ..ChildInParent::default()
                    },
                );
            }
            Some(Event::StartChildWorkflowExecutionFailedEventAttributes(attributes)) => {
                children
                    .entry(attributes.initiated_event_id)
                    .or_default()
                    .failed_to_start = true;
            }
            Some(Event::ChildWorkflowExecutionStartedEventAttributes(attributes)) => {
                children
                    .entry(attributes.initiated_event_id)
                    .or_default()
                    .first_run = Some(run_id(&attributes.workflow_execution));
            }
            Some(Event::ChildWorkflowExecutionCompletedEventAttributes(attributes)) => {
                record_end(
                    attributes.initiated_event_id,
                    Status::Completed,
                    text(attributes.result.as_ref()),
                );
            }
            Some(Event::ChildWorkflowExecutionFailedEventAttributes(attributes)) => {
                record_end(attributes.initiated_event_id, Status::Failed, String::new());
            }
            Some(Event::ChildWorkflowExecutionCanceledEventAttributes(attributes)) => {
                record_end(
                    attributes.initiated_event_id,
                    Status::Canceled,
                    String::new(),
                );
            }
            Some(Event::ChildWorkflowExecutionTimedOutEventAttributes(attributes)) => {
                record_end(
                    attributes.initiated_event_id,
                    Status::TimedOut,
                    String::new(),
                );
            }
            Some(Event::ChildWorkflowExecutionTerminatedEventAttributes(attributes)) => {
                record_end(
                    attributes.initiated_event_id,
                    Status::Terminated,
                    String::new(),
                );
            }
            _ => {}
        }
    }
    children
}
