//! The `mainstay` command: flags in, a running server out. It wires the crates below it and holds no logic of theirs.
//!
//! Exit codes: 0 after a clean stop, 1 when something is wrong that one line on stderr explains, 2 for wrong usage.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "they panic if nobody reads; see `output`")]

mod auth;
mod backup;
mod certs;
mod cli;
mod client;
mod cluster;
mod config;
mod data;
mod doctor;
mod first_words;
mod health;
mod namespace;
mod output;
mod processes;
mod query;
mod serve;
mod shell;
#[cfg(test)]
mod surface;
mod telemetry;
mod workflow;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;

use cli::{BenchArguments, BenchCommand, BenchPlace, Cli, Command, Global, LogLevel, ServerCommand};
use client::Target;
use config::{Refused, Sources};
use output::{print, tell};
use serve::settings::Settings;
use telemetry::LogFlags;

/// What stops a command, as the sentence to print: what is wrong, and how to fix it.
type Failure = String;

/// The exit code of a command that a sentence on stderr explains. `query` has more of them.
const FAILED: u8 = 1;
/// The exit code of a command line that says too little, as clap has it.
const USAGE: u8 = 2;

/// Does what the command line says.
pub fn main() -> ExitCode {
    let typed: Vec<OsString> = std::env::args_os().collect();
    if typed.len() < 2 {
        output::tell(first_words::FIRST_WORDS.trim_end());
        return ExitCode::from(USAGE);
    }
    let (cli, sources) = match Sources::read(typed.clone(), config::of_process()) {
        Ok(read) => read,
        Err(refused) => return refused.print(),
    };
    if let Command::Query(flags) = &cli.command {
        return query::run(&cli.global, flags);
    }
    if let Command::Doctor(flags) = &cli.command {
        return doctor::run(&cli.global, flags);
    }
    if let Command::Data { command } = &cli.command {
        return data::run(&cli.global, command);
    }
    match run(cli, sources, &typed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(sentence) => {
            tell(format_args!("mainstay: {sentence}"));
            ExitCode::from(FAILED)
        }
    }
}

fn run(cli: Cli, sources: Sources, typed: &[OsString]) -> Result<(), Failure> {
    match cli.command {
        Command::Server { command } => {
            let settings = settings(&cli.global, command).map_err(|wrong| sources.located(wrong))?;
            settings.reload.settings_from(sources);
            serve::run(settings)
        }
        Command::Cluster { command } => cluster::run(&cli.global, command),
        Command::Backup { command } => backup::run(&cli.global, &command),
        Command::Auth { command } => auth::run(&cli.global, &command),
        Command::Ui { command } => auth::link::run(&cli.global, &command),
        Command::Certs { command } => certs::run(&cli.global, &command),
        Command::Config { command } => config::run(&command, typed),
        Command::Health(flags) => health::run(&flags),
        Command::Namespace { command } => namespace::run(&command),
        Command::Workflow { command } => workflow::run(&command),
        Command::Bench(arguments) => bench(arguments),
        Command::Completion(flags) => {
            shell::completion(&flags);
            Ok(())
        }
        Command::Man(flags) => shell::man(&flags),
        // They say themselves how they end, see `main`.
        Command::Query(_) | Command::Doctor(_) | Command::Data { .. } => Ok(()),
    }
}

/// What a start command says.
fn settings(global: &Global, command: ServerCommand) -> Result<Settings, Failure> {
    match command {
        ServerCommand::StartDev(flags) => Settings::dev(global, *flags),
        ServerCommand::Start(flags) => Settings::start(global, *flags),
    }
}

/// Reads a command line as [`main`] does, and starts nothing: for whoever tries what can be typed. Host names are looked up.
///
/// # Errors
/// What would be printed.
pub fn check<T: Into<OsString> + Clone>(arguments: impl IntoIterator<Item = T>) -> Result<(), String> {
    let typed = arguments.into_iter().map(Into::into).collect();
    let (cli, sources) = Sources::read(typed, config::variables::Variables::new()).map_err(Refused::into_sentence)?;
    match cli.command {
        Command::Server { command } => settings(&cli.global, command).map(drop).map_err(|wrong| sources.located(wrong)),
        _ => Ok(()),
    }
}

/// Reads a file with settings as `mainstay config check` does, without asking whether a server would start with it.
///
/// # Errors
/// What is wrong in it.
pub fn check_file(content: &[u8]) -> Result<(), String> {
    config::check_content(content)
}

/// Reads the environment's settings as [`main`] does; `value` tells what a variable holds.
///
/// # Errors
/// What would be printed.
pub fn check_environment(value: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    LogFlags::default().settings_in(LogLevel::Warn, value).map(drop)
}

fn bench(arguments: BenchArguments) -> Result<(), Failure> {
    let is_good = match arguments.what {
        Some(BenchCommand::Schedules(flags)) => {
            let (mut options, way) = (flags.options, place(&flags.place)?);
            options.namespace = way.namespace().to_owned();
            let measured = mainstay_bench::schedules::run(options, &(Arc::new(way) as _))?;
            print(&measured);
            measured.is_good()
        }
        None => {
            let (mut options, way) = (arguments.options, place(&arguments.place)?);
            options.namespace = way.namespace().to_owned();
            let report = mainstay_bench::run(options, &(Arc::new(way) as _))?;
            print(format_args!("{report}{}\n", report.json()));
            report.is_good()
        }
    };
    if is_good { Ok(()) } else { Err("the run is not clean, see above".into()) }
}

fn place(flags: &BenchPlace) -> Result<Target, Failure> {
    Target::new(&flags.asked.connect, flags.namespace.typed())
}
