//! Which release a machine runs, as far as feature levels go, and what its disk remembers of that.
//!
//! An older release is the same code that knows fewer levels: it refuses a directory and entries of a higher one, as a
//! real one does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use mainstay_node::ReleaseRecord;

/// What a data directory remembers about releases.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReleaseFiles {
    locked_level: u32,
    is_upgrade_postponed: bool,
}

/// The release of one machine.
#[derive(Debug)]
pub struct Release {
    /// The newest level that the installed binary knows.
    newest: AtomicU32,
    /// The feature level that its data directory is locked for, or 0 for a new directory.
    locked_level: AtomicU32,
    is_upgrade_postponed: AtomicBool,
    /// Whether the engine behaves differently than it did earlier in the run.
    has_changed: AtomicBool,
    /// A deliberate bug: nothing is locked.
    forgets_locks: bool,
}

impl Release {
    pub(crate) fn new(newest: u32, forgets_locks: bool) -> Arc<Self> {
        Arc::new(Self {
            newest: AtomicU32::new(newest),
            locked_level: AtomicU32::new(0),
            is_upgrade_postponed: AtomicBool::new(false),
            has_changed: AtomicBool::new(false),
            forgets_locks,
        })
    }

    pub(crate) fn newest(&self) -> u32 {
        self.newest.load(Ordering::Relaxed)
    }

    pub(crate) fn install(&self, newest: u32) {
        self.newest.store(newest, Ordering::Relaxed);
    }

    pub(crate) fn change_engine(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn save(&self) -> ReleaseFiles {
        ReleaseFiles {
            locked_level: self.locked_level.load(Ordering::Relaxed),
            is_upgrade_postponed: self.is_upgrade_postponed.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn restore(&self, files: ReleaseFiles) {
        self.locked_level
            .store(files.locked_level, Ordering::Relaxed);
        self.is_upgrade_postponed
            .store(files.is_upgrade_postponed, Ordering::Relaxed);
    }

    /// Locks the directory for the level of the cluster that the node has agreed to.
    pub(crate) fn begin_with(&self, level: u32) {
        self.locked_level.fetch_max(level, Ordering::Relaxed);
    }

    /// Returns the level of the data directory, or an error if the installed release is too old for it. A new directory
    /// gets `level_if_new`.
    pub(crate) fn open(&self, level_if_new: u32) -> Result<u32, String> {
        let _new = self.locked_level.compare_exchange(
            0,
            level_if_new,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );

        let level = self.locked_level.load(Ordering::Relaxed);
        if level > self.newest() {
            return Err(format!(
                "the directory is at feature level {level}, and this release knows up to {}",
                self.newest()
            ));
        }
        Ok(level)
    }
}

impl ReleaseRecord for Release {
    fn lock(&self, level: u32) -> Result<(), String> {
        if !self.forgets_locks {
            self.locked_level.fetch_max(level, Ordering::Relaxed);
        }
        Ok(())
    }

    fn ran(&self) -> Duration {
        Duration::ZERO
    }

    fn remember(&self) {}

    fn is_inherited(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    fn is_upgrade_postponed(&self) -> bool {
        self.is_upgrade_postponed.load(Ordering::Relaxed)
    }

    fn postpone_upgrade(&self, is_upgrade_postponed: bool) -> Result<(), String> {
        self.is_upgrade_postponed
            .store(is_upgrade_postponed, Ordering::Relaxed);
        Ok(())
    }
}
