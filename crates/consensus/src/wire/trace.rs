//! The trace of a proposal, as its log entry carries it on the node that proposed it.
//!
//! It is in memory only, and it is emptied when the proposal ends: an entry that stays in memory keeps no span open,
//! and what happens to it later belongs to no trace. A node that exports no traces has nothing to carry.

use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use tracing::Span;

/// The tracing target of the spans that are exported as traces.
pub(crate) const TARGET: &str = "mainstay::trace";

/// The span of a proposal. Most have none.
#[derive(Clone, Default)]
pub(crate) struct Trace(Option<Arc<Mutex<Option<Span>>>>);

/// Empties the trace when the proposal ends, in whatever way.
pub(crate) struct TraceGuard(Trace);

impl Trace {
    /// Captures the current span, if it belongs to a trace. Keep the guard until the proposal has ended.
    pub fn current() -> (Self, TraceGuard) {
        let span = Span::current();
        let is_traced = span
            .metadata()
            .is_some_and(|metadata| metadata.target() == TARGET);

        let trace = Self(is_traced.then(|| Arc::new(Mutex::new(Some(span)))));
        (trace.clone(), TraceGuard(trace))
    }

    /// The proposal's span, if it has not ended.
    pub fn parent(&self) -> Option<Span> {
        lock(self.0.as_ref()?).clone()
    }
}

impl Drop for TraceGuard {
    fn drop(&mut self) {
        let Self(Trace(span)) = self;
        if let Some(span) = span {
            *lock(span) = None;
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
