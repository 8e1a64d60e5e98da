//! The commands of a history's last workflow task. No event says how many there are, so a file that was cut among them
//! looks like a whole one.

use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_histories::{History, is_closing_command};
use prost::Message;

/// Returns the id of the last `WorkflowTaskCompleted` event, if only events of its commands follow it. Any other event
/// after them, or a command that closes the run, shows that they are complete.
pub fn unconfirmed(events: &[impl AsRef<[u8]>]) -> Option<usize> {
    let may_have_more = |kind| History::is_of_command(kind) && !is_closing_command(kind);

    let decoded = events
        .iter()
        .rev()
        .map_while(|event| HistoryEvent::decode(event.as_ref()).ok());
    let (commands_after, event) = decoded
        .enumerate()
        .find(|(_, event)| !may_have_more(event.event_type()))?;

    // The checks of the import refuse a history whose ids are not its positions.
    (event.event_type() == EventType::WorkflowTaskCompleted).then(|| events.len() - commands_after)
}
