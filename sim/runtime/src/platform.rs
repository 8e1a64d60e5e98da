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
    // Behind the name: state is the first field, and the 12th to 15th are these times, in hundredths.
    fields
        .skip(11)
        .take(4)
        .filter_map(|ticks| ticks.parse::<f64>().ok())
        .sum::<f64>()
        / 100.0
}

/// On Linux the running program itself, which a build may have replaced on disk during a series.
///
/// # Errors
/// If the system does not know its path.
pub fn own_program() -> io::Result<PathBuf> {
    Some(PathBuf::from("/proc/self/exe"))
        .filter(|path| path.exists())
        .map_or_else(std::env::current_exe, Ok)
}

/// The file with the scheduler's statistics of the calling thread, where the system has one.
pub(crate) fn own_statistics() -> Option<PathBuf> {
    Some(
        fs::canonicalize("/proc/thread-self")
            .ok()?
            .join("schedstat"),
    )
}
