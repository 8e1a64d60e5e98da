//! Rendering of a failure: its message, which opens to its stack trace, details and causes.

use mainstay_api::temporal::failure::v1::Failure;
use maud::{Markup, html};
use prost::Message;
use serde_json::Value;

use crate::json::{self, at, text};

/// How much of a message is shown before it is opened.
const HEADLINE_CHARS_MAX: usize = 300;
/// The kinds of failures whose own message, such as "Activity task failed", only introduces their cause.
const WRAPPERS: [&str; 4] = [
    "activityFailureInfo",
    "childWorkflowExecutionFailureInfo",
    "nexusOperationExecutionFailureInfo",
    "serverFailureInfo",
];

/// A failure as proto JSON, which is how events have it.
pub struct FailureView(pub Value);

impl FailureView {
    pub fn of(failure: &Failure) -> Self {
        Self(json::of(
            "temporal.api.failure.v1.Failure",
            &failure.encode_to_vec(),
        ))
    }

    pub fn is_timeout(&self) -> bool {
        !at(&self.0, &["timeoutFailureInfo"]).is_null()
    }

    /// Whether a Nexus request got no reply. Its message, "upstream timeout", does not say that.
    pub fn is_unanswered(&self) -> bool {
        text(&self.0, &["nexusHandlerFailureInfo", "type"]) == "UPSTREAM_TIMEOUT"
    }

    /// Renders the message in the colour of errors.
    pub fn markup(&self) -> Markup {
        html! { details { summary.bad { (headline(&self.0)) } (json::fields(&self.0)) } }
    }

    /// Renders the message of the error itself, inside any wrappers, behind its type. Without that, a message such as
    /// `'price'` says little.
    pub fn markup_with_type(&self) -> Markup {
        let is_wrapper = |failure: &Value| WRAPPERS.iter().any(|kind| failure.get(*kind).is_some());
        let error = chain(&self.0)
            .find(|failure| !is_wrapper(failure))
            .unwrap_or(&self.0);
        let error_type = text(error, &["applicationFailureInfo", "type"]);
        html! {
            details {
                summary { @if !error_type.is_empty() { b { (shortened(error_type)) } ": " } (headline(error)) }
                (json::fields(&self.0))
            }
        }
    }
}

/// A failure and its causes, the outermost first.
fn chain(failure: &Value) -> impl Iterator<Item = &Value> {
    std::iter::successors(Some(failure), |failure| failure.get("cause"))
}

/// The first message in the chain of causes. A Nexus handler's error often has its message only in its cause.
fn headline(failure: &Value) -> String {
    let message = chain(failure)
        .map(|failure| text(failure, &["message"]))
        .find(|message| !message.is_empty());
    shortened(message.unwrap_or("no message"))
}

fn shortened(message: &str) -> String {
    match message.char_indices().nth(HEADLINE_CHARS_MAX) {
        Some((end, _)) => format!("{} …", &message[..end]),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_headline_is_the_first_message_and_short() {
        let nested = FailureView(json!({ "cause": { "message": "closed" } }));
        assert_eq!(headline(&nested.0), "closed");

        let long = FailureView(json!({ "message": "ü".repeat(1_000) }));
        assert_eq!(headline(&long.0), "ü".repeat(HEADLINE_CHARS_MAX) + " …");
    }

    #[test]
    fn the_type_is_that_of_the_wrapped_error() {
        let error = json!({ "message": "declined", "applicationFailureInfo": { "type": "Card" } });
        let wrapped = FailureView(
            json!({ "message": "Activity task failed", "activityFailureInfo": {}, "cause": error }),
        );
        let page = wrapped.markup_with_type().into_string();
        assert!(
            page.contains("<summary><b>Card</b>: declined</summary>"),
            "{page}"
        );
    }
}
