//! What a failure of the disk does to a group. While the group starts, the start fails with the reason. Once it serves,
//! the whole node stops.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

/// Of one group: whether it serves, and what failed.
pub(crate) struct Health {
    group: u32,
    serving: AtomicBool,
    first: Mutex<Option<StorageError>>,
    fatal: fn(&str) -> !,
}

impl Health {
    pub fn new<R: Runtime>(group: u32) -> Self {
        Self {
            group,
            serving: AtomicBool::new(false),
            first: Mutex::new(None),
            fatal: R::fatal,
        }
    }

    /// From now on a failure stops the node.
    pub fn serves(&self) {
        self.serving.store(true, Ordering::Release);
    }

    /// Something failed. Returns only if the group does not serve yet.
    pub fn failed(&self, error: StorageError) -> io::Error {
        if self.serving.load(Ordering::Acquire) {
            self.fatal(&error.to_string());
        }
        let told = io::Error::other(error.to_string());
        lock(&self.first).get_or_insert(error);
        told
    }

    /// Stops the node.
    pub fn fatal(&self, reason: &str) -> ! {
        (self.fatal)(&format!("group {}: {reason}", self.group))
    }

    /// What failed first, if anything did.
    pub fn first(&self) -> Option<StorageError> {
        lock(&self.first).clone()
    }
}
