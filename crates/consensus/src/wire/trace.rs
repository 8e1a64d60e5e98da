//! The trace of a proposal, as its log entry carries it on the node that proposed it.
//!
//! It is in memory only, and it is emptied when the proposal ends: an entry that stays in memory keeps no span open,
//! and what happens to it later belongs to no trace. Where nobody exports traces there is nothing to carry.

use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use tracing::Span;

/// The target of spans that are traces.
pub(crate) const TARGET: &str = "mainstay::trace";

/// The span of a proposal. Most have none.
#[derive(Clone, Default)]
pub(crate) struct Trace(Option<Arc<Mutex<Option<Span>>>>);

/// Empties the trace when the proposal ends, in whatever way.
pub(crate) struct TraceGuard(Trace);

impl Trace {
    /// The span that is entered now, if it is one of a trace.
    pub fn current() -> (Self, TraceGuard) {
        let span = Span::current();
        let traced = span
            .metadata()
            .is_some_and(|metadata| metadata.target() == TARGET);
        let trace = Self(traced.then(|| Arc::new(Mutex::new(Some(span)))));
        (trace.clone(), TraceGuard(trace))
    }

    /// The proposal's span, if it has not ended.
    pub fn parent(&self) -> Option<Span> {
        lock(self.0.as_ref()?).clone()
    }
}

impl Drop for TraceGuard {
    fn drop(&mut self) {
        if let Some(held) = &self.0.0 {
            *lock(held) = None;
        }
    }
}

/// Entries are equal whatever their traces are.
impl PartialEq for Trace {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Trace {}
