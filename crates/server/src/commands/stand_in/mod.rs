//! Stand-ins for the commands `temporal` and `tctl`, in the image that replaces `temporalio/auto-setup`.
//!
//! They answer the health checks and set-up commands that applications run in that image, with the words and exit codes
//! that scripts look for. They are no general client, so they are not part of the command line of `mainstay`.

mod calls;
mod tctl;
mod temporal;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::output::{print, tell};
use crate::{FAILED, USAGE};
use calls::StandInError;

/// The first argument, with which the image's scripts call this: `mainstay stand-in tctl cluster health`.
pub const COMMAND: &str = "stand-in";

/// Runs a command line that begins with `temporal` or `tctl`. Like those, it exits with 1 after any error.
pub fn run(typed: &[OsString]) -> ExitCode {
    match typed.first().and_then(|program| program.to_str()) {
        Some("temporal") => parse_and_run(typed, temporal::run, temporal::ANSWERED),
        Some("tctl") => {
            let typed: Vec<OsString> = typed.iter().map(tctl::with_two_dashes).collect();
            parse_and_run(&typed, tctl::run, tctl::ANSWERED)
        }
        _ => {
            tell(format_args!("mainstay: {COMMAND} needs temporal or tctl"));
            ExitCode::from(USAGE)
        }
    }
}

/// `answered` lists the commands of the stand-in, for a user who has typed another.
fn parse_and_run<Cli: Parser>(
    typed: &[OsString],
    run: impl AsyncFnOnce(Cli) -> Result<(), StandInError>,
    answered: &str,
) -> ExitCode {
    let cli = match Cli::try_parse_from(typed) {
        Ok(cli) => cli,
        Err(error) => return refuse(&error, answered),
    };

    let mut runtime = TokioRuntime::new(1);
    match runtime.block_on(run(cli)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tell(format_args!("Error: {error}"));
            ExitCode::from(FAILED)
        }
    }
}

/// Prints the help or the version, or why a command line is not answered.
fn refuse(error: &clap::Error, answered: &str) -> ExitCode {
    if !error.use_stderr() {
        print(error);
        return ExitCode::SUCCESS;
    }

    tell(error.to_string().trim_end());
    let is_unknown = matches!(
        error.kind(),
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument
    );
    if is_unknown {
        tell(format_args!(
            "\nThis is Mainstay's stand-in for Temporal's command. It answers only:\n{answered}\n\
             For anything else, point Temporal's own `temporal` at this server, as from the image temporalio/admin-tools."
        ));
    }
    ExitCode::from(FAILED)
}
