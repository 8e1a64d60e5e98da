//! What a data directory remembers about the releases that ran on it: the file `release` beside `identity`.
//!
//! ```text
//! release = 0.1.1+2       which one ran last, and the newest feature level that it knows
//! ran = 7200              for how many seconds, without another release in between
//! lock = 1797717355…      when that one took the lock, in nanoseconds
//! held = no               whether an operator keeps the way back to the release before
//! inherited = no          whether the logs may end with entries that only another release has applied
//! ```
//!
//! Release 0.1.0 does not know the file. But it takes the lock as every release does, and that changes the time of the
//! lock file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mainstay_base::features;
use mainstay_node::ReleaseRecord;

use crate::data_dir::{IdentityFile, cannot, value_of, write_whole};

const FILE: &str = "release";

/// The version alone does not tell binaries apart: between releases, a build with a new level has the version of
/// the last release. It must not inherit the time which that one has run, or it would raise the level at once.
fn this_binary() -> String {
    features::describe_binary(env!("CARGO_PKG_VERSION"), features::NEWEST)
}

/// The record of one data directory.
#[derive(Debug)]
pub struct ReleaseFile {
    directory: PathBuf,
    identity: Arc<IdentityFile>,
    /// When this process took the lock.
    lock: u128,
    /// How long this release had run before this process.
    before: Duration,
    begun: Instant,
    held: AtomicBool,
    inherited: AtomicBool,
}

impl ReleaseFile {
    /// Opens the record of a directory that this process has just locked: `before` and `now` are the times of its lock
    /// file.
    pub fn open(
        directory: &Path,
        identity: Arc<IdentityFile>,
        (before, now): (u128, u128),
    ) -> Self {
        // Without the file, or with one that cannot be read, the count begins anew.
        let text = std::fs::read_to_string(directory.join(FILE)).unwrap_or_default();
        let is_unbroken = value_of(&text, "release") == Some(&this_binary())
            && value_of(&text, "lock").and_then(|at| at.parse().ok()) == Some(before);
        let ran = value_of(&text, "ran")
            .and_then(|seconds| seconds.parse().ok())
            .filter(|_| is_unbroken);
        let file = Self {
            directory: directory.to_path_buf(),
            identity,
            lock: now,
            before: Duration::from_secs(ran.unwrap_or_default()),
            begun: Instant::now(),
            held: AtomicBool::new(value_of(&text, "held") == Some("yes")),
            inherited: AtomicBool::new(!is_unbroken || value_of(&text, "inherited") == Some("yes")),
        };
        file.remember();
        file
    }

    fn write(&self, held: bool) -> std::io::Result<()> {
        let (ran, lock, held) = (
            self.ran().as_secs(),
            self.lock,
            if held { "yes" } else { "no" },
        );
        let inherited = if self.is_inherited() { "yes" } else { "no" };
        let release = this_binary();
        let text = format!(
            "release = {release}\nran = {ran}\nlock = {lock}\nheld = {held}\ninherited = {inherited}\n"
        );
        write_whole(&self.directory, FILE, &text)
    }
}

impl ReleaseRecord for ReleaseFile {
    fn lock(&self, level: u32) -> Result<(), String> {
        self.identity
            .change(|identity| identity.level = identity.level.max(level))
            .map_err(|error| error.to_string())
    }

    fn ran(&self) -> Duration {
        self.before + self.begun.elapsed()
    }

    fn remember(&self) {
        if let Err(error) = self.write(self.is_upgrade_postponed()) {
            tracing::debug!(%error, "how long this release has run is not noted");
        }
    }

    fn is_inherited(&self) -> bool {
        self.inherited.load(Ordering::Acquire)
    }

    fn end_inheritance(&self) {
        self.inherited.store(false, Ordering::Release);
        self.remember();
    }

    fn is_upgrade_postponed(&self) -> bool {
        self.held.load(Ordering::Acquire)
    }

    fn postpone_upgrade(&self, held: bool) -> Result<(), String> {
        self.write(held)
            .map_err(|error| cannot("write to", &self.directory, error).to_string())?;
        self.held.store(held, Ordering::Release);
        Ok(())
    }
}
