//! Fault injection for tests: breaks apply outside the engine, on one node. A release build does not read these variables.
//!
//! Each names a workflow id. The fault strikes when an entry adds a task for that workflow.

use std::env;
use std::thread;

use mainstay_base::failpoint::PANIC;

/// Apply panics, as a failed assertion in the handling of effects would.
const PANIC_VARIABLE: &str = "TEST_APPLY_PANIC";
/// Apply blocks its thread for ever, as a read from a failing disk would.
const HANG_VARIABLE: &str = "TEST_APPLY_HANG";

/// The failpoint, if a test has set one of the variables.
pub fn from_environment() -> Option<fn(&str)> {
    let is_wanted = [PANIC_VARIABLE, HANG_VARIABLE]
        .into_iter()
        .any(|name| env::var_os(name).is_some());

    (cfg!(debug_assertions) && is_wanted).then_some(strike)
}

/// Panics or hangs if one of the variables names this workflow.
fn strike(workflow_id: &str) {
    let is_named_by = |name| env::var(name).is_ok_and(|value| value == workflow_id);

    assert!(!is_named_by(PANIC_VARIABLE), "{PANIC}");
    while is_named_by(HANG_VARIABLE) {
        thread::park();
    }
}
