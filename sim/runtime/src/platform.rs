//! What the simulator asks Linux about its own process. Other systems tell less, which changes no run.

use std::path::PathBuf;
use std::{fs, io};

/// CPU time that this process and its ended children have taken; 0 where that is unknown.
#[must_use]
pub fn cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace();

    // After the program's name, the 12th to 15th fields are the user and system times of the process and of its
    // children, in hundredths of a second.
    fields
        .skip(11)
        .take(4)
        .filter_map(|ticks| ticks.parse::<f64>().ok())
        .sum::<f64>()
        / 100.0
}

/// Returns a path that starts this program again. On Linux it stays valid when a build replaces the file.
///
/// # Errors
/// If the system does not know its path.
pub fn own_program() -> io::Result<PathBuf> {
    let running = PathBuf::from("/proc/self/exe");
    if running.exists() {
        Ok(running)
    } else {
        std::env::current_exe()
    }
}

/// The file with the scheduler's statistics of the calling thread, where the system has one.
pub(crate) fn thread_statistics_path() -> Option<PathBuf> {
    // The link is resolved here, since another thread reads the file.
    let thread = fs::canonicalize("/proc/thread-self").ok()?;
    Some(thread.join("schedstat"))
}
