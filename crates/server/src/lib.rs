//! The `mainstay` command: flags in, a running server out. It wires the crates below it and holds no logic of theirs.
//!
//! Exit codes: 0 after a clean stop, 1 when something is wrong that one line on stderr explains, 2 for wrong usage.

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
mod transition;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};

use cli::{Cli, Command};
use commands::{
    auth, backup, bench, certs, cluster, data, doctor, health, namespace, query, workflow,
};
use config::{CommandLineError, ConfigError, Sources};
use output::tell;
use processes::Variables;
use serve::flags::ServerCommand;
use serve::settings::Settings;
use telemetry::{LogFlags, LogLevel};

/// What stops a command, as the sentence to print: what is wrong, and how to fix it.
type Failure = String;

/// The exit code of a command that a sentence on stderr explains. `query` has more of them.
const FAILED: u8 = 1;
/// The exit code of a command line that says too little, as clap has it.
const USAGE: u8 = 2;

/// Does what the command line says.
pub fn main() -> ExitCode {
    let mut typed: Vec<OsString> = std::env::args_os().collect();
    // How the SDKs start their time-skipping server.
    if typed
        .get(1)
        .and_then(|word| word.to_str())
        .is_some_and(|word| word.parse::<u16>().is_ok())
    {
        typed.splice(1..1, ["server", "start-test", "--port"].map(OsString::from));
    }
    if typed.len() < 2 {
        output::tell(first_words::FIRST_WORDS.trim_end());
        return ExitCode::from(USAGE);
    }
    let (cli, sources) = match parse(typed.clone(), config::of_process()) {
        Ok(read) => read,
        Err(refused) => return refused.print(&Cli::command()),
    };
    // A restore writes on one thread, so glibc keeps little. Mapping each buffer anew would cost it a fifth more time.
    if !matches!(cli.command, Command::Backup { .. }) {
        mainstay_storage_rocksdb::tune_allocator();
    }
    if let Command::Query(flags) = &cli.command {
        return query::run(&cli.global, flags);
    }
    if let Command::Test(flags) = &cli.command {
        return commands::test::run(flags);
    }
    if let Command::Replay(flags) = &cli.command {
        return commands::replay::run(flags);
    }
    if let Command::Doctor(flags) = &cli.command {
        return doctor::run(&Cli::command(), &cli.global, flags);
    }
    if let Command::Data { command } = &cli.command {
        return data::run(&cli.global, command);
    }
    // Service managers restart after status 1, and not after 2.
    let is_preflight = matches!(
        cli.command,
        Command::Config {
            command: config::ConfigCommand::Preflight { .. }
        }
    );
    match run(cli, sources, &typed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(sentence) => {
            tell(format_args!("mainstay: {sentence}"));
            ExitCode::from(if is_preflight { USAGE } else { FAILED })
        }
    }
}

/// Parses a command line, completed by the configuration file and the environment.
fn parse(typed: Vec<OsString>, variables: Variables) -> Result<(Cli, Sources), CommandLineError> {
    let (matches, sources) = Sources::read(&examples::documented_cli(), typed, variables)?;
    let cli = Cli::from_arg_matches(&matches);
    Ok((
        cli.map_err(|error| {
            CommandLineError::Usage(error.format(&mut Cli::command()), String::new())
        })?,
        sources,
    ))
}

fn run(cli: Cli, sources: Sources, typed: &[OsString]) -> Result<(), Failure> {
    match cli.command {
        Command::Server {
            command: ServerCommand::StartTest(flags),
        } => serve::test_server::run(&cli.global, &flags),
        Command::Server { command } => {
            let settings = Settings::of(&cli.global, command)
                .map_err(|wrong| sources.located(ConfigError::serve(wrong)))?;
            settings.reload.settings_from(sources);
            serve::run(settings)
        }
        Command::Cluster { command } => {
            cluster::run(&cli.global, command).map_err(|error| error.to_string())
        }
        Command::Backup { command } => {
            backup::run(&cli.global, &command).map_err(|error| error.to_string())
        }
        Command::Standby { command } => {
            commands::standby::run(&cli.global, &command).map_err(|error| error.to_string())
        }
        Command::Archival { command } => {
            commands::archival::run(&cli.global, &command).map_err(|error| error.to_string())
        }
        Command::Auth { command } => {
            auth::run(&cli.global, &command).map_err(|error| error.to_string())
        }
        Command::Ui { command } => {
            auth::link::run(&cli.global, &command).map_err(|error| error.to_string())
        }
        Command::Certs { command } => {
            certs::run(&cli.global, &command).map_err(|error| error.to_string())
        }
        Command::Config { command } => {
            config::run(&Cli::command(), &command, typed).map_err(|error| error.to_string())
        }
        Command::Health(flags) => health::run(&flags),
        Command::Namespace { command } => namespace::run(&command),
        Command::Migrate(flags) => commands::migrate::run(&cli.global, &flags),
        Command::Nexus { command } => commands::nexus::run(&command),
        Command::TaskQueue { command } => commands::task_queue::run(&cli.global, &command),
        Command::Workflow { command } => workflow::run(&command),
        Command::Bench(arguments) => bench::run(arguments),
        Command::Completion(flags) => {
            shell::completion(Cli::command(), &flags);
            Ok(())
        }
        Command::View(flags) => commands::view::run(&flags),
        Command::Man(flags) => {
            shell::man(examples::documented_cli(), &flags).map_err(|error| error.to_string())
        }
        // They say themselves how they end, see `main`.
        Command::Query(_)
        | Command::Test(_)
        | Command::Replay(_)
        | Command::Doctor(_)
        | Command::Data { .. } => Ok(()),
    }
}

/// Reads a command line as [`main`] does, and starts nothing: for whoever tries what can be typed. Host names are
/// looked up.
///
/// # Errors
/// What would be printed.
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
            .map_err(|wrong| sources.located(ConfigError::serve(wrong)).to_string()),
        _ => Ok(()),
    }
}

/// Reads a file with settings as `mainstay config check` does, without asking whether a server would start with it.
///
/// # Errors
/// What is wrong in it.
pub fn check_file(content: &[u8]) -> Result<(), String> {
    config::check_content(&Cli::command(), content)
}

/// Reads the environment's settings as [`main`] does; `value` tells what a variable holds.
///
/// # Errors
/// What would be printed.
pub fn check_environment(value: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    LogFlags::default()
        .settings_in(LogLevel::Warn, value)
        .map(drop)
        .map_err(|error| error.to_string())
}
