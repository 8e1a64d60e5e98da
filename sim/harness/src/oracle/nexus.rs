//! No operation is completed twice, forgotten, or given another one's result; and none makes its handler work twice.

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

const LOOK_EVERY: Duration = Duration::from_secs(2);

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::OperationsEndOnce, detail);
}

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

/// A forgotten operation keeps this from returning.
pub(crate) async fn await_and_check(callers: &[&Namespace], handlers: &[&Namespace]) {
    // Callers first: when they have ended, they start nothing more.
    let namespaces = callers.iter().chain(handlers);
    for namespace in namespaces.clone() {
        for looks in 1_u32.. {
            let mut open = ids(&namespace.list("ExecutionStatus = 'Running'", 100).await);
            open.extend(standalone(namespace, "ExecutionStatus = 'Running'").await);
            if open.is_empty()
                && namespace
                    .list("ExecutionStatus = 'Running'", 100)
                    .await
                    .is_empty()
            {
                break;
            }
            if looks.is_multiple_of(30) {
                trace::event(format!("still open in {}: {open:?}", namespace.name));
            }
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    }
    for namespace in namespaces {
        let mut first_runs = BTreeSet::new();
        for run in namespace.list("", 100).await {
            check_run(namespace, run, &mut first_runs).await;
        }
        for operation_id in standalone(namespace, "").await {
            check_standalone(namespace, operation_id).await;
        }
    }
}

async fn standalone(namespace: &Namespace, query: &str) -> Vec<String> {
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

async fn check_run(
    namespace: &Namespace,
    run: WorkflowExecutionInfo,
    first_runs: &mut BTreeSet<String>,
) {
    let (status, execution, kind) = (
        run.status(),
        run.execution.unwrap_or_default(),
        run.r#type.unwrap_or_default().name,
    );
    let events = namespace.history(&execution).await;
    if kind == CALLER {
        return check_caller(&events, status == WorkflowExecutionStatus::Terminated);
    }
    let behaviour = Behaviour::named(&kind);
    let is_first = matches!(&events[0].attributes, Some(Event::WorkflowExecutionStartedEventAttributes(it)) if it.continued_execution_run_id.is_empty());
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

fn starts(event: &HistoryEvent, scheduled_event_id: i64) -> bool {
    matches!(&event.attributes, Some(Event::NexusOperationStartedEventAttributes(it)) if it.scheduled_event_id == scheduled_event_id)
}

fn answers_cancellation(event: &HistoryEvent, scheduled_event_id: i64) -> bool {
    match &event.attributes {
        Some(Event::NexusOperationCancelRequestCompletedEventAttributes(it)) => {
            it.scheduled_event_id == scheduled_event_id
        }
        Some(Event::NexusOperationCancelRequestFailedEventAttributes(it)) => {
            it.scheduled_event_id == scheduled_event_id
        }
        _ => false,
    }
}

/// `was_reset`: then its operations may have ended in the next run instead.
fn check_caller(events: &[HistoryEvent], was_reset: bool) {
    let mut outcomes = BTreeMap::<i64, Vec<Outcome>>::new();
    events
        .iter()
        .filter_map(ended)
        .for_each(|(id, outcome)| outcomes.entry(id).or_default().push(outcome));
    for event in events {
        if let Some(Event::NexusOperationScheduledEventAttributes(it)) = &event.attributes {
            // The state machines of SDKs fail on a second event of either kind.
            for is_of_kind in [starts, answers_cancellation] {
                let alike = events
                    .iter()
                    .filter(|other| is_of_kind(other, event.event_id));
                must(alike.count() <= 1, || {
                    format!("the start or the cancellation of {it:?} is recorded twice")
                });
            }

            let own = outcomes.remove(&event.event_id).unwrap_or_default();
            if !(own.is_empty() && was_reset) {
                check_outcome(&it.operation, &text(it.input.as_ref()), &own);
                let is_async = matches!(
                    Behaviour::named(&it.operation),
                    Behaviour::Completes | Behaviour::ContinuesAsNew | Behaviour::FailsLater
                );
                must(
                    !is_async || events.iter().any(|other| starts(other, event.event_id)),
                    || format!("{it:?} has ended without a start"),
                );
            }
        }
    }
    must(outcomes.is_empty(), || {
        format!("{outcomes:?} end no operation")
    });
}
