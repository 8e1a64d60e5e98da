//! The simulator is a workspace of its own below `sim/`, built under its own flags into its own directory.

use std::path::Path;
use std::process::Command;

use crate::{Failure, checkout, run, setup};

/// Seeds of clusters of three and five nodes that every change must pass.
const GATE_SEEDS: &str = "300";

/// Builds and runs `mainstay-sim` with the arguments given after `cargo xtask sim`, and ends with its exit code, which says what it met.
/// `--release` before them builds it for long runs.
pub fn command() -> Result<(), Failure> {
    let mut words = std::env::args().skip(2).peekable();
    let mut simulator = simulator(if words.next_if_eq("--release").is_some() { "release" } else { "dev" });
    simulator.args(words);
    let status = simulator.status().map_err(|error| format!("cargo did not start: {error}"))?;
    std::process::exit(status.code().unwrap_or(1))
}

/// Clusters under faults, on all cores; how long it took is printed.
pub fn gate() -> Result<(), Failure> {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from).to_string();
    run(simulator("dev").args(["run", "--scenario", "cluster", "--seeds", GATE_SEEDS, "--jobs", &jobs]))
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
    if let Some(directory) = setup::target_directory() {
        command.env("CARGO_TARGET_DIR", directory.with_file_name("sim-target"));
    }
    command
}
