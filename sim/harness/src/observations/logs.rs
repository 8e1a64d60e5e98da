//! Counts the messages that nodes log, and the spans of their traces.

use std::fmt;

use tracing::field::Field;
use tracing::span::{Attributes, Id};
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

struct Counter;

pub(super) fn observe() -> DefaultGuard {
    tracing::subscriber::set_default(tracing_subscriber::registry().with(Counter))
}

impl<S: Subscriber> Layer<S> for Counter {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let target = metadata.target();
        *metadata.level() <= Level::DEBUG && target.starts_with("mainstay") && !target.starts_with("mainstay_sim")
    }

    fn on_new_span(&self, span: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        super::count(&format!("span: {}", span.metadata().name()), 1);
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                super::count_event(&format!("{}: {value:?}", event.metadata().level()));
            }
        });
    }
}
