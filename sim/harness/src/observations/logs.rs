//! Counts the messages that nodes log, their causes and numbers, and the spans of their traces.

use std::fmt;

use mainstay_sim_runtime::{marks, trace};
use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// So many letters of a message say which one a field belongs to.
const ABOUT_LENGTH: usize = 24;
/// Fields whose texts are counted. The others name workflows and nodes.
const CAUSES: [&str; 3] = ["error", "reason", "cause"];

struct Counter;

pub(super) fn observe() -> DefaultGuard {
    tracing::subscriber::set_default(tracing_subscriber::registry().with(Counter))
}

impl<S: Subscriber> Layer<S> for Counter {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let target = metadata.target();
        *metadata.level() <= Level::DEBUG
            && target.starts_with("mainstay")
            && !target.starts_with("mainstay_sim")
    }

    fn on_new_span(&self, span: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        super::count(&format!("span: {}", span.metadata().name()), 1);
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (mut message, mut fields) = (String::new(), Vec::new());
        event.record(
            &mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
                "message" => message = format!("{value:?}"),
                name => fields.push((name, format!("{value:?}"))),
            },
        );
        let level = event.metadata().level();
        trace::event(format!(
            "log of {}: {level}: {message} {fields:?}",
            marks::machine()
        ));
        super::count_event(&format!("{level}: {message}"));
        // Without the first letter, so that a search for the message counts it once.
        let about: String = message.chars().skip(1).take(ABOUT_LENGTH).collect();
        for (name, value) in fields {
            match value.parse::<u32>() {
                Ok(number) => super::count(&format!("sum of {name} in …{about}"), number.into()),
                Err(_) if CAUSES.contains(&name) => {
                    super::count(&format!("{name} in …{about}: {value}"), 1)
                }
                Err(_) => {}
            }
        }
    }
}
