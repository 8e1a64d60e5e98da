//! Builds and runs the optimised simulator.

mod coverage;
pub mod old_releases;

use std::path::PathBuf;
use std::process::Command;

use crate::cargo::{OPTIMISED, Profile, build_directory, without_rocksdb};
use crate::{Failure, mutants, run};

/// Chooses the profile for thousands of seeds.
pub const SERIES: &str = "--profile=series";
/// The arguments of cargo for the tests that play hundreds of seeds.
pub const SERIES_TESTS: [&str; 5] = [
    "test",
    OPTIMISED,
    "--workspace",
    "--test=series",
    "--no-fail-fast",
];
/// Seeds of `swarm` that `cargo xtask ci` plays.
const GATE_SEEDS: &str = "300";

/// Builds and runs `mainstay-sim` with the arguments given after `cargo xtask sim`, and ends with its exit code, which says what it met.
/// `--release` before them builds it for long runs.
/// `production-mutants`, `regions` and `old-releases` are tasks of their own, since they build other programs.
pub fn command() -> Result<(), Failure> {
    let mut words = std::env::args().skip(2).peekable();
    let for_long_series = words.next_if_eq("--release").is_some();
    if words.next_if_eq(mutants::TASK).is_some() {
        return mutants::command(&words.collect::<Vec<_>>(), for_long_series);
    }
    if words.next_if_eq("regions").is_some() {
        return coverage::measure(&words.collect::<Vec<_>>());
    }
    if words.next_if_eq("old-releases").is_some() {
        let seeds = words
            .next()
            .map_or(Ok(old_releases::SEEDS), |count| count.parse());
        return old_releases::compare(
            seeds.map_err(|_| "usage: cargo xtask sim old-releases [NUMBER_OF_SEEDS]")?,
        );
    }
    let simulator = if for_long_series {
        build_release()
    } else {
        build()
    }?;
    let status = Command::new(simulator).args(words).status();
    let status = status.map_err(|error| format!("the simulator did not start: {error}"))?;
    std::process::exit(status.code().unwrap_or(1))
}

/// Fresh seeds of `swarm`, on all cores; how long it took is printed.
pub fn gate() -> Result<(), Failure> {
    let jobs = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .to_string();
    run(Command::new(build()?).args([
        "run",
        "--seed-from",
        &commit(),
        "--seeds",
        GATE_SEEDS,
        "--jobs",
        &jobs,
    ]))
}

/// What the gate's fresh seeds are derived from: the commit, or the version in a source tarball.
pub fn commit() -> String {
    let asked = Command::new("git")
        .args(["rev-parse", "HEAD"])
        .output()
        .ok()
        .filter(|it| it.status.success());
    asked.map_or(env!("CARGO_PKG_VERSION").into(), |it| {
        String::from_utf8_lossy(&it.stdout).trim().into()
    })
}

/// Builds the simulator of a release, and says where it is.
pub fn build_release() -> Result<PathBuf, Failure> {
    run(&mut without_rocksdb(&[
        "build",
        SERIES,
        "--package",
        "mainstay-sim",
    ]))?;
    Ok(build_directory().join("series/mainstay-sim"))
}

/// With the libraries of the optimised server.
pub fn build() -> Result<PathBuf, Failure> {
    run(&mut without_rocksdb(
        &Profile::Optimised.arguments("mainstay-sim"),
    ))?;
    Ok(Profile::Optimised.directory().join("mainstay-sim"))
}
