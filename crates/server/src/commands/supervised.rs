//! What the commands share that run a user's command, `test` and `replay`: signals, exit codes and wording.

use std::process::ExitCode;

use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::output::tell;
use crate::serve::settings::default_worker_threads;
use crate::serve::signals::{stop_requested, stop_signal};
use crate::{FAILED, USAGE};

/// The exit code after a timeout, which is also the simulator's.
const TOO_SLOW: u8 = 4;
/// The exit code after a signal, as shells report SIGINT.
const INTERRUPTED: u8 = 130;

/// An error that leaves a command without a verdict on the user's code.
pub trait NoVerdict: std::error::Error {
    /// Whether the user's command was too slow. Every other error is reported as wrong usage.
    fn is_timeout(&self) -> bool;
}

/// Runs `work`, which returns whether the user's code has passed, and turns its end into an exit code.
///
/// A signal drops `work`, and with it the processes that it has started.
pub fn run(work: impl Future<Output = Result<bool, impl NoVerdict>>) -> ExitCode {
    let ending = TokioRuntime::new(default_worker_threads()).block_on(async {
        let stop = stop_signal(false)?;
        tokio::select! {
            verdict = work => Ok::<_, std::io::Error>(Some(verdict)),
            () = stop_requested(stop) => Ok(None),
        }
    });

    let (code, message) = match ending {
        Ok(Some(Ok(true))) => return ExitCode::SUCCESS,
        Ok(Some(Ok(false))) => return ExitCode::from(FAILED),
        Ok(Some(Err(error))) if error.is_timeout() => (TOO_SLOW, error.to_string()),
        Ok(Some(Err(error))) => (USAGE, error.to_string()),
        Ok(None) => (INTERRUPTED, "interrupted; the command was stopped".into()),
        Err(error) => (USAGE, format!("signals cannot be handled: {error}")),
    };
    tell(format_args!("mainstay: {message}"));
    ExitCode::from(code)
}

/// Formats a count with its noun: `3 runs`, `1 run`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns the first line of an SDK's message that is not empty, cut to a length that fits a report.
pub fn first_line(message: &str) -> String {
    const CHARS_MAX: usize = 400;
    let line = message
        .lines()
        .find(|line| !line.trim().is_empty())
        .unwrap_or("the worker gave no reason");

    let mut shortened: String = line.chars().take(CHARS_MAX).collect();
    if shortened.len() < line.len() {
        shortened.push('…');
    }
    shortened
}
