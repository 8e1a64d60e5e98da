//! Which workflow the injected engine panic has hit, so that clients and oracles can tell its effects from real bugs.

use std::cell::Cell;

use tonic::Status;

use crate::conventions::workflow_id;

thread_local! {
    /// The workflow that the bug has struck in this run. Each run has a thread of its own.
    static STRUCK: Cell<Option<u64>> = const { Cell::new(None) };
}

pub(crate) fn record(workflow: u64) {
    STRUCK.set(Some(workflow));
}

pub(crate) fn was_injected() -> bool {
    STRUCK.get().is_some()
}

pub(crate) fn has_struck(id: &str) -> bool {
    STRUCK
        .get()
        .is_some_and(|workflow| workflow_id(workflow) == id)
}

/// Whether an INTERNAL is the answer to a command that the bug has struck.
pub(crate) fn explains(status: &Status) -> bool {
    let said = "failed to apply this command and discarded it";
    STRUCK.get().is_some()
        && (status.message().contains(said)
            || String::from_utf8_lossy(status.details()).contains(said))
}
