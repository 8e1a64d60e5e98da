//! The feature level in force, as this node knows it, and what its disk remembers about the release that runs here.
//!
//! Entries are stamped with the level in force, and other nodes are sent nothing that it does not have.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use mainstay_base::features;

/// What a data directory remembers about releases. Its methods may block.
pub trait ReleaseRecord: Debug + Send + Sync {
    /// Locks out releases that do not know a level. Durable when it returns.
    ///
    /// # Errors
    /// A sentence: it could not be written.
    fn lock(&self, level: u32) -> Result<(), String>;

    /// For how long this release has run on the directory, without another one in between.
    fn ran(&self) -> Duration;

    /// Keeps what [`Self::ran`] says for the next start. It may be lost: then the count begins anew.
    fn remember(&self);

    /// Whether an operator keeps the way back to the release before.
    fn is_upgrade_postponed(&self) -> bool;

    /// Sets that. Durable when it returns.
    ///
    /// # Errors
    /// A sentence: it could not be written.
    fn postpone_upgrade(&self, held: bool) -> Result<(), String>;

    /// Whether the logs may end with entries that another release has applied, and this one has not.
    fn is_inherited(&self) -> bool {
        false
    }

    /// This release has applied them.
    fn end_inheritance(&self) {}
}

/// What a node knows about feature levels.
#[derive(Debug)]
pub struct FeatureLevel {
    release: &'static str,
    newest: u32,
    /// The level of a directory without state.
    initial: AtomicU32,
    /// The level in force, as the metadata group's entries say; 0 as long as there are none. It never falls.
    told: AtomicU32,
    /// The highest level that older releases are locked out for.
    locked: AtomicU32,
    record: Arc<dyn ReleaseRecord>,
}

impl FeatureLevel {
    /// `release` and `newest`: what this binary is and knows. `initial`: the level of a data directory that holds no state yet; what holds one knows better.
    #[must_use]
    pub fn new(
        release: &'static str,
        newest: u32,
        initial: u32,
        record: Arc<dyn ReleaseRecord>,
    ) -> Self {
        let initial = initial.max(features::FIRST);
        Self {
            release,
            newest,
            initial: AtomicU32::new(initial),
            told: AtomicU32::new(0),
            locked: AtomicU32::new(initial),
            record,
        }
    }

    /// Of a node without a data directory, which knows the levels up to this one and is at it from the beginning.
    #[must_use]
    pub fn knowing(newest: u32) -> Self {
        let record = Arc::new(Forgetful::default());
        Self::new(env!("CARGO_PKG_VERSION"), newest, newest, record)
    }

    /// How this binary describes itself to other nodes.
    #[must_use]
    pub fn binary(&self) -> String {
        features::describe_binary(self.release, self.newest)
    }

    /// The newest level that this binary knows.
    #[must_use]
    pub fn newest(&self) -> u32 {
        self.newest
    }

    /// The level in force.
    #[must_use]
    pub fn now(&self) -> u32 {
        match self.told.load(Ordering::Acquire) {
            0 => self.initial.load(Ordering::Acquire),
            told => told,
        }
    }

    /// A cluster was founded, or joined, at this level. Its state is not here yet.
    pub(crate) fn begin_with(&self, level: u32) {
        self.initial.fetch_max(level, Ordering::AcqRel);
        self.locked.fetch_max(level, Ordering::AcqRel);
    }

    /// What a node must know that joins from now on: a higher level may be about to rise.
    #[must_use]
    pub fn required(&self) -> u32 {
        self.locked.load(Ordering::Acquire).max(self.now())
    }

    /// Locks out releases that do not know a level. Blocks.
    ///
    /// # Errors
    /// A sentence: the level is unknown here, or could not be written.
    pub(crate) fn lock(&self, level: u32) -> Result<(), String> {
        if level > self.newest {
            return Err(format!("this release does not know feature level {level}"));
        }
        // First: nobody may join with less while it is written.
        self.locked.fetch_max(level, Ordering::AcqRel);
        self.record.lock(level)
    }

    /// What the disk remembers.
    #[must_use]
    pub fn record(&self) -> &Arc<dyn ReleaseRecord> {
        &self.record
    }

    /// The state of the metadata group says which level is in force.
    pub(crate) fn learn(&self, level: u32) {
        self.told.fetch_max(level, Ordering::AcqRel);
    }
}

impl Default for FeatureLevel {
    /// Of a node without a data directory, at the newest level from the beginning.
    fn default() -> Self {
        Self::knowing(features::NEWEST)
    }
}

/// For nodes without a data directory: nothing outlives the process.
#[derive(Debug, Default)]
struct Forgetful {
    held: AtomicBool,
}

impl ReleaseRecord for Forgetful {
    fn lock(&self, _level: u32) -> Result<(), String> {
        Ok(())
    }

    fn ran(&self) -> Duration {
        Duration::ZERO
    }

    fn remember(&self) {}

    fn is_upgrade_postponed(&self) -> bool {
        self.held.load(Ordering::Acquire)
    }

    fn postpone_upgrade(&self, held: bool) -> Result<(), String> {
        self.held.store(held, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_knows_better_than_the_directory() {
        let level = FeatureLevel::new("0.1.1", 2, 2, Arc::new(Forgetful::default()));
        assert_eq!(level.now(), 2, "a new directory");
        // Its directory is locked, and the level has not risen yet.
        level.learn(1);
        assert_eq!((level.now(), level.required()), (1, 2));
        level.learn(2);
        level.learn(1);
        assert_eq!(
            level.now(),
            2,
            "what was read before the level rose is told late"
        );
    }
}
