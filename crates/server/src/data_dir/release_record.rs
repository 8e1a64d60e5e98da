//! The record of the releases that have run on a data directory: the file `release` beside `identity`.
//!
//! ```text
//! release = 0.1.1+2       the release that ran last, and the newest feature level that it knows
//! ran = 7200              for how many seconds it has run, without another release in between
//! lock = 1797717355…      the lock file's modification time after it took the lock, in nanoseconds
//! held = no               whether an operator has postponed the upgrade, so that a downgrade stays possible
//! inherited = no          whether the logs may end with entries that only another release has applied
//! ```
//!
//! Release 0.1.0 does not write this file. But it takes the lock as every release does, which changes the lock file's
//! modification time, so a run of it is noticed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mainstay_base::features;
use mainstay_node::ReleaseRecord;

use crate::data_dir::{IdentityFile, LockTimes, cannot, value_of, write_whole};

const FILE: &str = "release";

/// Identifies this binary by its version and its newest feature level.
///
/// The version alone does not tell binaries apart: between releases, a build with a new level has the version of
/// the last release. It must not inherit the time which that one has run, or it would raise the level at once.
fn this_binary() -> String {
    features::describe_binary(env!("CARGO_PKG_VERSION"), features::NEWEST)
}

/// The release record of one data directory.
#[derive(Debug)]
pub struct ReleaseFile {
    directory: PathBuf,
    identity: Arc<IdentityFile>,
    /// The lock file's modification time after this process took the lock.
    locked_at: u128,
    /// How long this release had run before this process.
    ran_before: Duration,
    opened_at: Instant,
    held: AtomicBool,
    inherited: AtomicBool,
}

impl ReleaseFile {
    /// Opens the record of a directory that this process has just locked, and writes this release into it.
    pub fn open(directory: &Path, identity: Arc<IdentityFile>, lock_times: LockTimes) -> Self {
        // If the file is missing or unreadable, the time that this release has run starts at zero.
        let text = std::fs::read_to_string(directory.join(FILE)).unwrap_or_default();
        let value = |name: &str| value_of(&text, name);

        // The recorded time counts only if this binary wrote it, and no other process has taken the lock since.
        let is_unbroken = value("release") == Some(&this_binary())
            && value("lock").and_then(|at| at.parse().ok()) == Some(lock_times.previous);
        let ran_seconds = value("ran")
            .and_then(|seconds| seconds.parse().ok())
            .filter(|_| is_unbroken);

        // `held` means that an operator has postponed the upgrade. `inherited` means that the logs may end with entries
        // which only another release has applied.
        let file = Self {
            directory: directory.to_path_buf(),
            identity,
            locked_at: lock_times.current,
            ran_before: Duration::from_secs(ran_seconds.unwrap_or_default()),
            opened_at: Instant::now(),
            held: AtomicBool::new(value("held") == Some("yes")),
            inherited: AtomicBool::new(!is_unbroken || value("inherited") == Some("yes")),
        };
        // This writes the file. A failure is only logged.
        file.remember();
        file
    }

    /// Persists the record. `held` is an argument so that a change takes effect only once it is durable.
    fn write(&self, held: bool) -> std::io::Result<()> {
        let yes_or_no = |value: bool| if value { "yes" } else { "no" };
        let ran = self.ran().as_secs();
        let lock = self.locked_at;
        let held = yes_or_no(held);
        let inherited = yes_or_no(self.is_inherited());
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
        self.ran_before + self.opened_at.elapsed()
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
