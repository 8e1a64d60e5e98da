//! What commands print. Whoever reads it may go away before the end, as `head` does. Then nobody is left to tell, and
//! the command goes on as if it had been read. `println!` would panic.

mod json;

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::time::{Duration, Instant};

use crate::FAILED;
use crate::global_flags::Global;
pub use json::to_json;
pub use mainstay_base::escape::{
    is_unprintable, printable, printable_json, printable_lines, printable_record,
};

/// How often a long command says how far it is.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// The value of `-o` is no format that the command has.
#[derive(Debug, thiserror::Error)]
#[error("-o {0} is not table or json")]
pub struct UnknownFormat(String);

/// Whether programs read the output: `-o json`.
pub fn wants_json(global: &Global) -> Result<bool, UnknownFormat> {
    match global.ignored.output.as_deref() {
        None | Some("table" | "text") => Ok(false),
        Some("json") => Ok(true),
        Some(other) => Err(UnknownFormat(other.to_owned())),
    }
}

/// Writes a text to stdout, for whoever wants to know whether that went well.
pub fn write(text: impl Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    write!(out, "{text}")?;
    out.flush()
}

/// Prints a text. If it cannot be written, as on a full disk, the command ends: it may be a key that is shown only
/// once.
pub fn print(text: impl Display) {
    match write(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            tell(format_args!(
                "mainstay: the output cannot be written: {error}"
            ));
            std::process::exit(i32::from(FAILED));
        }
        _ => {}
    }
}

/// Prints a line.
pub fn say(line: impl Display) {
    print(format_args!("{line}\n"));
}

/// A line for people, on stderr. Errors quote what users and servers say, so it is escaped.
pub fn tell(line: impl Display) {
    let _unread = writeln!(io::stderr(), "{}", printable_lines(&line.to_string()));
}

/// Says now and then how far a long command is.
pub struct Progress(Instant);

impl Progress {
    pub fn new() -> Self {
        Self(Instant::now())
    }

    pub fn tell(&mut self, how_far: impl FnOnce() -> String) {
        if self.0.elapsed() >= TELL_EVERY {
            self.0 = Instant::now();
            tell(how_far());
        }
    }
}
