//! The `mainstay` command: it parses the command line, and runs a server or one of the operator's commands. It connects
//! the crates below it, and contains none of their logic.
//!
//! Exit codes: 0 on success, 1 for an error that a line on stderr explains, 2 for wrong usage.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic if nobody reads; see `output`"
)]

mod child;
mod cli;
#[cfg(test)]
mod cli_reference;
mod client;
mod commands;
mod config;
mod data_dir;
mod durations;
mod error;
mod examples;
mod first_words;
mod global_flags;
mod output;
mod processes;
mod serve;
mod shell;
#[cfg(test)]
mod surface;
mod telemetry;
mod times;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use cli::{Cli, Command};
use commands::{
    auth, backup, bench, certs, cluster, data, doctor, health, namespace, query, workflow,
};
use config::{CommandLineError, ConfigError, Sources};
use error::CommandError;
use output::tell;
use processes::Variables;
use serve::flags::ServerCommand;
use serve::settings::Settings;
use telemetry::{LogFlags, LogLevel};

/// The exit code for an error that a line on stderr explains. Some commands, such as `query`, have further codes.
const FAILED: u8 = 1;
/// The exit code for wrong usage, as clap has it.
const USAGE: u8 = 2;

/// Runs the command that the process's command line names, and returns its exit code.
pub fn main() -> ExitCode {
    let typed = expand_bare_port(std::env::args_os().collect());
    if typed.len() < 2 {
        output::tell(first_words::FIRST_WORDS.trim_end());
        return ExitCode::from(USAGE);
    }

    // The stand-ins for Temporal's commands have those commands' flags, and none of ours.
    if typed[1] == commands::stand_in::COMMAND {
        return commands::stand_in::run(&typed[2..]);
    }

    let (cli, sources) = match parse(typed.clone(), config::of_process()) {
        Ok(parsed) => parsed,
        Err(error) => return error.print(&Cli::command()),
    };

    // The tuning makes glibc map large buffers anew, which would slow a restore by a fifth. A restore does not need it:
    // it writes on one thread, so glibc retains little memory.
    if !matches!(cli.command, Command::Backup { .. }) {
        mainstay_storage_rocksdb::tune_allocator();
    }

    // These commands print their own errors and choose their own exit codes.
    match &cli.command {
        Command::Query(flags) => return query::run(&cli.global, flags),
        Command::Test(flags) => return commands::test::run(flags),
        Command::Replay(flags) => return commands::replay::run(flags),
        Command::Doctor(flags) => return doctor::run(&Cli::command(), &cli.global, flags),
        Command::Data { command } => return data::run(&cli.global, command),
        _ => {}
    }

    // Service managers restart after status 1 and not after 2, and a failed preflight is not worth a retry.
    let is_preflight = matches!(
        cli.command,
        Command::Config {
            command: config::ConfigCommand::Preflight { .. }
        }
    );
    match run(cli, sources, &typed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tell(format_args!("mainstay: {error}"));
            ExitCode::from(if is_preflight { USAGE } else { FAILED })
        }
    }
}

/// Rewrites `mainstay PORT …` as `mainstay server start-test --port PORT …`. The former is how the SDKs start their
/// time-skipping test server.
fn expand_bare_port(mut typed: Vec<OsString>) -> Vec<OsString> {
    let first_word = typed.get(1).and_then(|word| word.to_str());
    if first_word.is_some_and(|word| word.parse::<u16>().is_ok()) {
        typed.splice(1..1, ["server", "start-test", "--port"].map(OsString::from));
    }
    typed
}

/// Parses a command line, completed by the configuration file and the environment.
fn parse(typed: Vec<OsString>, variables: Variables) -> Result<(Cli, Sources), CommandLineError> {
    let (matches, sources) = Sources::read(&examples::documented_cli(), typed, variables)?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| {
        CommandLineError::Usage(error.format(&mut Cli::command()), String::new())
    })?;
    Ok((cli, sources))
}

/// Runs a command that ends with success or with a [`CommandError`]. `typed` is the whole command line.
fn run(cli: Cli, sources: Sources, typed: &[OsString]) -> Result<(), CommandError> {
    match cli.command {
        Command::Server {
            command: ServerCommand::StartTest(flags),
        } => serve::test_server::run(&cli.global, &flags)?,
        Command::Server { command } => {
            let settings = Settings::of(&cli.global, command)
                .map_err(|error| sources.located(ConfigError::from(error)))?;
            settings.reload.settings_from(sources);
            serve::run(settings)?;
        }
        Command::Cluster { command } => cluster::run(&cli.global, command)?,
        Command::Backup { command } => backup::run(&cli.global, &command)?,
        Command::Standby { command } => commands::standby::run(&cli.global, &command)?,
        Command::Archival { command } => commands::archival::run(&cli.global, &command)?,
        Command::Auth { command } => auth::run(&cli.global, &command)?,
        Command::Ui { command } => auth::link::run(&cli.global, &command)?,
        Command::Certs { command } => certs::run(&cli.global, &command)?,
        Command::Config { command } => config::run(&Cli::command(), &command, typed)?,
        Command::Health(flags) => health::run(&flags)?,
        Command::Namespace { command } => namespace::run(&command)?,
        Command::Migrate(flags) => commands::migrate::run(&cli.global, &flags)?,
        Command::Nexus { command } => commands::nexus::run(&command)?,
        Command::TaskQueue { command } => commands::task_queue::run(&cli.global, &command)?,
        Command::Workflow { command } => workflow::run(&command)?,
        Command::Bench(arguments) => bench::run(arguments)?,
        Command::Completion(flags) => shell::completion(Cli::command(), &flags),
        Command::View(flags) => commands::view::run(&flags)?,
        Command::Man(flags) => shell::man(examples::documented_cli(), &flags)?,
        // `main` runs these itself.
        Command::Query(_)
        | Command::Test(_)
        | Command::Replay(_)
        | Command::Doctor(_)
        | Command::Data { .. } => {}
    }
    Ok(())
}

/// Validates a command line as [`main`] does, without running the command. It is for tests and fuzzers. Host names are
/// resolved.
///
/// # Errors
/// The message that the command would print.
pub fn check<T: Into<OsString> + Clone>(
    arguments: impl IntoIterator<Item = T>,
) -> Result<(), String> {
    let typed = arguments.into_iter().map(Into::into).collect();
    let (cli, sources) =
        parse(typed, Variables::new()).map_err(|error| ConfigError::from(error).to_string())?;
    match cli.command {
        Command::Server {
            command: ServerCommand::StartTest(_),
        } => Ok(()),
        Command::Server { command } => Settings::of(&cli.global, command)
            .map(drop)
            .map_err(|error| sources.located(ConfigError::from(error)).to_string()),
        _ => Ok(()),
    }
}

/// Validates each value of a configuration file as `mainstay config check` does, but not whether they fit together.
///
/// # Errors
/// The file's mistakes, in one line.
pub fn check_file(content: &[u8]) -> Result<(), String> {
    config::check_content(&Cli::command(), content).map_err(|mistakes| {
        let messages: Vec<String> = mistakes.into_iter().map(|mistake| mistake.what).collect();
        messages.join("; ")
    })
}

/// Reads the variables for logging and tracing as a server does. `value` returns the value of a variable.
///
/// # Errors
/// The message that the server would print.
pub fn check_environment(value: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    LogFlags::default()
        .settings_in(LogLevel::Warn, value)
        .map(drop)
        .map_err(|error| error.to_string())
}
