//! Carries out the operation of the system endpoint. The frontend has validated its input.

use mainstay_api::log::command::Op;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{Command, NexusResult, reply::Reply};
use mainstay_api::record::NexusOperationRecord;
use mainstay_api::temporal::common::v1::Link;
use mainstay_api::temporal::failure::v1::{Failure, ServerFailureInfo, failure::FailureInfo};
use mainstay_engine::Error;
use mainstay_nexus::{result, system};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::command_entry;
use crate::service::Namespace;

/// Carries out a signal-with-start in the caller's namespace. `back` is the link to the caller. Every attempt has the operation's
/// request id, so the signal is delivered once.
pub(super) async fn call<R: Runtime>(
    node: &Node<R>,
    caller: &Namespace,
    record: NexusOperationRecord,
    back: Link,
) -> NexusResult {
    // An imported history can schedule this operation without a command. The call is retried, since the nodes may
    // differ while the setting is changed.
    if !node.config().nexus.settings.get().has_system_endpoint {
        return result(outcome_of(Error::Unavailable(system::DISABLED.into())));
    }

    let mut request =
        match system::read_input(&record.service, &record.operation, record.input.as_ref()) {
            Ok(request) => request,
            Err(why) => return result(outcome_of(Error::invalid(why))),
        };
    request.namespace.clone_from(&caller.name);
    request.request_id = record.request_id;
    request.links = vec![back];

    let command = Command {
        namespace_id: caller.id.clone(),
        workflow_id: request.workflow_id.clone(),
        op: Some(Op::SignalWithStart(request)),
        ..Command::default()
    };
    match command_entry::run(node, command)
        .await
        .map(|reply| reply.reply)
    {
        Ok(Some(Reply::SignalWithStart(mut response))) => {
            // The recorded responses of Temporal lack this field.
            response.first_execution_run_id.clear();
            let result = Some(Outcome::Completed(system::payload_of(&response)));
            NexusResult {
                result,
                links: response.signal_link.into_iter().collect(),
            }
        }
        Ok(_) => result(outcome_of(Error::Internal(
            "unexpected response to a signal with start".into(),
        ))),
        Err(error) => result(outcome_of(error)),
    }
}

/// An error as the outcome of an attempt. Errors that cannot go away fail the operation, under the name of Temporal's error type. All
/// others are retried.
fn outcome_of(error: Error) -> Outcome {
    let name = match error {
        Error::AlreadyStarted { .. } => Some("WorkflowExecutionAlreadyStarted"),
        Error::InvalidArgument(_) => Some("InvalidArgument"),
        Error::FailedPrecondition(_) => Some("FailedPrecondition"),
        Error::NotFound(_) | Error::NamespaceNotFound(_) => Some("NotFound"),
        Error::Unimplemented(_) => Some("Unimplemented"),
        _ => None,
    };

    let message = name.map_or_else(|| error.to_string(), |name| format!("{name}: {error}"));
    let failure_info = Some(FailureInfo::ServerFailureInfo(ServerFailureInfo {
        non_retryable: name.is_some(),
    }));
    let failure = Failure {
        message,
        failure_info,
        ..Failure::default()
    };
    if name.is_some() {
        Outcome::Failed(failure)
    } else {
        Outcome::Retryable(failure)
    }
}
