//! No Nexus operation is completed twice, forgotten, or given another one's result; and none makes its handler work
//! twice.
//!
//! The evidence is the histories and descriptions of callers and handlers, so the oracle also works on a restored
//! cluster. An operation's name tells its expected outcome. In a run that was reset, it may end in the next run
//! instead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::temporal::enums::v1::{
    CallbackState, EventType, NexusOperationExecutionStatus as Status, WorkflowExecutionStatus,
};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::describe_nexus_operation_execution_response::Outcome as Described;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::namespace::{Namespace, ids, succeed};
use crate::conventions::nexus::{Behaviour, CALLER, Outcome, ended, result_of, text};
use crate::violation::{Invariant, ensure};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::OperationsEndOnce, detail);
}

/// Checks that an operation has exactly one outcome, the one that its name and its input `label` call for.
fn check_outcome(operation: &str, label: &str, outcomes: &[Outcome]) {
    let behaviour = Behaviour::named(operation);
    let expected = match behaviour {
        Behaviour::Fails | Behaviour::FailsLater => Outcome::Failed(label.into()),
        Behaviour::AwaitsCancellation => Outcome::Canceled,
        Behaviour::Vanishes => Outcome::TimedOut,
        Behaviour::Signals => {
            return must(matches!(outcomes, [Outcome::Completed(_)]), || {
                format!("a signal ended as {outcomes:?}")
            });
        }
        _ => Outcome::Completed(result_of(behaviour, label)),
    };
    must(outcomes == [expected], || {
        format!("{operation} {label} ended as {outcomes:?}")
    });
}

/// Waits until all workflows and operations in these namespaces have ended, and judges them.
///
/// A forgotten operation keeps this from returning.
pub(crate) async fn await_and_check(callers: &[&Namespace], handlers: &[&Namespace]) {
    // Callers first: when they have ended, they start nothing more.
    let namespaces = callers.iter().chain(handlers);
    for namespace in namespaces.clone() {
        for polls in 1_u32.. {
            let mut open = ids(&namespace.list("ExecutionStatus = 'Running'", 100).await);
            open.extend(list_standalone(namespace, "ExecutionStatus = 'Running'").await);
            if open.is_empty()
                && namespace
                    .list("ExecutionStatus = 'Running'", 100)
                    .await
                    .is_empty()
            {
                break;
            }

            if polls.is_multiple_of(30) {
                trace::event(format!("still open in {}: {open:?}", namespace.name));
            }
            SimRuntime::sleep(POLL_INTERVAL).await;
        }
    }

    for namespace in namespaces {
        let mut first_runs = BTreeSet::new();
        for run in namespace.list("", 100).await {
            check_run(namespace, run, &mut first_runs).await;
        }
        for operation_id in list_standalone(namespace, "").await {
            check_standalone(namespace, operation_id).await;
        }
    }
}

/// Returns the ids of the standalone operations that match a query.
async fn list_standalone(namespace: &Namespace, query: &str) -> Vec<String> {
    let mut request = api::ListNexusOperationExecutionsRequest {
        namespace: namespace.name.into(),
        query: query.into(),
        page_size: 3,
        ..Default::default()
    };
    let mut listed = Vec::new();

    loop {
        let page = succeed!(
            namespace,
            stub.list_nexus_operation_executions,
            request.clone()
        );
        listed.extend(
            page.operations
                .into_iter()
                .map(|operation| operation.operation_id),
        );
        if page.next_page_token.is_empty() {
            return listed;
        }
        request.next_page_token = page.next_page_token;
    }
}

/// Checks the outcome of a standalone operation, whose id is its input.
async fn check_standalone(namespace: &Namespace, operation_id: String) {
    let request = api::DescribeNexusOperationExecutionRequest {
        namespace: namespace.name.into(),
        operation_id,
        include_outcome: true,
        ..Default::default()
    };
    let described = succeed!(namespace, stub.describe_nexus_operation_execution, request);

    let info = described.info.unwrap_or_default();
    let outcome = match (info.status(), described.outcome) {
        (Status::Completed, Some(Described::Result(result))) => {
            Some(Outcome::Completed(text(Some(&result))))
        }
        (Status::Failed, Some(Described::Failure(failure))) => {
            Some(Outcome::Failed(failure.message))
        }
        _ => None,
    };
    check_outcome(&info.operation, &info.operation_id, outcome.as_slice());
}

/// Checks the run of a caller or of a handler. `first_runs` collects the ids of the handlers' workflows.
async fn check_run(
    namespace: &Namespace,
    run: WorkflowExecutionInfo,
    first_runs: &mut BTreeSet<String>,
) {
    let status = run.status();
    let execution = run.execution.unwrap_or_default();
    let kind = run.r#type.unwrap_or_default().name;
    let events = namespace.history(&execution).await;
    if kind == CALLER {
        return check_caller(&events, status == WorkflowExecutionStatus::Terminated);
    }

    // A handler starts its workflow once, however often the start is retried.
    let behaviour = Behaviour::named(&kind);
    let is_first = match &events[0].attributes {
        Some(Event::WorkflowExecutionStartedEventAttributes(started)) => {
            started.continued_execution_run_id.is_empty()
        }
        _ => false,
    };
    // Operations of the kind `Shares` all attach to one workflow id, which may therefore start more than once.
    let is_only = !is_first
        || behaviour == Behaviour::Shares
        || first_runs.insert(execution.workflow_id.clone());

    let signals = events
        .iter()
        .filter(|event| event.event_type() == EventType::WorkflowExecutionSignaled)
        .count();
    must(
        is_only && signals == usize::from(behaviour == Behaviour::Signals),
        || format!("{execution:?} was started or signalled twice"),
    );

    // The callbacks of a workflow wait until its last run has ended, and no longer.
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        execution: Some(execution.clone()),
    };
    let callbacks = succeed!(namespace, stub.describe_workflow_execution, request).callbacks;
    let is_due = |callback: &mainstay_api::temporal::workflow::v1::CallbackInfo| {
        callback.state() != CallbackState::Standby
    };
    let has_ended = !matches!(
        status,
        WorkflowExecutionStatus::ContinuedAsNew | WorkflowExecutionStatus::Running
    );
    must(
        callbacks
            .iter()
            .all(|callback| is_due(callback) == has_ended),
        || format!("{execution:?} is {status:?} with {callbacks:?}"),
    );
}

/// Whether an event records the start of this operation.
fn starts(event: &HistoryEvent, scheduled_event_id: i64) -> bool {
    match &event.attributes {
        Some(Event::NexusOperationStartedEventAttributes(started)) => {
            started.scheduled_event_id == scheduled_event_id
        }
        _ => false,
    }
}

/// Whether an event records the handler's answer to the cancellation of this operation.
fn answers_cancellation(event: &HistoryEvent, scheduled_event_id: i64) -> bool {
    match &event.attributes {
        Some(Event::NexusOperationCancelRequestCompletedEventAttributes(answer)) => {
            answer.scheduled_event_id == scheduled_event_id
        }
        Some(Event::NexusOperationCancelRequestFailedEventAttributes(answer)) => {
            answer.scheduled_event_id == scheduled_event_id
        }
        _ => false,
    }
}

/// Checks the operations in a caller's history. With `was_reset`, they may have ended in the next run instead.
fn check_caller(events: &[HistoryEvent], was_reset: bool) {
    let mut outcomes = BTreeMap::<i64, Vec<Outcome>>::new();
    for (scheduled_event_id, outcome) in events.iter().filter_map(ended) {
        outcomes
            .entry(scheduled_event_id)
            .or_default()
            .push(outcome);
    }

    for event in events {
        if let Some(Event::NexusOperationScheduledEventAttributes(scheduled)) = &event.attributes {
            // The state machines of SDKs fail on a second event of either kind.
            for is_of_kind in [starts, answers_cancellation] {
                let alike = events
                    .iter()
                    .filter(|other| is_of_kind(other, event.event_id));
                must(alike.count() <= 1, || {
                    format!("the start or the cancellation of {scheduled:?} is recorded twice")
                });
            }

            let of_operation = outcomes.remove(&event.event_id).unwrap_or_default();
            if !(of_operation.is_empty() && was_reset) {
                check_outcome(
                    &scheduled.operation,
                    &text(scheduled.input.as_ref()),
                    &of_operation,
                );
                let is_async = matches!(
                    Behaviour::named(&scheduled.operation),
                    Behaviour::Completes | Behaviour::ContinuesAsNew | Behaviour::FailsLater
                );
                must(
                    !is_async || events.iter().any(|other| starts(other, event.event_id)),
                    || format!("{scheduled:?} has ended without a start"),
                );
            }
        }
    }

    must(outcomes.is_empty(), || {
        format!("{outcomes:?} end no operation")
    });
}
