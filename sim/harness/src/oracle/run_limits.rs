//! No history holds more than the limits of its namespace allow, on whichever way its events came in.
//!
//! The evidence is the history alone, so this holds only where the limits never change. It leaves out what a history
//! cannot show: how many items were pending at once, since buffered events are written late.

use mainstay_api::temporal::common::v1::Memo;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::RunLimits;
use prost::Message;

/// Returns the first limit that a history exceeds.
pub(crate) fn check(events: &[HistoryEvent], limits: RunLimits) -> Result<(), String> {
    let mut signal_count = 0;
    for event in events {
        let Some(attributes) = &event.attributes else {
            continue;
        };
        if matches!(
            attributes,
            Event::WorkflowExecutionSignaledEventAttributes(_)
        ) {
            signal_count += 1;
        }

        let name_length = name_in(attributes).map_or(0, str::len);
        let memo_size = memo_in(attributes).map_or(0, Message::encoded_len);
        for (what, amount, limit) in [
            ("signals", signal_count, limits.signals),
            ("bytes in a name", name_length, limits.id_length),
            ("bytes of memo", memo_size, limits.memo_size),
        ] {
            if amount > limit as usize {
                let id = event.event_id;
                return Err(format!(
                    "at event {id} it has {amount} {what}, and the limit is {limit}"
                ));
            }
        }
    }
    Ok(())
}

/// The id or name that an event introduces.
fn name_in(attributes: &Event) -> Option<&str> {
    let name = match attributes {
        Event::WorkflowExecutionStartedEventAttributes(event) => &event.workflow_id,
        Event::WorkflowExecutionSignaledEventAttributes(event) => &event.signal_name,
        Event::ActivityTaskScheduledEventAttributes(event) => &event.activity_id,
        Event::TimerStartedEventAttributes(event) => &event.timer_id,
        Event::MarkerRecordedEventAttributes(event) => &event.marker_name,
        Event::StartChildWorkflowExecutionInitiatedEventAttributes(event) => &event.workflow_id,
        _ => return None,
    };
    Some(name)
}

/// The memo that an event gives to a new run.
fn memo_in(attributes: &Event) -> Option<&Memo> {
    match attributes {
        Event::WorkflowExecutionStartedEventAttributes(event) => event.memo.as_ref(),
        Event::WorkflowExecutionContinuedAsNewEventAttributes(event) => event.memo.as_ref(),
        Event::StartChildWorkflowExecutionInitiatedEventAttributes(event) => event.memo.as_ref(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::history::v1::WorkflowExecutionSignaledEventAttributes as Signaled;

    use super::*;

    fn signal(name: &str) -> HistoryEvent {
        let signaled = Signaled {
            signal_name: name.into(),
            ..Signaled::default()
        };
        HistoryEvent {
            attributes: Some(Event::WorkflowExecutionSignaledEventAttributes(signaled)),
            ..HistoryEvent::default()
        }
    }

    #[test]
    fn a_history_may_reach_a_limit_but_not_exceed_it() {
        let limits = RunLimits {
            signals: 2,
            id_length: 2,
            ..RunLimits::default()
        };
        assert_eq!(check(&[signal("ab"), signal("é")], limits), Ok(()));

        let too_many = check(&[signal("a"), signal("b"), signal("c")], limits);
        assert!(too_many.is_err_and(|why| why.contains("3 signals")));
        let too_long = check(&[signal("aé")], limits);
        assert!(too_long.is_err_and(|why| why.contains("3 bytes in a name")));
    }
}
