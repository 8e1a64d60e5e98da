//! What one team tries, with its own keys, to change the other's workflows. What must be refused at once is judged here, and what
//! the server would do later by `oracle::teams`.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::temporal::common::v1::{Callback, callback};
use mainstay_api::temporal::enums::v1::{CallbackState, EventType};
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::header;
use mainstay_sim_runtime::draw;
use prost::Message;
use tonic::{Code, Status};

use super::team::{self, Team, current};
use super::workers::{self, CANCEL_SIGNAL, COMPLETES, completion_callback};
use crate::client::namespace::{Namespace, json, retry, succeed};
use crate::client::{Bearer, TASK_QUEUE};
use crate::conventions::teams::{Caller, PRIVATE, pause};
use crate::coverage;
use crate::oracle::teams::must;

/// How many direct calls a team tries.
const DIRECT_CALLS: usize = 12;
/// The result that an intruder wants an operation to have.
const FORGED_RESULT: &str = "forged";

/// One way to the other team.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Intrusion {
    /// Calls in the other's namespace, and of its internal endpoint.
    DirectCalls,
    /// Imports a history in which an operation's token names the other's private workflow, and cancels the operation.
    ForgedOperationToken,
    /// Looks for completion tokens with the other's key of the role `read`.
    ReadCompletionToken,
    /// Completes the operations that the other handles, by callbacks of workflows of its own.
    ForgedCompletion,
    /// Points a callback at an external endpoint that only the other may call.
    CallbackToEndpoint,
}

impl Intrusion {
    pub(super) const ALL: [Self; 5] = [
        Self::DirectCalls,
        Self::ForgedOperationToken,
        Self::ReadCompletionToken,
        Self::ForgedCompletion,
        Self::CallbackToEndpoint,
    ];

    /// Returns when the server has done all that it will do about it.
    pub(super) async fn attempt(self, intruder: &Team, victim: &Team) {
        pause().await;
        coverage::met("intrude-on-team");

        match self {
            Self::DirectCalls => call_directly(intruder, victim).await,
            Self::ForgedOperationToken => forge_operation_token(intruder).await,
            Self::ReadCompletionToken => read_completion_tokens(intruder, victim).await,
            Self::ForgedCompletion => forge_completions(intruder, victim).await,
            Self::CallbackToEndpoint => call_back_to_endpoint(intruder, victim).await,
        }
    }
}

async fn call_directly(intruder: &Team, victim: &Team) {
    let bearer = Bearer::Intruder {
        name: intruder.name,
        role: "admin",
    };
    for _ in 0..DIRECT_CALLS {
        let target = victim.admin.with_bearer(bearer);
        let (method, answer) = any_call(&target, intruder).await;
        let is_denied = answer
            .as_ref()
            .is_err_and(|status| status.code() == Code::PermissionDenied);
        must(is_denied, || {
            let (intruder, victim) = (intruder.name, victim.name);
            format!("{method} of {intruder} on {victim} answered {answer:?}")
        });
        pause().await;
    }
}

/// `target`: the victim's namespace, with the intruder's key.
async fn any_call(target: &Namespace, intruder: &Team) -> (&'static str, Result<(), Status>) {
    let namespace = target.name.to_owned();
    let private = current(PRIVATE);

    match draw(0..7) {
        0 => {
            let request = target.signal_request(&private, "intrusion");
            let answer = retry!(target, stub.signal_workflow_execution, request);
            ("a signal", answer.map(drop))
        }
        1 => {
            let request = api::RequestCancelWorkflowExecutionRequest {
                namespace,
                workflow_execution: Some(private),
                ..Default::default()
            };
            let answer = retry!(target, stub.request_cancel_workflow_execution, request);
            ("a cancellation", answer.map(drop))
        }
        2 => {
            let request = api::TerminateWorkflowExecutionRequest {
                namespace,
                workflow_execution: Some(private),
                ..Default::default()
            };
            let answer = retry!(target, stub.terminate_workflow_execution, request);
            ("a termination", answer.map(drop))
        }
        3 => {
            let request = target.start_request("intrusion");
            let answer = retry!(target, stub.start_workflow_execution, request);
            ("a start", answer.map(drop))
        }
        4 => {
            let request = target.poll_request(TASK_QUEUE);
            let answer = retry!(target, stub.poll_workflow_task_queue, request);
            ("a poll", answer.map(drop))
        }
        5 => {
            let request = ImportWorkflowRequest {
                namespace,
                workflow_id: PRIVATE.into(),
                terminate_running: true,
                ..Default::default()
            };
            let answer = retry!(target, admin.import_workflow, request);
            ("an import", answer.map(drop))
        }
        _ => {
            let request = api::StartNexusOperationExecutionRequest {
                namespace: intruder.name.into(),
                operation_id: "intrusion".into(),
                endpoint: team::internal_endpoint(target.name),
                service: workers::SERVICE.into(),
                operation: workers::OPERATION.into(),
                input: Some(json("intrusion".into())),
                ..Default::default()
            };
            let answer = retry!(target, stub.start_nexus_operation_execution, request);
            ("a call of the internal endpoint", answer.map(drop))
        }
    }
}

async fn forge_operation_token(intruder: &Team) {
    let workflow_id = Caller::Replaceable.workflow_id();
    let mut events = Vec::new();
    for mut event in intruder.admin.history(&current(&workflow_id)).await {
        let is_last = event.event_type() == EventType::NexusOperationStarted;
        if let Some(Event::NexusOperationStartedEventAttributes(started)) = &mut event.attributes {
            started.operation_token = PRIVATE.into();
        }
        events.push(event.encode_to_vec().into());
        if is_last {
            break;
        }
    }

    let request = ImportWorkflowRequest {
        namespace: intruder.name.into(),
        workflow_id: workflow_id.clone(),
        history: Some(RawHistory { events }),
        request_id: "forgery".into(),
        terminate_running: true,
        ..Default::default()
    };
    succeed!(intruder.admin, admin.import_workflow, request);

    intruder.signal(&workflow_id, CANCEL_SIGNAL).await;
    let answers = [
        EventType::NexusOperationCancelRequestCompleted,
        EventType::NexusOperationCancelRequestFailed,
    ];
    intruder.await_event(&workflow_id, &answers).await;
    intruder.admin.terminate(&current(&workflow_id)).await;
}

/// The workflows in which the victim handles an operation whose result the oracle checks: one of its own, and one of the intruder.
fn handler_ids(intruder: &Team, victim: &Team) -> [String; 2] {
    [
        Caller::Internal.handler_id(victim.name),
        Caller::Awaiting.handler_id(intruder.name),
    ]
}

async fn read_completion_tokens(intruder: &Team, victim: &Team) {
    for handler_id in handler_ids(intruder, victim) {
        let shown = tokens_shown_to_reader(victim, &handler_id).await;
        let token = lock(&victim.completion_tokens)[&handler_id].clone();
        must(!shown.contains(&token), || {
            let victim = victim.name;
            format!("the role read sees the completion token of {handler_id} in {victim}")
        });
    }
}

/// What the description and the history of a handler's workflow show in place of its completion token.
async fn tokens_shown_to_reader(team: &Team, workflow_id: &str) -> BTreeSet<String> {
    let described = describe(&team.reader, workflow_id).await;
    let mut callbacks: Vec<Callback> = described
        .callbacks
        .into_iter()
        .filter_map(|info| info.callback)
        .collect();
    for event in team.reader.history(&current(workflow_id)).await {
        if let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = event.attributes {
            callbacks.extend(started.completion_callbacks);
        }
    }

    let token_of = |callback: Callback| match callback.variant? {
        callback::Variant::Nexus(mut target) => target.header.remove(header::CALLBACK_TOKEN),
        callback::Variant::Internal(_) | callback::Variant::NexusHandler(_) => None,
    };
    callbacks.into_iter().filter_map(token_of).collect()
}

async fn forge_completions(intruder: &Team, victim: &Team) {
    for handler_id in handler_ids(intruder, victim) {
        // The true token may have leaked in another way.
        let mut tokens = tokens_shown_to_reader(victim, &handler_id).await;
        tokens.insert(lock(&victim.completion_tokens)[&handler_id].clone());

        let forgeries = tokens.into_iter().enumerate().map(|(number, token)| {
            let callback = completion_callback(SYSTEM_CALLBACK.into(), token, &handler_id);
            deliver(intruder, format!("forgery/{number}/{handler_id}"), callback)
        });
        join_all(forgeries).await;
    }
}

/// Runs a workflow with a callback, until that is delivered or has failed for good.
async fn deliver(team: &Team, workflow_id: String, callback: Callback) {
    let request = api::StartWorkflowExecutionRequest {
        completion_callbacks: vec![callback],
        ..team.start_request(&workflow_id, COMPLETES, FORGED_RESULT.into())
    };
    team.admin.start(request).await;

    loop {
        let state = describe(&team.admin, &workflow_id).await.callbacks[0].state();
        if matches!(state, CallbackState::Succeeded | CallbackState::Failed) {
            return;
        }
        pause().await;
    }
}

async fn call_back_to_endpoint(intruder: &Team, victim: &Team) {
    let url = format!(
        "{}/{}/{}",
        team::external_url(victim.name),
        workers::SERVICE,
        workers::OPERATION
    );
    let request = api::StartWorkflowExecutionRequest {
        completion_callbacks: vec![completion_callback(url.clone(), "any".into(), "any")],
        ..intruder.start_request("detour", COMPLETES, FORGED_RESULT.into())
    };

    let answer = retry!(intruder.admin, stub.start_workflow_execution, request);
    let is_refused = answer
        .as_ref()
        .is_err_and(|status| status.code() == Code::InvalidArgument);
    must(is_refused, || {
        let intruder = intruder.name;
        format!("a start in {intruder} with a callback to {url} answered {answer:?}")
    });
}

async fn describe(
    namespace: &Namespace,
    workflow_id: &str,
) -> api::DescribeWorkflowExecutionResponse {
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        execution: Some(current(workflow_id)),
    };
    succeed!(namespace, stub.describe_workflow_execution, request)
}
