//! The simulator is a workspace of its own below `sim/`, built under its own flags into its own directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Failure, checkout, mutants, run, setup};

/// Seeds of `swarm` that `cargo xtask ci` plays.
const GATE_SEEDS: &str = "300";

/// Builds and runs `mainstay-sim` with the arguments given after `cargo xtask sim`, and ends with its exit code, which says what it met.
/// `--release` before them builds it for long runs.
/// `production-mutants` is a task of its own, since it builds another simulator.
pub fn command() -> Result<(), Failure> {
    let mut words = std::env::args().skip(2).peekable();
    if words.next_if_eq(mutants::TASK).is_some() {
        return mutants::command(&words.collect::<Vec<_>>());
    }
    let mut simulator = simulator(if words.next_if_eq("--release").is_some() { "release" } else { "dev" });
    simulator.args(words);
    let status = simulator.status().map_err(|error| format!("cargo did not start: {error}"))?;
    std::process::exit(status.code().unwrap_or(1))
}

/// Fresh seeds of `swarm`, on all cores; how long it took is printed.
pub fn gate() -> Result<(), Failure> {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from).to_string();
    run(simulator("dev").args(["run", "--seed-from", &commit(), "--seeds", GATE_SEEDS, "--jobs", &jobs]))
}

/// What the gate's fresh seeds are derived from: the commit, or the version in a source tarball.
pub fn commit() -> String {
    let asked = Command::new("git").args(["rev-parse", "HEAD"]).output().ok().filter(|it| it.status.success());
    asked.map_or(env!("CARGO_PKG_VERSION").into(), |it| String::from_utf8_lossy(&it.stdout).trim().into())
}

/// Builds the simulator of a release, and says where it is.
pub fn build_release() -> Result<PathBuf, Failure> {
    run(&mut cargo(&["build", "--release", "--package", "mainstay-sim"]))?;
    Ok(target_directory().unwrap_or_else(|| "sim/target".into()).join("release/mainstay-sim"))
}

fn target_directory() -> Option<PathBuf> {
    setup::target_directory().map(|directory| directory.with_file_name("sim-target"))
}

fn simulator(profile: &str) -> Command {
    cargo(&["run", "--quiet", "--profile", profile, "--package", "mainstay-sim", "--"])
}

pub fn clippy() -> Result<(), Failure> {
    run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))
}

/// `cargo` for this workspace. Its `test` plays a few fixed seeds of each scenario, and looks that a seed decides every byte.
pub fn cargo(arguments: &[&str]) -> Command {
    eprintln!("xtask: in sim: cargo {}", arguments.join(" "));
    checkout::take_cache();
    let mut command = Command::new("cargo");
    // Its flags are in sim/.cargo/config.toml, which cargo reads only from there.
    command.args(arguments).current_dir(Path::new("sim"));
    if let Some(directory) = target_directory() {
        command.env("CARGO_TARGET_DIR", directory);
    }
    command
}
