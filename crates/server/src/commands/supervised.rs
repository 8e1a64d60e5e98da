//! How the commands end that run a user's command: `test` and `replay`.

use std::process::ExitCode;

use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::output::tell;
use crate::serve::settings::default_worker_threads;
use crate::serve::signals::{stop_requested, stop_signal};
use crate::{FAILED, Failure, USAGE};

/// As the simulator has it.
const TOO_SLOW: u8 = 4;
/// As shells report SIGINT.
const INTERRUPTED: u8 = 130;

/// Why there is no verdict.
#[derive(Debug)]
pub enum Stop {
    /// Nothing could be tested.
    Usage(Failure),
    TooSlow(Failure),
}

impl From<Failure> for Stop {
    fn from(sentence: Failure) -> Self {
        Self::Usage(sentence)
    }
}

/// Runs work that answers whether all is well. A signal drops it, and with it the processes that it has started.
pub fn run(work: impl Future<Output = Result<bool, Stop>>) -> ExitCode {
    let ended = TokioRuntime::new(default_worker_threads()).block_on(async {
        let stop =
            stop_signal(false).map_err(|error| format!("signals cannot be handled: {error}"))?;
        tokio::select! {
            verdict = work => verdict.map(Some),
            () = stop_requested(stop) => Ok(None),
        }
    });
    let (code, sentence) = match ended {
        Ok(Some(is_well)) => return ExitCode::from(if is_well { 0 } else { FAILED }),
        Ok(None) => (INTERRUPTED, "interrupted; the command was stopped".into()),
        Err(Stop::Usage(sentence)) => (USAGE, sentence),
        Err(Stop::TooSlow(sentence)) => (TOO_SLOW, sentence),
    };
    tell(format_args!("mainstay: {sentence}"));
    ExitCode::from(code)
}

/// `3 runs`, `1 run`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first line of what an SDK says, short enough for a report.
pub fn first_line(message: &str) -> String {
    const CHARS_MAX: usize = 400;
    let line = message
        .lines()
        .find(|line| !line.trim().is_empty())
        .unwrap_or("the worker gave no reason");
    line.chars()
        .take(CHARS_MAX)
        .chain((line.chars().count() > CHARS_MAX).then_some('…'))
        .collect()
}
