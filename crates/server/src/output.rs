//! Printing for commands. The reader of a pipe may exit early, as `head` does. `println!` would then panic; these
//! functions drop the output, and the command continues.

mod history;
mod json;

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::time::{Duration, Instant};

use crate::FAILED;
use crate::global_flags::Global;
pub use history::{HistoryPrintError, HistoryPrinter};
pub use json::to_json;
pub use mainstay_base::escape::{
    is_unprintable, printable, printable_json, printable_lines, printable_record,
};

/// How often a long command reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The value of `-o` is not a known format.
#[derive(Debug, thiserror::Error)]
#[error("-o {0} is not table or json")]
pub struct UnknownFormat(String);

/// Whether `-o json` was given.
pub fn wants_json(global: &Global) -> Result<bool, UnknownFormat> {
    match global.ignored.output.as_deref() {
        None | Some("table" | "text") => Ok(false),
        Some("json") => Ok(true),
        Some(other) => Err(UnknownFormat(other.to_owned())),
    }
}

/// Writes a text to stdout, for a caller that handles a failure itself.
pub fn write(text: impl Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    write!(out, "{text}")?;
    out.flush()
}

/// Prints a text on stdout. Any failure but a closed pipe, such as a full disk, ends the process with an error: the
/// text may be an API key that is shown only once.
pub fn print(text: impl Display) {
    if let Err(error) = write(text)
        && error.kind() != ErrorKind::BrokenPipe
    {
        tell(format_args!(
            "mainstay: the output cannot be written: {error}"
        ));
        std::process::exit(i32::from(FAILED));
    }
}

/// Prints a line on stdout.
pub fn say(line: impl Display) {
    print(format_args!("{line}\n"));
}

/// Prints a line on stderr. Control characters are escaped, since errors quote text from users and servers.
pub fn tell(line: impl Display) {
    let _unread = writeln!(io::stderr(), "{}", printable_lines(&line.to_string()));
}

/// Reports the progress of a long command on stderr, at most once in [`PROGRESS_INTERVAL`].
pub struct Progress {
    last_report: Instant,
}

impl Progress {
    pub fn new() -> Self {
        Self {
            last_report: Instant::now(),
        }
    }

    /// Prints the line that `describe` returns, if a report is due.
    pub fn tell(&mut self, describe: impl FnOnce() -> String) {
        if self.last_report.elapsed() >= PROGRESS_INTERVAL {
            self.last_report = Instant::now();
            tell(describe());
        }
    }
}
