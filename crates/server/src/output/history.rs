//! Prints a history as JSON, event by event, in the format of `temporal workflow show -o json`.
//!
//! The text is valid wherever the reading of the history fails, so that what was read can be used. It then has the events
//! before the failure and none after it, since a history with a gap would replay as another workflow.

use mainstay_http::Events;
use prost::bytes::Bytes;

use super::printable_json;

/// Why a history was not printed whole.
#[derive(Debug, thiserror::Error)]
pub enum HistoryPrintError {
    #[error("{reason}")]
    Descriptors { reason: String },
    #[error("the history ends early, since an event cannot be read: {reason}")]
    UnreadableEvent { reason: String },
}

/// Prints one history. Once it has begun, the caller must call [`Self::finish`], also after an error of its own.
pub struct HistoryPrinter<P> {
    print: P,
    descriptors: Events,
    /// Whether the open list of events has none yet.
    is_list_empty: bool,
    /// Whether the open list is `waiting`, which follows `events`.
    is_in_waiting: bool,
    failure: Option<HistoryPrintError>,
}

impl<P: FnMut(String)> HistoryPrinter<P> {
    /// Opens the list of events. `print` gets the text in pieces.
    pub fn begin(mut print: P) -> Result<Self, HistoryPrintError> {
        let descriptors =
            Events::new().map_err(|reason| HistoryPrintError::Descriptors { reason })?;

        print("{\"events\":[".into());
        Ok(Self {
            print,
            descriptors,
            is_list_empty: true,
            is_in_waiting: false,
            failure: None,
        })
    }

    /// Whether an event could not be read. No later one is printed.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Prints the next encoded event of the history.
    pub fn event(&mut self, event: Bytes) {
        if self.has_failed() {
            return;
        }

        match self.descriptors.json(event) {
            Ok(json) => {
                let separator = if self.is_list_empty { "\n" } else { ",\n" };
                let json = String::from_utf8_lossy(&json);
                (self.print)(format!("{separator}{}", printable_json(&json)));
                self.is_list_empty = false;
            }
            Err(reason) => self.failure = Some(HistoryPrintError::UnreadableEvent { reason }),
        }
    }

    /// Prints an event that is buffered behind a workflow task. These follow all events of the history.
    pub fn waiting_event(&mut self, event: Bytes) {
        if !self.is_in_waiting && !self.has_failed() {
            (self.print)("\n],\"waiting\":[".into());
            self.is_in_waiting = true;
            self.is_list_empty = true;
        }
        self.event(event);
    }

    /// Closes the text, with the name of the namespace if one is given. Fails if an event was left out.
    pub fn finish(mut self, namespace: Option<&str>) -> Result<(), HistoryPrintError> {
        (self.print)(match namespace {
            Some(name) => format!("\n],\"namespace\":{}}}\n", serde_json::Value::from(name)),
            None => "\n]}\n".into(),
        });
        self.failure.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::history::v1::HistoryEvent;
    use prost::Message;
    use serde_json::{Value, json};

    use super::*;

    /// Stands for an event that does not decode.
    const BAD: i64 = 0;

    /// Prints the events with these ids. Returns the parsed text, and whether the printer calls it whole.
    fn printed(events: &[i64], waiting: &[i64], namespace: Option<&str>) -> (Value, bool) {
        let encoded = |&event_id: &i64| match event_id {
            BAD => Bytes::from_static(b"\xff"),
            _ => {
                let event = HistoryEvent {
                    event_id,
                    ..HistoryEvent::default()
                };
                event.encode_to_vec().into()
            }
        };

        let mut text = String::new();
        let mut printer =
            HistoryPrinter::begin(|piece: String| text.push_str(&piece)).expect("begins");
        for id in events {
            printer.event(encoded(id));
        }
        for id in waiting {
            printer.waiting_event(encoded(id));
        }
        let is_whole = printer.finish(namespace).is_ok();

        (serde_json::from_str(&text).expect(&text), is_whole)
    }

    #[test]
    fn a_whole_history_has_both_lists_and_its_namespace() {
        let expected = json!({
            "events": [{"eventId": "1"}, {"eventId": "2"}],
            "waiting": [{"eventId": "3"}, {"eventId": "4"}],
            "namespace": "a\"b",
        });
        assert_eq!(printed(&[1, 2], &[3, 4], Some("a\"b")), (expected, true));
    }

    #[test]
    fn the_text_is_valid_and_has_no_gap_wherever_an_event_fails() {
        let first = json!([{"eventId": "1"}]);
        let cases: [(&[i64], &[i64], Value); 4] = [
            (&[BAD, 2], &[], json!({"events": []})),
            (&[1, BAD, 3], &[], json!({"events": first})),
            (&[1, BAD], &[3], json!({"events": first})),
            (&[1], &[BAD, 3], json!({"events": first, "waiting": []})),
        ];
        for (events, waiting, expected) in cases {
            assert_eq!(printed(events, waiting, None), (expected, false));
        }
    }
}
