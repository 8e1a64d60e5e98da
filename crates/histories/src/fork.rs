//! Forks a workflow: a copy, as it was at an earlier event, continues in another namespace or server. The source is only
//! read.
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

use crate::cut::PendingWork;
use crate::{Channel, CutPoint, History};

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
    /// Whether the fork starts paused.
    pub is_paused: bool,
    /// Whether the signals after the cut are delivered again.
    pub reapplies_signals: bool,
    /// Whether open children are forked too. They keep their ids, so this needs another namespace.
    pub forks_children: bool,
    /// The caller's identity, which is passed to the import.
    pub identity: String,
}

/// The result of forking one workflow.
#[derive(Debug)]
pub struct ForkOutcome {
    /// The fork's workflow id and run id at the target.
    pub execution: WorkflowExecution,
    /// The id of the last event that the fork has kept.
    pub event: usize,
    /// Why the cut is not at the requested event, if it is not.
    pub reason: Option<&'static str>,
    /// The types of the activities that run again.
    pub activities: Vec<String>,
    /// The ids of open children that were not forked, and count as terminated.
    pub terminated_children: Vec<String>,
}

/// Why a fork failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The source refused, or has no such history.
    #[error("{}", .0.message())]
    Source(Status),
    /// The target refused a workflow.
    #[error("workflow {workflow_id}: {}", .status.message())]
    Target {
        /// The id of the refused workflow.
        workflow_id: String,
        /// The target's error.
        status: Status,
        /// The ids of the children that were forked before.
        forked: Vec<String>,
    },
}

/// One workflow of a fork, ready to be imported.
struct PlannedFork {
    /// Complete but for the run id, which the target assigns.
    outcome: ForkOutcome,
    events: Vec<Bytes>,
    fork: Fork,
}

/// A run that is to be forked, and whose children have not been examined yet.
struct SourceRun {
    history: History,
    cut: CutPoint,
    /// The workflow id of its fork.
    workflow_id: String,
    /// The workflow id of its parent's fork. `None` for the workflow that the request names.
    parent_id: Option<String>,
}

/// Forks a workflow and, if requested, its open children. The result begins with the requested workflow, and lists
/// parents before their children.
///
/// # Errors
/// If the source refuses, nothing has changed. If the target does, children may have been forked.
pub async fn fork(
    source: &Place,
    target: &Place,
    request: &Request,
) -> Result<Vec<ForkOutcome>, Error> {
    let planned = plan(source, request).await.map_err(Error::Source)?;

    // Children are imported first, since a parent looks for them as soon as it exists.
    let mut done: Vec<ForkOutcome> = Vec::new();
    for PlannedFork {
        mut outcome,
        events,
        fork,
    } in planned.into_iter().rev()
    {
        let import = ImportWorkflowRequest {
            namespace: target.namespace.clone(),
            workflow_id: outcome.execution.workflow_id.clone(),
            history: Some(RawHistory { events }),
            reason: format!(
                "fork of workflow {} in namespace {}",
                request.execution.workflow_id, source.namespace
            ),
            identity: request.identity.clone(),
            fork: Some(fork),
            ..ImportWorkflowRequest::default()
        };

        let response = target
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
                    workflow_id: outcome.execution.workflow_id.clone(),
                    status,
                    forked,
                }
            })?;

        outcome.execution.run_id = response.into_inner().run_id;
        done.insert(0, outcome);
    }
    Ok(done)
}

/// Reads the source, and prepares the import of each workflow. Parents come before their children.
async fn plan(source: &Place, request: &Request) -> Result<Vec<PlannedFork>, Status> {
    let history = History::read(&source.server, &source.namespace, &request.execution).await?;
    let length = history.events().len();
    if !(1..=length).contains(&request.event) {
        return Err(Status::invalid_argument(format!(
            "there is no event {}: the history has events 1 to {length}",
            request.event
        )));
    }

    let Some(cut) = history.cut(request.event) else {
        return Err(Status::failed_precondition(
            "the workflow has had no workflow task yet: start a new one instead",
        ));
    };
    // All descendants are cut at the time of this event.
    let event_ns = history.time_ns(cut.event);

    let mut planned = Vec::new();
    let mut todo = vec![SourceRun {
        history,
        cut,
        workflow_id: request.workflow_id.clone(),
        parent_id: None,
    }];
    while let Some(run) = todo.pop() {
        let pending = PendingWork::after(&run.history.events()[..run.cut.event]);

        // A child is not forked if children are not wanted, the limit is reached, or it cannot be cut at that time.
        let mut forked_children = Vec::new();
        let mut terminated_children = Vec::new();
        for (initiated_event_id, child) in pending.children {
            let is_wanted = request.forks_children && planned.len() + todo.len() < WORKFLOWS_MAX;
            let child_cut = if is_wanted {
                cut_at_time(source, child.clone(), event_ns).await?
            } else {
                None
            };
            let Some((history, cut)) = child_cut else {
                terminated_children.push(child.workflow_id);
                continue;
            };

            forked_children.push(initiated_event_id);
            todo.push(SourceRun {
                history,
                cut,
                workflow_id: child.workflow_id,
                parent_id: Some(run.workflow_id.clone()),
            });
        }

        let SourceRun {
            history,
            cut,
            workflow_id,
            parent_id,
        } = run;
        let child_cut_ns = parent_id.is_some().then_some(event_ns);
        let mut events = detached(&history, cut.event, &workflow_id, parent_id.as_deref());
        events.extend(later_messages(
            &history,
            cut.event,
            child_cut_ns,
            request.reapplies_signals,
        ));

        planned.push(PlannedFork {
            outcome: ForkOutcome {
                execution: WorkflowExecution {
                    workflow_id,
                    run_id: String::new(),
                },
                event: cut.event,
                reason: cut.reason,
                activities: pending.activities.into_values().collect(),
                terminated_children,
            },
            events,
            fork: Fork {
                event_ns,
                is_paused: request.is_paused,
                forked_children,
            },
        });
    }
    Ok(planned)
}

/// Reads the run of a child that was current at `time_ns`, and cuts it at that time. `None` if the run has been deleted,
/// or never got a workflow task.
async fn cut_at_time(
    source: &Place,
    child: WorkflowExecution,
    time_ns: i64,
) -> Result<Option<(History, CutPoint)>, Status> {
    let Some(run) = run_at(source, child, time_ns).await? else {
        return Ok(None);
    };

    let events_by_then = (1..=run.events().len())
        .take_while(|id| run.time_ns(*id) <= time_ns)
        .count();
    Ok(run.cut(events_by_then).map(|cut| (run, cut)))
}

/// Follows a chain of runs from `execution` to the one that was current at `time_ns`. `None` if a run on the way has been
/// deleted, or the chain is too long.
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

        let next_run_id = match run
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
        if next_run_id.is_empty() || run.time_ns(run.events().len()) > time_ns {
            return Ok(Some(run));
        }
        execution.run_id = next_run_id.to_owned();
    }
    Ok(None)
}

/// The events up to the id `last`, without the references to what waits for the original: its callbacks, and its parent
/// unless that is forked as `parent_id`. The cron schedule is removed too.
///
/// It would not be enough to change the fork's state, since a reset rebuilds the state from the events.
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
                    a.parent_workflow_execution = None;
                    a.root_workflow_execution = None;
                    a.parent_initiated_event_id = 0;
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

/// The signals and cancel requests after the event `last` that the fork receives. They are returned as events without an
/// id, which an import appends to the events that it writes itself.
///
/// `child_cut_ns` is the time of the cut if the workflow is forked as a child. A child keeps the messages that had arrived
/// by then and were buffered behind a workflow task, since their senders got an acknowledgement. Later signals of other
/// workflows are not reapplied to it: the forks of those workflows send them again.
fn later_messages(
    history: &History,
    last: usize,
    child_cut_ns: Option<i64>,
    reapplies_signals: bool,
) -> impl Iterator<Item = Bytes> {
    history
        .events()
        .iter()
        .zip(1..)
        .skip(last)
        .filter_map(move |(event, id)| {
            let is_reapplied = match event.attributes.as_ref()? {
                A::WorkflowExecutionSignaledEventAttributes(signal) => {
                    reapplies_signals
                        && (child_cut_ns.is_none() || signal.external_workflow_execution.is_none())
                }
                A::WorkflowExecutionCancelRequestedEventAttributes(_) => false,
                _ => return None,
            };
            let has_arrived = child_cut_ns.is_some_and(|ns| history.time_ns(id) <= ns);
            if !has_arrived && !is_reapplied {
                return None;
            }

            let buffered = HistoryEvent {
                event_id: 0,
                ..event.clone()
            };
            Some(buffered.encode_to_vec().into())
        })
}
