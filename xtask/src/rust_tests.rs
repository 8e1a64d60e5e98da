//! Runs the workspace's test programs side by side. `cargo test` runs one at a time, and some mostly wait.

use std::cmp::Reverse;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{env, fs, thread};

use crate::Failure;
use crate::artifacts::{self, Artifact};
use crate::bounded::run_captured;
use crate::counts::Counts;

/// The arguments of cargo that build them all, with the libraries of the development server.
pub const BUILD: [&str; 3] = ["test", "--workspace", "--no-run"];
const WITHIN: Duration = Duration::from_secs(1_200);

/// Whose tests run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Packages {
    Product,
    Simulator,
}

pub fn run(packages: Packages, counts: &mut Counts) -> Result<(), Failure> {
    let simulator = env::current_dir()
        .map_err(|error| format!("no working directory: {error}"))?
        .join("sim");
    let is_chosen = |program: &Artifact| {
        program.package().starts_with(&simulator) == (packages == Packages::Simulator)
    };
    let mut programs = artifacts::build(&BUILD)?;
    programs.retain(|program| program.is_test() && is_chosen(program));
    if programs.is_empty() {
        return Err("cargo names no test programs".into());
    }
    // Large integration tests take longest, so they start first.
    programs.sort_by_cached_key(|program| {
        Reverse((
            program.kind() == "test",
            fs::metadata(program.file()).map_or(0, |file| file.len()),
        ))
    });
    let (waiting, results) = (Mutex::new(programs.iter()), Mutex::new((counts, Ok(()))));
    let next = || {
        waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next()
    };
    let work = || {
        while let Some(program) = next() {
            let (output, ended) = run_captured(&mut command(program), WITHIN);
            let (counts, verdict) = &mut *results.lock().unwrap_or_else(PoisonError::into_inner);
            println!(
                "── {} {} ──{output}",
                program.package().display(),
                selector(program)
            );
            output.lines().for_each(|line| counts.read(line));
            let cargo = format!("cargo xtask cargo test --workspace {}", selector(program));
            counts.repeat_with(|test| format!("{cargo} -- --exact {test}"));
            if ended.is_err() {
                *verdict = ended;
            }
        }
    };
    let at_once = thread::available_parallelism()
        .map_or(1, usize::from)
        .min(4)
        + 1;
    thread::scope(|scope| (0..at_once).for_each(|_| drop(scope.spawn(work))));
    results
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner)
        .1
}

/// In the directory and with the variable that cargo would give it.
fn command(program: &Artifact) -> Command {
    let mut command = Command::new(program.file());
    command
        .current_dir(program.package())
        .env("CARGO_MANIFEST_DIR", program.package());
    command
}

/// The flag by which cargo selects it.
fn selector(program: &Artifact) -> String {
    match program.kind() {
        "lib" => "--lib".into(),
        kind => format!("--{kind} {}", program.name()),
    }
}
