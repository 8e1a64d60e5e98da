//! Which workflow the injected engine panic has hit, so that clients and oracles can tell its effects from real bugs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_sim_runtime::trace;
use tonic::Status;

use crate::conventions::workflow_id;

thread_local! {
    /// The workflow that the bug has struck in this run. Each run has a thread of its own.
    static STRUCK: Cell<Option<u64>> = const { Cell::new(None) };
    /// For each workflow that a failed entry has named: until when it has waited for the verdict.
    static AWAITED_VERDICT: RefCell<BTreeMap<String, Duration>> = RefCell::default();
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

/// Notes that a workflow has waited for a verdict until now. An entry that fires timers or delivers messages names many
/// workflows, and they all wait if it fails for one.
pub(crate) fn note_wait_for_verdict(id: &str) {
    AWAITED_VERDICT.with_borrow_mut(|all| all.insert(id.into(), trace::now()));
}

/// Returns until when a workflow has waited for a verdict, if it ever has.
pub(crate) fn awaited_verdict_until(id: &str) -> Option<Duration> {
    AWAITED_VERDICT.with_borrow(|all| all.get(id).copied())
}

/// Whether an INTERNAL is the answer to a command that the bug has struck.
pub(crate) fn explains(status: &Status) -> bool {
    let said = "failed to apply this command and discarded it";
    STRUCK.get().is_some()
        && (status.message().contains(said)
            || String::from_utf8_lossy(status.details()).contains(said))
}
