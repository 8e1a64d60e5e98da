//! Puts together a workflow task completion that is too large for one message, at the leader of its shard.

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, FailWorkflowTask, InvalidInput, TaskToken};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskFailedRequest;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use prost::Message;

use crate::node::Node;
use crate::routing::{command_entry, limits};
use crate::state::completion_pages::Page;

/// Takes one page of a completion. Returns the whole completion if this is its last page.
///
/// # Errors
/// An earlier page is missing, or the completion has grown too large. In that case its workflow task is failed too.
pub(super) async fn receive<R: Runtime>(
    node: &Node<R>,
    token: &TaskToken,
    mut page: Page,
) -> Result<Option<Page>, Error> {
    let pages = &node.state().completion_pages;
    let key = token.encode_to_vec();
    let max = limits::of_namespace(node, &token.namespace_id, node.level().now())
        .worker_response_size_max();
    let identity = page.request.identity.clone();

    if page.request.intermediate_page {
        let size_so_far = pages.add(key.clone(), page, node.now());
        if size_so_far <= max {
            return Ok(None);
        }
    } else {
        // Pages count from 0, so the last one's number is how many came before it.
        let count = std::mem::take(&mut page.request.page_number);
        let earlier = pages.take(&key, count).ok_or(Error::CompletionPagesLost)?;
        let whole = joined(earlier, page);
        if whole.request.encoded_len() <= max {
            return Ok(Some(whole));
        }
    }

    // The completion is too large. Taking none of its pages discards them all.
    pages.take(&key, 0);
    let message = format!(
        "the completion of the workflow task has over {max} bytes, which is the limit (system.transactionSizeLimit)"
    );
    command_entry::run(node, fail_as_too_large(token, identity, message.clone())).await?;
    Err(Error::InvalidArgument(message))
}

/// The command that fails a workflow task because its completion is too large.
fn fail_as_too_large(token: &TaskToken, identity: String, message: String) -> Command {
    let request = RespondWorkflowTaskFailedRequest {
        cause: WorkflowTaskFailedCause::RequestTooLarge as i32,
        failure: Some(Failure {
            message,
            ..Failure::default()
        }),
        identity,
        ..RespondWorkflowTaskFailedRequest::default()
    };
    let op = Op::FailWorkflowTask(FailWorkflowTask {
        token: Some(token.clone()),
        request: Some(request),
    });
    Command {
        namespace_id: token.namespace_id.clone(),
        workflow_id: token.workflow_id.clone(),
        op: Some(op),
        ..Command::default()
    }
}

/// The whole completion: the commands, messages and invalid inputs of all pages in order, and everything else from the last page.
fn joined(mut earlier: Vec<Page>, mut last: Page) -> Page {
    let mut commands = Vec::new();
    let mut messages = Vec::new();
    let mut invalid_inputs = Vec::new();

    for page in earlier.iter_mut().chain([&mut last]) {
        // An invalid input names its command by the position in its own page.
        let offset = commands.len() as u32;
        for invalid in page.invalid_inputs.drain(..) {
            invalid_inputs.push(InvalidInput {
                command: offset + invalid.command,
                ..invalid
            });
        }
        commands.append(&mut page.request.commands);
        messages.append(&mut page.request.messages);
    }

    last.request.commands = commands;
    last.request.messages = messages;
    last.invalid_inputs = invalid_inputs;
    last
}
