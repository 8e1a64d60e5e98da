//! Gives descriptions and histories one form, whatever the settings of the server that has sent them. `Server::call` applies
//! this to every response, so the copy of a run and the comparison of `--finish` see the same events.

use std::future::{Ready, ready};

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkflowExecutionResponse, GetWorkflowExecutionHistoryResponse,
};
use prost::Message;

use crate::server::Server;
use crate::{Result, scheduler_callbacks};

/// Decodes only the type of a `HistoryEvent`, and skips its attributes.
#[derive(Message)]
struct TypeOfEvent {
    #[prost(int32, tag = "3")]
    event_type: i32,
}

pub(crate) fn description(
    _: &Server,
    mut description: DescribeWorkflowExecutionResponse,
) -> Ready<Result<DescribeWorkflowExecutionResponse>> {
    scheduler_callbacks::remove_from_description(&mut description);
    ready(Ok(description))
}

pub(crate) async fn history(
    server: &Server,
    mut page: GetWorkflowExecutionHistoryResponse,
) -> Result<GetWorkflowExecutionHistoryResponse> {
    let batches = std::mem::take(&mut page.raw_history);
    let events = &mut page.history.get_or_insert_default().events;
    events.extend(server.events_of_batches(batches).await?);

    for encoded in events {
        if may_have_callbacks(encoded)
            && let Ok(mut event) = HistoryEvent::decode(encoded.clone())
            && scheduler_callbacks::remove_from_event(&mut event)
        {
            *encoded = event.encode_to_vec().into();
        }
    }
    Ok(page)
}

fn may_have_callbacks(event: &Bytes) -> bool {
    let types = [
        EventType::WorkflowExecutionStarted as i32,
        EventType::WorkflowExecutionOptionsUpdated as i32,
    ];
    TypeOfEvent::decode(event.clone()).is_ok_and(|decoded| types.contains(&decoded.event_type))
}
