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
    /// If it could not be written: a sentence for operators.
    fn lock(&self, level: u32) -> Result<(), String>;

    /// For how long this release has run on the directory, without another one in between.
    fn ran(&self) -> Duration;

    /// Saves the time of [`Self::ran`] for the next start. The write may be lost, and then the count begins anew.
    fn remember(&self);

    /// Whether an operator holds the level (`cluster upgrade --hold`), so that a rollback to the previous release stays possible.
    fn is_upgrade_postponed(&self) -> bool;

    /// Sets or ends that hold. Durable when it returns.
    ///
    /// # Errors
    /// If it could not be written: a sentence for operators.
    fn postpone_upgrade(&self, held: bool) -> Result<(), String>;

    /// Whether the logs may end with entries that another release has applied, and this one has not.
    fn is_inherited(&self) -> bool {
        false
    }

    /// Records that this release has applied the inherited entries.
    fn end_inheritance(&self) {}
}

/// What a node knows about feature levels.
#[derive(Debug)]
pub struct FeatureLevel {
    /// The release of this binary.
    release: &'static str,
    /// The newest level that this binary knows.
    newest: u32,
    /// The level that counts as long as the metadata group's state names none.
    initial: AtomicU32,
    /// The level in force, as the metadata group's entries say; 0 as long as there are none. It never falls.
    in_force: AtomicU32,
    /// The highest level that older releases are locked out for.
    locked: AtomicU32,
    record: Arc<dyn ReleaseRecord>,
}

impl FeatureLevel {
    /// `release` is that of this binary, and `newest` the newest level that it knows. `initial` is the level of a data
    /// directory that holds no state yet; the metadata group's state overrides it.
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
            in_force: AtomicU32::new(0),
            locked: AtomicU32::new(initial),
            record,
        }
    }

    /// The level of a node without a data directory, which knows the levels up to `newest` and begins at that one.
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
        match self.in_force.load(Ordering::Acquire) {
            0 => self.initial.load(Ordering::Acquire),
            level => level,
        }
    }

    /// Notes the level at which this node has founded or joined a cluster, before it has any of its state.
    pub(crate) fn begin_with(&self, level: u32) {
        self.initial.fetch_max(level, Ordering::AcqRel);
        self.locked.fetch_max(level, Ordering::AcqRel);
    }

    /// The level that a node's release must know to join from now on. It is above the one in force while that is about
    /// to rise.
    #[must_use]
    pub fn required(&self) -> u32 {
        self.locked.load(Ordering::Acquire).max(self.now())
    }

    /// Locks out releases that do not know a level. Blocks.
    ///
    /// # Errors
    /// If the level is unknown here, or could not be written: a sentence for operators.
    pub(crate) fn lock(&self, level: u32) -> Result<(), String> {
        if level > self.newest {
            return Err(format!("this release does not know feature level {level}"));
        }

        // Memory comes first, so that no node with an older release can join during the write.
        self.locked.fetch_max(level, Ordering::AcqRel);
        self.record.lock(level)
    }

    /// What the data directory remembers about releases.
    #[must_use]
    pub fn record(&self) -> &Arc<dyn ReleaseRecord> {
        &self.record
    }

    /// Notes the level in force, as read from the metadata group's state. A level below an earlier one is ignored.
    pub(crate) fn learn(&self, level: u32) {
        self.in_force.fetch_max(level, Ordering::AcqRel);
    }
}

impl Default for FeatureLevel {
    /// The level of a node without a data directory, at the newest level from the beginning.
    fn default() -> Self {
        Self::knowing(features::NEWEST)
    }
}

/// The record of a node without a data directory: nothing outlives the process.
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
