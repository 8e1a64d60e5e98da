//! What a failure of the disk does to a group. While the group starts, the start fails with the reason. Once it serves,
//! the whole node stops.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

/// Handles the storage errors of one group.
pub(crate) struct Health {
    group: u32,
    serving: AtomicBool,
    /// The first error during the start. openraft passes on only its text.
    first_error: Mutex<Option<StorageError>>,
    fatal: fn(&str) -> !,
}

impl Health {
    pub fn new<R: Runtime>(group: u32) -> Self {
        Self {
            group,
            serving: AtomicBool::new(false),
            first_error: Mutex::new(None),
            fatal: R::fatal,
        }
    }

    /// Marks the group as started. From now on a storage error stops the node.
    pub fn serves(&self) {
        self.serving.store(true, Ordering::Release);
    }

    /// Reports a storage error. It stops the node if the group serves, and otherwise returns the error as openraft takes it.
    pub fn failed(&self, error: StorageError) -> io::Error {
        if self.serving.load(Ordering::Acquire) {
            self.fatal(&error.to_string());
        }

        let io_error = io::Error::other(error.to_string());
        lock(&self.first_error).get_or_insert(error);
        io_error
    }

    /// Stops the node.
    pub fn fatal(&self, reason: &str) -> ! {
        (self.fatal)(&format!("group {}: {reason}", self.group))
    }

    /// The first storage error during the start, if there was one.
    pub fn first(&self) -> Option<StorageError> {
        lock(&self.first_error).clone()
    }
}
