//! Fault injection for tests: makes the engine panic for one workflow id, as a bug in it would.

use std::sync::{Arc, Mutex};

use crate::sync::lock;

/// The message of an injected panic.
pub const PANIC: &str = "the failpoint of a test";

/// The workflow id to panic for; none by default. All clones share it, so a test can set it in a running node.
#[derive(Clone, Debug, Default)]
pub struct Failpoint(Arc<Mutex<Option<String>>>);

impl Failpoint {
    /// Sets the workflow id to panic for. None turns the failpoint off.
    pub fn set(&self, workflow_id: Option<String>) {
        *lock(&self.0) = workflow_id;
    }

    /// The workflow id, if it is set.
    #[must_use]
    pub fn get(&self) -> Option<String> {
        lock(&self.0).clone()
    }
}
