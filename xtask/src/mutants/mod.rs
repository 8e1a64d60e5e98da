//! `cargo xtask sim production-mutants`: mutation testing of the simulator, with one-line mistakes in production code.
//!
//! The mutants are data ([`catalog`]). They are written into a copy of the sources ([`mirror`]), all at once
//! ([`schemata`]), so one build serves them all. Then seeds are played for each ([`search`]).

mod catalog;
mod mirror;
mod schemata;
mod search;
mod simulator;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::{Failure, run, setup};
use catalog::Mutant;
use search::{Search, Verdict};

/// The word behind `cargo xtask sim`.
pub const TASK: &str = "production-mutants";
const USAGE: &str =
    "usage: cargo xtask sim production-mutants [NAME…] [--cpu-seconds 120] [--jobs N] [--first-seed N] [--check]";
const FOUND_PERCENT_MIN: usize = 90;

#[derive(Debug, PartialEq, Eq)]
struct Options {
    /// Empty for all.
    names: Vec<String>,
    cpu_seconds: u64,
    jobs: u64,
    first_seed: u64,
    /// Only see that the mutants compile.
    check: bool,
}

impl Options {
    fn parse(words: &[String]) -> Result<Self, Failure> {
        let jobs = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        let mut options = Self { names: Vec::new(), cpu_seconds: 120, jobs, first_seed: 1, check: false };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut number = || {
                let number = words.next().and_then(|value| value.parse().ok()).filter(|number| *number > 0);
                number.ok_or_else(|| format!("{word} takes a positive number\n{USAGE}"))
            };
            match word.as_str() {
                "--cpu-seconds" => options.cpu_seconds = number()?,
                "--jobs" => options.jobs = number()?,
                "--first-seed" => options.first_seed = number()?,
                "--check" => options.check = true,
                flag if flag.starts_with('-') => return Err(USAGE.into()),
                name => options.names.push(name.to_owned()),
            }
        }
        Ok(options)
    }
}

/// Whether every mutant still fits the code, for `cargo xtask tidy`.
pub fn check_sites(top: &Path) -> Result<(), Failure> {
    schemata::rewrite_all(top, &catalog::read(top)?).map(drop)
}

/// Fails if too few mutants are found.
pub fn command(words: &[String]) -> Result<(), Failure> {
    let (options, top) = (Options::parse(words)?, Path::new("."));
    let mut mutants = catalog::read(top)?;
    if let Some(unknown) = options.names.iter().find(|name| mutants.iter().all(|mutant| mutant.name != **name)) {
        return Err(format!("there is no mutant {unknown} in sim/mutants"));
    }
    let rewritten = schemata::rewrite_all(top, &mutants)?;
    let target = target_directory()?;
    let failed = |error| format!("{}: {error}", target.display());
    let _lock = lock(&target).map_err(failed)?;
    let sources = target.join("mutated-sources");
    mirror::update(top, &sources, &rewritten).map_err(failed)?;
    let mut cargo = Command::new("cargo");
    cargo.args([if options.check { "check" } else { "build" }, "--profile=series", "--package", "mainstay-sim"]);
    run(cargo.current_dir(&sources).env("CARGO_TARGET_DIR", &target))?;
    if options.check {
        println!("{} mutants compile", mutants.len());
        return Ok(());
    }
    mutants.retain(|mutant| options.names.is_empty() || options.names.contains(&mutant.name));
    score(play_all(&target.join("series/mainstay-sim"), &mutants, &options)?, mutants.len())
}

/// Never the simulator's own, even below CARGO_TARGET_DIR: a binary with mutants must not be taken for it.
fn target_directory() -> Result<PathBuf, Failure> {
    const NAME: &str = "sim-mutants-target";
    let named = || std::env::var_os("CARGO_TARGET_DIR").map(|directory| Path::new(&directory).join(NAME));
    let directory = setup::target_directory().map(|directory| directory.with_file_name(NAME)).or_else(named);
    let directory = directory.unwrap_or_else(|| Path::new("target").join(NAME));
    std::path::absolute(&directory).map_err(|error| format!("{}: {error}", directory.display()))
}

/// Another checkout must not replace the sources or the binary meanwhile.
fn lock(target: &Path) -> std::io::Result<File> {
    fs::create_dir_all(target)?;
    let lock = File::create(target.join("mutants.lock"))?;
    if lock.try_lock().is_err() {
        eprintln!("xtask: waiting for another run of the mutants in {}", target.display());
        lock.lock()?;
    }
    Ok(lock)
}

/// Prints each verdict when it is known, and returns how many mutants were found.
fn play_all(binary: &Path, mutants: &[Mutant], options: &Options) -> Result<usize, Failure> {
    let play = |mutant: Option<&str>, seed, limit| simulator::play(binary, mutant, seed, limit);
    let search = Search::new(&play, options.first_seed, Duration::from_secs(options.cpu_seconds));
    let waiting = Mutex::new(mutants.iter());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        let mut found = 0;
        while let Some(mutant) = next() {
            let verdict = search.decide(&mutant.name)?;
            println!("{}", line(mutant, &verdict));
            found += usize::from(verdict.found.is_some());
        }
        Ok(found)
    };
    println!("to see a failure: {}=NAME {} replay SEED", schemata::VARIABLE, binary.display());
    println!("{:<32}{:<10}{:>12}  {:<28}{:>7}", "mutant", "result", "seed", "violated", "CPU s");
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..options.jobs).take(mutants.len()).map(|_| scope.spawn(work)).collect();
        jobs.into_iter().map(|job| job.join().unwrap_or_else(|_| Err("a search panicked".to_owned()))).sum()
    })
}

fn line(Mutant { name, description, .. }: &Mutant, verdict: &Verdict) -> String {
    let cpu = verdict.cpu.as_secs_f64();
    match &verdict.found {
        Some((seed, invariant)) => format!("{name:<32}{:<10}{seed:>12}  {invariant:<28}{cpu:>7.1}", "found"),
        None => format!("{name:<32}{:<10}{:>12}  {:<28}{cpu:>7.1}  {description}", "SURVIVED", "-", "-"),
    }
}

fn score(found: usize, all: usize) -> Result<(), Failure> {
    let percent = 100 * found / all.max(1);
    println!("{found} of {all} found: {percent} %");
    if percent >= FOUND_PERCENT_MIN {
        Ok(())
    } else {
        Err(format!("the mutation score is below {FOUND_PERCENT_MIN} %"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_fits_the_code() {
        assert_eq!(check_sites(Path::new("..")), Ok(()));
    }

    #[test]
    fn names_and_flags_come_in_any_order() {
        let parse = |line: &str| Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let names = vec!["a".to_owned(), "b".to_owned()];
        let expected = Options { names, cpu_seconds: 5, jobs: 3, first_seed: 7, check: true };
        assert_eq!(parse("a --jobs 3 b --check --first-seed 7 --cpu-seconds 5"), Ok(expected));
        for wrong in ["--jobs", "--jobs 0", "--cpu-seconds many", "--seeds 3"] {
            assert!(parse(wrong).is_err_and(|problem| problem.contains("usage")), "{wrong}");
        }
    }

    #[test]
    fn the_score_is_not_rounded_up() {
        assert!(score(9, 10).is_ok() && score(44, 48).is_ok());
        assert!(score(43, 48).is_err());
    }
}
