//! The input field of signals, updates, queries, new workflows and schedules, and the payloads that a form's input
//! becomes.
//!
//! With a codec server, the text must not leave the browser unencoded. So the field has no name, and no browser sends
//! it: `codec.js` has the text encoded and puts the result into a hidden field.

use mainstay_api::temporal::common::v1::Payloads;
use maud::{Markup, html};
use prost::Message;

use crate::problem::Problem;
use crate::{json, payload};

const PAYLOADS: &str = "temporal.api.common.v1.Payloads";
const LABEL: &str = "Input, as JSON; other text is sent as a string";

/// The input that a user entered in a form, as plain text or encoded by a codec server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Input<'a> {
    /// The browser's codec server; empty for none.
    pub codec: &'a str,
    /// The form field `input`: what was typed.
    pub text: &'a str,
    /// The form field `encoded`: the codec server's answer, in proto JSON.
    pub encoded: &'a str,
}

impl Input<'_> {
    /// The payloads to send; `None` if there is no input.
    ///
    /// Plain text is rejected if there is a codec server: the form may have been opened before that was configured.
    pub fn payloads(self) -> Result<Option<Payloads>, Problem> {
        if !self.codec.is_empty() && !self.text.trim().is_empty() {
            return Err(Problem::invalid(format!(
                "Input: it was not encoded by the codec server {}. Open the form again, with JavaScript enabled.",
                self.codec
            )));
        }
        if self.encoded.is_empty() {
            return Ok(payload::typed(self.text));
        }

        let payloads: Payloads = json::parse(PAYLOADS, self.encoded).map_err(|error| {
            Problem::invalid(format!(
                "Input: the codec server's answer is not a list of payloads: {error}"
            ))
        })?;
        Ok(Some(payloads).filter(|payloads| !payloads.payloads.is_empty()))
    }

    /// Renders the form field, filled in with this input.
    pub fn field(self, rows: u8) -> Markup {
        // Browsers drop the first line end of a text area.
        html! {
            @if self.codec.is_empty() {
                label { (LABEL) textarea.mono name="input" rows=(rows) spellcheck="false" { "\n" (self.text) } }
            } @else {
                div data-encode {
                    label { (LABEL) textarea.mono rows=(rows) spellcheck="false" autocomplete="off" disabled { "\n" (self.text) } }
                    input type="hidden" name="encoded" value=(self.encoded);
                    p.muted { "Entering input needs JavaScript, because the codec server must encode it." }
                    p.refusal role="alert" hidden {}
                }
            }
        }
    }
}

/// Converts payloads to the proto JSON that the form field `encoded` holds.
pub fn encoded(payloads: &Payloads) -> String {
    json::of(PAYLOADS, &payloads.encode_to_vec()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODEC: &str = "http://localhost:8081";

    #[test]
    fn plain_text_is_refused_with_a_codec_server() {
        let plain = Input {
            text: "4111",
            ..Input::default()
        };
        assert_eq!(plain.payloads(), Ok(payload::typed("4111")));
        assert!(
            Input {
                codec: CODEC,
                ..plain
            }
            .payloads()
            .unwrap_err()
            .message
            .contains("not encoded")
        );
        assert_eq!(
            Input {
                codec: CODEC,
                ..Input::default()
            }
            .payloads(),
            Ok(None)
        );
    }

    #[test]
    fn encoded_payloads_are_sent_as_they_are() {
        let of = |encoded: &str| {
            Input {
                codec: CODEC,
                text: "",
                encoded,
            }
            .payloads()
        };
        let payloads = payload::typed("[1]").unwrap();
        assert_eq!(of(&encoded(&payloads)), Ok(Some(payloads)));
        assert_eq!(of(r#"{"payloads": []}"#), Ok(None));
        for wrong in [
            "4111",
            r#"{"payloads": [{"data": "?"}]}"#,
            r#"{"payloads": [{"text": "a"}]}"#,
            "{} {}",
        ] {
            assert!(
                of(wrong)
                    .unwrap_err()
                    .message
                    .contains("not a list of payloads"),
                "{wrong}"
            );
        }
    }
}
