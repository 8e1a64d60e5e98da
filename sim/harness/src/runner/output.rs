//! What the command line prints. Its reader may leave early, as `head` does, and then `println!` would panic. The exit
//! code and the reports still say how the runs ended.

use std::fmt::Display;
use std::io::{Write, stdout};

/// Prints a text at once.
pub fn print(text: impl Display) {
    let mut out = stdout().lock();
    let _unread = write!(out, "{text}").and_then(|()| out.flush());
}

/// Prints a line, with the arguments of `println!`.
#[macro_export]
macro_rules! say {
    ($($arguments:tt)*) => {
        $crate::runner::output::print(format_args!("{}\n", format_args!($($arguments)*)))
    };
}
