//! Which release a machine runs, as far as feature levels go, and what its disk remembers of that.
//!
//! An older release is the same code that knows fewer levels: it refuses a directory and entries of a higher one, as a real one does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use mainstay_node::ReleaseRecord;

/// What a data directory remembers about releases.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReleaseFiles {
    locked: u32,
    held: bool,
}

/// The release of one machine.
#[derive(Debug)]
pub struct Release {
    /// The newest level that the installed binary knows.
    newest: AtomicU32,
    /// The level that its data directory is locked for; 0: there is none yet.
    locked: AtomicU32,
    held: AtomicBool,
    /// Whether the engine behaves differently than it did earlier in the run.
    has_changed: AtomicBool,
    /// A deliberate bug: nothing is locked.
    lies: bool,
}

impl Release {
    pub(crate) fn new(newest: u32, lies: bool) -> Arc<Self> {
        let (newest, locked, held) = (
            AtomicU32::new(newest),
            AtomicU32::new(0),
            AtomicBool::new(false),
        );
        Arc::new(Self {
            newest,
            locked,
            held,
            has_changed: AtomicBool::new(false),
            lies,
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
            locked: self.locked.load(Ordering::Relaxed),
            held: self.held.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn restore(&self, files: ReleaseFiles) {
        self.locked.store(files.locked, Ordering::Relaxed);
        self.held.store(files.held, Ordering::Relaxed);
    }

    /// The node has agreed to a cluster at this level.
    pub(crate) fn begin_with(&self, level: u32) {
        self.locked.fetch_max(level, Ordering::Relaxed);
    }

    /// The level of the data directory, if the installed release may open it.
    pub(crate) fn open(&self, level_if_new: u32) -> Result<u32, String> {
        let _new =
            self.locked
                .compare_exchange(0, level_if_new, Ordering::Relaxed, Ordering::Relaxed);
        let level = self.locked.load(Ordering::Relaxed);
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
        if !self.lies {
            self.locked.fetch_max(level, Ordering::Relaxed);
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
        self.held.load(Ordering::Relaxed)
    }

    fn postpone_upgrade(&self, held: bool) -> Result<(), String> {
        self.held.store(held, Ordering::Relaxed);
        Ok(())
    }
}
