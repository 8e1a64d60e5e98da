//! Forks: a copy of a workflow as it was at an earlier event goes on in another namespace or server. The source is only read.
//!
//! (Rules: docs/internals/testing-workflows.md, "Fork".)

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::log::Fork;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::temporal::history::v1::{
    WorkflowExecutionUpdateAcceptedEventAttributes as UpdateAccepted,
    WorkflowExecutionUpdateAdmittedEventAttributes as UpdateAdmitted,
};
use prost::Message;
use tonic::{Code, Status};

use crate::cut::Open;
use crate::{Channel, History};

/// Bounds the reads for a large or damaged tree of children.
const WORKFLOWS_MAX: usize = 1_000;

/// A namespace of a server.
pub struct Place {
    /// The server.
    pub server: Channel,
    /// The namespace's name.
    pub namespace: String,
}

/// What to fork, and how.
pub struct Request {
    /// An empty run id means the current run.
    pub execution: WorkflowExecution,
    /// The last event to keep.
    pub event: usize,
    /// The id of the fork.
    pub workflow_id: String,
    /// Whether it waits until somebody unpauses it.
    pub is_paused: bool,
    /// Whether the signals behind the cut are delivered again.
    pub reapplies_signals: bool,
    /// Whether open children are forked too. They keep their ids, so this needs another namespace.
    pub forks_children: bool,
    /// Who asks.
    pub identity: String,
}

/// A workflow that goes on as a fork.
#[derive(Debug)]
pub struct ForkOutcome {
    /// At the target.
    pub execution: WorkflowExecution,
    /// The last event that it has kept.
    pub event: usize,
    /// Why that is not the one that was asked for.
    pub reason: Option<&'static str>,
    /// The types of the activities that run again.
    pub activities: Vec<String>,
    /// The ids of open children that were not forked, and count as terminated.
    pub terminated_children: Vec<String>,
}

/// Why there is no fork.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The source refused, or has no such history.
    #[error("{}", .0.message())]
    Source(Status),
    /// The target refused a workflow.
    #[error("workflow {workflow_id}: {}", .status.message())]
    Target {
        /// Which one.
        workflow_id: String,
        /// Why.
        status: Status,
        /// The ids of the children that were forked before.
        forked: Vec<String>,
    },
}

/// One workflow of a fork, ready to be imported.
struct Part {
    shown: ForkOutcome,
    events: Vec<Bytes>,
    fork: Fork,
}

/// Answers the fork, and behind it the forks of its children.
///
/// # Errors
/// If the source refuses, nothing has changed. If the target does, children may have been forked.
pub async fn fork(
    source: &Place,
    target: &Place,
    request: &Request,
) -> Result<Vec<ForkOutcome>, Error> {
    let mut done: Vec<ForkOutcome> = Vec::new();
    // A parent asks for its children as soon as it is there.
    for Part {
        mut shown,
        events,
        fork,
    } in plan(source, request)
        .await
        .map_err(Error::Source)?
        .into_iter()
        .rev()
    {
        let import = ImportWorkflowRequest {
            namespace: target.namespace.clone(),
            workflow_id: shown.execution.workflow_id.clone(),
            history: Some(RawHistory { events }),
            reason: format!(
                "fork of workflow {} in namespace {}",
                request.execution.workflow_id, source.namespace
            ),
            identity: request.identity.clone(),
            fork: Some(fork),
            ..ImportWorkflowRequest::default()
        };
        let made = target
            .server
            .admin()
            .import_workflow(import)
            .await
            .map_err(|status| {
                let forked = done
                    .iter()
                    .map(|child| child.execution.workflow_id.clone())
                    .collect();
                Error::Target {
                    workflow_id: shown.execution.workflow_id.clone(),
                    status,
                    forked,
                }
            })?;
        shown.execution.run_id = made.into_inner().run_id;
        done.insert(0, shown);
    }
    Ok(done)
}

/// Parents come before their children.
async fn plan(source: &Place, request: &Request) -> Result<Vec<Part>, Status> {
    let history = History::read(&source.server, &source.namespace, &request.execution).await?;
    let length = history.events().len();
    if !(1..=length).contains(&request.event) {
        return Err(Status::invalid_argument(format!(
            "there is no event {}: the history has events 1 to {length}",
            request.event
        )));
    }
    let unbegun = || {
        Status::failed_precondition(
            "the workflow has had no workflow task yet: start a new one instead",
        )
    };
    let cut = history.cut(request.event).ok_or_else(unbegun)?;
    let event_ns = history.time_ns(cut.event);
    let (mut parts, mut todo) = (
        Vec::new(),
        vec![(history, cut, request.workflow_id.clone(), None)],
    );
    while let Some((history, cut, workflow_id, parent_id)) = todo.pop() {
        let open = Open::after(&history.events()[..cut.event]);
        let mut fork = Fork {
            event_ns,
            is_paused: request.is_paused,
            forked_children: Vec::new(),
        };
        let mut terminated_children = Vec::new();
        for (initiated, child) in open.children {
            let is_wanted = request.forks_children && parts.len() + todo.len() < WORKFLOWS_MAX;
            let then = if is_wanted {
                run_at(source, child.clone(), event_ns).await?
            } else {
                None
            };
            let events_by_then = |run: &History| {
                (1..=run.events().len())
                    .take_while(|id| run.time_ns(*id) <= event_ns)
                    .count()
            };
            match then.and_then(|run| Some((run.cut(events_by_then(&run))?, run))) {
                Some((cut, run)) => {
                    fork.forked_children.push(initiated);
                    todo.push((run, cut, child.workflow_id, Some(workflow_id.clone())));
                }
                None => terminated_children.push(child.workflow_id),
            }
        }
        let mut events = detached(&history, cut.event, &workflow_id, parent_id.as_deref());
        events.extend(later_messages(
            &history,
            cut.event,
            parent_id.is_some().then_some(event_ns),
            request.reapplies_signals,
        ));
        let execution = WorkflowExecution {
            workflow_id,
            run_id: String::new(),
        };
        let activities = open.activities.into_values().collect();
        parts.push(Part {
            shown: ForkOutcome {
                execution,
                event: cut.event,
                reason: cut.reason,
                activities,
                terminated_children,
            },
            events,
            fork,
        });
    }
    Ok(parts)
}

/// The run of a chain that was the current one at a time. None if it has been deleted.
async fn run_at(
    source: &Place,
    mut execution: WorkflowExecution,
    time_ns: i64,
) -> Result<Option<History>, Status> {
    for _ in 0..WORKFLOWS_MAX {
        let run = match History::read(&source.server, &source.namespace, &execution).await {
            Err(status) if status.code() == Code::NotFound => break,
            run => run?,
        };
        let next = match run
            .events()
            .last()
            .and_then(|last| last.attributes.as_ref())
        {
            Some(A::WorkflowExecutionContinuedAsNewEventAttributes(a)) => &a.new_execution_run_id,
            Some(A::WorkflowExecutionCompletedEventAttributes(a)) => &a.new_execution_run_id,
            Some(A::WorkflowExecutionFailedEventAttributes(a)) => &a.new_execution_run_id,
            Some(A::WorkflowExecutionTimedOutEventAttributes(a)) => &a.new_execution_run_id,
            _ => "",
        };
        if next.is_empty() || run.time_ns(run.events().len()) > time_ns {
            return Ok(Some(run));
        }
        execution.run_id = next.to_owned();
    }
    Ok(None)
}

/// The events up to a cut, without whoever waits for the original. They are changed, and not only the run's state, since a reset reads
/// them again.
fn detached(
    history: &History,
    last: usize,
    workflow_id: &str,
    parent_id: Option<&str>,
) -> Vec<Bytes> {
    let detach = |(event, encoded): (&HistoryEvent, &Bytes)| {
        let mut event = event.clone();
        match &mut event.attributes {
            Some(A::WorkflowExecutionStartedEventAttributes(a)) => {
                a.workflow_id = workflow_id.into();
                a.completion_callbacks.clear();
                a.cron_schedule.clear();
                // Go's zero time, in the year 1, stood for no deadline.
                a.workflow_execution_expiration_time
                    .take_if(|time| time.seconds < 0);
                if let (Some(parent), Some(parent_id)) =
                    (&mut a.parent_workflow_execution, parent_id)
                {
                    parent.workflow_id = parent_id.into();
                } else {
                    (
                        a.parent_workflow_execution,
                        a.root_workflow_execution,
                        a.parent_initiated_event_id,
                    ) = (None, None, 0);
                    a.parent_workflow_namespace.clear();
                    a.parent_workflow_namespace_id.clear();
                }
            }
            Some(A::WorkflowExecutionOptionsUpdatedEventAttributes(a)) => {
                a.attached_completion_callbacks.clear();
                a.workflow_update_options.clear();
            }
            // The callbacks of an update would complete an operation that waits for the original.
            Some(
                A::WorkflowExecutionUpdateAdmittedEventAttributes(UpdateAdmitted {
                    request: Some(request),
                    ..
                })
                | A::WorkflowExecutionUpdateAcceptedEventAttributes(UpdateAccepted {
                    accepted_request: Some(request),
                    ..
                }),
            ) if !request.completion_callbacks.is_empty() => request.completion_callbacks.clear(),
            _ => return encoded.clone(),
        }
        event.encode_to_vec().into()
    };
    history
        .events()
        .iter()
        .zip(history.encoded())
        .take(last)
        .map(detach)
        .collect()
}

/// As events without an id, which an import writes behind its own. `child_ns`: when a child is forked. It keeps the signals and the cancel
/// request that had arrived by then and waited behind a workflow task, since their senders were told so. Later ones of workflows come from
/// their forks.
fn later_messages(
    history: &History,
    last: usize,
    child_ns: Option<i64>,
    reapplies: bool,
) -> impl Iterator<Item = Bytes> {
    history
        .events()
        .iter()
        .zip(1..)
        .skip(last)
        .filter_map(move |(event, id)| {
            let is_reapplied = match event.attributes.as_ref()? {
                A::WorkflowExecutionSignaledEventAttributes(signal) => {
                    reapplies
                        && (child_ns.is_none() || signal.external_workflow_execution.is_none())
                }
                A::WorkflowExecutionCancelRequestedEventAttributes(_) => false,
                _ => return None,
            };
            let has_arrived = child_ns.is_some_and(|ns| history.time_ns(id) <= ns);
            (has_arrived || is_reapplied).then(|| {
                HistoryEvent {
                    event_id: 0,
                    ..event.clone()
                }
                .encode_to_vec()
                .into()
            })
        })
}
