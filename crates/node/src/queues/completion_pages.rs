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

/// The whole completion, if this is its last page.
pub(super) async fn receive<R: Runtime>(
    node: &Node<R>,
    token: &TaskToken,
    mut page: Page,
) -> Result<Option<Page>, Error> {
    let (pages, key) = (&node.state().completion_pages, token.encode_to_vec());
    let max = limits::of_namespace(node, &token.namespace_id, node.level().now())
        .worker_response_size_max();
    let identity = page.request.identity.clone();
    let (size, whole) = if page.request.intermediate_page {
        (pages.add(key.clone(), page, node.now()), None)
    } else {
        let count = std::mem::take(&mut page.request.page_number);
        let earlier = pages.take(&key, count).ok_or(Error::CompletionPagesLost)?;
        let whole = joined(earlier, page);
        (whole.request.encoded_len(), Some(whole))
    };
    if size <= max {
        return Ok(whole);
    }
    pages.take(&key, 0);
    let message = format!(
        "the completion of the workflow task has over {max} bytes, which is the limit (system.transactionSizeLimit)"
    );
    let request = RespondWorkflowTaskFailedRequest {
        cause: WorkflowTaskFailedCause::RequestTooLarge as i32,
        failure: Some(Failure {
            message: message.clone(),
            ..Failure::default()
        }),
        identity,
        ..RespondWorkflowTaskFailedRequest::default()
    };
    let op = Some(Op::FailWorkflowTask(FailWorkflowTask {
        token: Some(token.clone()),
        request: Some(request),
    }));
    let command = Command {
        namespace_id: token.namespace_id.clone(),
        workflow_id: token.workflow_id.clone(),
        op,
        ..Command::default()
    };
    command_entry::run(node, command).await?;
    Err(Error::InvalidArgument(message))
}

/// The last page has all but the earlier commands and messages.
fn joined(earlier: Vec<Page>, mut last: Page) -> Page {
    let (mut commands, mut messages, mut invalid_inputs) = (Vec::new(), Vec::new(), Vec::new());
    let mut append = |page: &mut Page| {
        let first = commands.len() as u32;
        invalid_inputs.extend(page.invalid_inputs.drain(..).map(|it| InvalidInput {
            command: first + it.command,
            ..it
        }));
        commands.append(&mut page.request.commands);
        messages.append(&mut page.request.messages);
    };
    earlier.into_iter().for_each(|mut page| append(&mut page));
    append(&mut last);
    (
        last.request.commands,
        last.request.messages,
        last.invalid_inputs,
    ) = (commands, messages, invalid_inputs);
    last
}
