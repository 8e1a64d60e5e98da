//! `cargo xtask sim production-mutants`: mutation testing of the simulator, with one-line mistakes in production code.
//!
//! The mutants are data ([`catalog`]), written by hand or drawn ([`sample`]). They are written into a copy of the sources ([`mirror`]), all at once
//! ([`schemata`]), so one build serves them all. Then seeds are played for each ([`search`]).

mod catalog;
mod mirror;
mod released_rows;
mod sample;
mod schemata;
mod search;
mod simulator;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::{Failure, released, run, setup};
use catalog::Mutant;
use released_rows::Recordings;
use search::{Search, Verdict};

/// The word behind `cargo xtask sim`.
pub const TASK: &str = "production-mutants";
const USAGE: &str = "usage: cargo xtask sim production-mutants [NAME…] [--cpu-seconds 120] [--jobs N] [--first-seed N] [--seeds 500] [--check]
       [--sample FILE [--draw TEXT [--count 100] | --score]]";
/// Among so many mutants one is hardly ever reached, so that all seeds are needed.
const MANY: usize = 20;
const FOUND_PERCENT_MIN: usize = 90;

/// How a seed of a search is played by hand.
type Arguments<'a> = dyn Fn(u64) -> String + Sync + 'a;

#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// Empty for all.
    names: Vec<String>,
    cpu_seconds: u64,
    jobs: u64,
    first_seed: u64,
    /// Only see that the mutants compile.
    check: bool,
    /// Among how many seeds those that reach a mutant are sought.
    seeds: u64,
    /// Its mutants take the place of those in `sim/mutants`.
    sample: Option<PathBuf>,
    /// The seed from which that file is made, with so many mutants and their results.
    draw: Option<String>,
    count: u64,
    /// Only count the results in that file.
    score: bool,
}

impl Options {
    fn parse(words: &[String]) -> Result<Self, Failure> {
        let jobs = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        let mut options = Self {
            cpu_seconds: 120,
            jobs,
            first_seed: 1,
            seeds: 500,
            count: 100,
            ..Self::default()
        };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut number = || {
                let number = words
                    .next()
                    .and_then(|value| value.parse().ok())
                    .filter(|number| *number > 0);
                number.ok_or_else(|| format!("{word} takes a positive number\n{USAGE}"))
            };
            match word.as_str() {
                "--cpu-seconds" => options.cpu_seconds = number()?,
                "--jobs" => options.jobs = number()?,
                "--first-seed" => options.first_seed = number()?,
                "--seeds" => options.seeds = number()?,
                "--count" => options.count = number()?,
                "--sample" => options.sample = Some(words.next().ok_or(USAGE)?.into()),
                "--draw" => options.draw = Some(words.next().ok_or(USAGE)?.clone()),
                "--score" => options.score = true,
                "--check" => options.check = true,
                flag if flag.starts_with('-') => return Err(USAGE.into()),
                name => options.names.push(name.to_owned()),
            }
        }
        if options.sample.is_none() && (options.draw.is_some() || options.score) {
            return Err(format!("--draw and --score need --sample FILE\n{USAGE}"));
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
    let show_score = |mutants: &[Mutant]| sample::score(mutants).map(|line| println!("{line}"));
    if let Some(file) = options.sample.as_ref().filter(|_| options.score) {
        return show_score(&sample::read(file)?);
    }
    let target = target_directory()?;
    let failed = |error| format!("{}: {error}", target.display());
    let (_lock, sources) = (
        lock(&target).map_err(failed)?,
        target.join("mutated-sources"),
    );
    let cargo = |task: &str, mutants: &[Mutant]| {
        mirror::update(top, &sources, &schemata::rewrite_all(top, mutants)?).map_err(failed)?;
        let mut cargo = Command::new("cargo");
        cargo.args([
            task,
            "--profile=series",
            "--package=mainstay-sim",
            "--message-format=short",
            "--keep-going",
        ]);
        cargo.args([
            "--package=mainstay-shard",
            "--bin=mainstay-sim",
            "--example",
            released::LOG_DIGESTS,
        ]);
        cargo.current_dir(&sources).env("CARGO_TARGET_DIR", &target);
        Ok::<_, Failure>(cargo)
    };
    let mut mutants = match (&options.sample, &options.draw) {
        (Some(file), Some(_)) if file.exists() => {
            return Err(format!(
                "{} exists: a sample is scored once",
                file.display()
            ));
        }
        (Some(_), Some(seed)) => sample::draw(options.count as usize, seed, |mutants| {
            let checked = cargo("check", mutants)?.output().map_err(failed)?;
            Ok((!checked.status.success())
                .then(|| String::from_utf8_lossy(&checked.stderr).into_owned()))
        })?,
        (Some(file), None) => sample::read(file)?
            .into_iter()
            .filter(sample::still_fits)
            .collect(),
        (None, _) => catalog::read(top)?,
    };
    if let Some(unknown) = options
        .names
        .iter()
        .find(|name| mutants.iter().all(|mutant| mutant.name != **name))
    {
        return Err(format!("there is no mutant {unknown}"));
    }
    // A sample's first results are its score, so they are never replaced.
    let unscored = options
        .sample
        .as_ref()
        .filter(|_| mutants.iter().any(|mutant| mutant.result.is_empty()));
    unscored.map_or(Ok(()), |file| sample::write(file, &mutants))?;
    run(&mut cargo(
        if options.check { "check" } else { "build" },
        &mutants,
    )?)?;
    if options.check {
        println!("{} mutants compile", mutants.len());
        return Ok(());
    }
    let is_played = |mutant: &&Mutant| match &options.names[..] {
        [] => {
            mutant.result.is_empty()
                || (unscored.is_none() && mutant.result.starts_with(sample::FOUND))
        }
        names => names.contains(&mutant.name),
    };
    let (played, mut found): (Vec<Mutant>, _) =
        (mutants.iter().filter(is_played).cloned().collect(), 0);
    play_all(
        &target.join("series/mainstay-sim"),
        &played,
        &options,
        |name, result| {
            found += usize::from(result.starts_with(sample::FOUND));
            mutants
                .iter_mut()
                .filter(|it| it.name == name && it.result.is_empty())
                .for_each(|it| it.result = result.into());
            unscored.map_or(Ok(()), |file| sample::write(file, &mutants))
        },
    )?;
    if unscored.is_some() && options.names.is_empty() {
        show_score(&mutants)
    } else {
        score(found, played.len())
    }
}

/// Never the simulator's own, even below CARGO_TARGET_DIR: a binary with mutants must not be taken for it.
fn target_directory() -> Result<PathBuf, Failure> {
    const NAME: &str = "sim-mutants-target";
    let named =
        || std::env::var_os("CARGO_TARGET_DIR").map(|directory| Path::new(&directory).join(NAME));
    let directory = setup::target_directory()
        .map(|directory| directory.with_file_name(NAME))
        .or_else(named);
    let directory = directory.unwrap_or_else(|| Path::new("target").join(NAME));
    std::path::absolute(&directory).map_err(|error| format!("{}: {error}", directory.display()))
}

/// Another checkout must not replace the sources or the binary meanwhile.
fn lock(target: &Path) -> std::io::Result<File> {
    fs::create_dir_all(target)?;
    let lock = File::create(target.join("mutants.lock"))?;
    if lock.try_lock().is_err() {
        eprintln!(
            "xtask: waiting for another run of the mutants in {}",
            target.display()
        );
        lock.lock()?;
    }
    Ok(lock)
}

/// Prints and tells each verdict when it is known.
fn play_all(
    binary: &Path,
    mutants: &[Mutant],
    options: &Options,
    tell: impl FnMut(&str, &str) -> Result<(), Failure> + Send,
) -> Result<(), Failure> {
    let play = |mutant: Option<&str>, seed, limit| simulator::play(binary, mutant, seed, limit);
    let (seeds, tell) = (
        options.first_seed..options.first_seed.saturating_add(options.seeds),
        Mutex::new(tell),
    );
    let (recordings, budget) = (
        Recordings::new(binary),
        Duration::from_secs(options.cpu_seconds),
    );
    let apply = |mutant: Option<&str>, seed, limit| recordings.play(mutant, seed, limit);
    // The regression list is for the oracles.
    let (logs, cases) = if options.sample.is_some() {
        (released_rows::SEEDS, simulator::cases(binary)?)
    } else {
        (0..0, Vec::new())
    };
    let check = |mutant: Option<&str>, case: u64, limit| {
        simulator::check(binary, mutant, &cases[case as usize], limit)
    };
    let searches = [
        Search::new(&apply, logs),
        Search::new(&play, seeds),
        Search::new(&check, 0..cases.len() as u64),
    ];
    // Each with the twelfths of the budget at which it ends. The oracles come before the baseline, so that its share can be told.
    let stages: [(&Search, u32, &Arguments); 4] = [
        (&searches[0], 1, &|seed| format!("old-releases {seed}")),
        (&searches[1], 4, &simulator::arguments),
        (&searches[2], 10, &|case| {
            format!("baseline {}", cases[case as usize])
        }),
        (&searches[1], 12, &simulator::arguments),
    ];
    if mutants.len() >= MANY {
        println!(
            "playing {} seeds and {} cases without a mutant, to see which reach each",
            options.seeds,
            cases.len()
        );
        for search in &searches {
            in_parallel(options.jobs, search.seeds(), |seed| {
                search.control(seed).map(drop)
            })?;
        }
    }
    println!(
        "to see a failure: {}=NAME {} ARGUMENTS",
        schemata::VARIABLE,
        binary.display()
    );
    in_parallel(
        options.jobs,
        mutants.iter(),
        |Mutant {
             name, description, ..
         }| {
            let (mut verdict, mut found) = (Verdict::default(), None);
            for (search, twelfths, arguments) in &stages {
                if found.is_none() {
                    verdict = search.decide(name, verdict, budget * *twelfths / 12)?;
                    found = verdict
                        .found
                        .as_ref()
                        .map(|(seed, invariant)| format!("{invariant}, by {}", arguments(*seed)));
                }
            }
            let survived = || {
                format!(
                    "{}: {} of {} traces changed",
                    sample::SURVIVED,
                    verdict.changed,
                    verdict.clean
                )
            };
            let result = found.map_or_else(survived, |how| format!("{}: {how}", sample::FOUND));
            println!(
                "{name:<32}{:>6.1} CPU s  {result:<72} {description}",
                verdict.cpu.as_secs_f64()
            );
            tell.lock().unwrap_or_else(PoisonError::into_inner)(name, &result)
        },
    )
}

fn in_parallel<T>(
    jobs: u64,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<(), Failure> + Sync,
) -> Result<(), Failure> {
    let waiting = Mutex::new(items);
    let next = || {
        waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next()
    };
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..jobs)
            .map(|_| scope.spawn(|| std::iter::from_fn(next).try_for_each(&work)))
            .collect();
        jobs.into_iter().try_for_each(|job| {
            job.join()
                .unwrap_or_else(|_| Err("a search panicked".to_owned()))
        })
    })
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
        let parse =
            |line: &str| Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let names = vec!["a".to_owned(), "b".to_owned()];
        let expected = Options {
            names,
            cpu_seconds: 5,
            jobs: 3,
            first_seed: 7,
            check: true,
            seeds: 500,
            count: 100,
            ..Options::default()
        };
        assert_eq!(
            parse("a --jobs 3 b --check --first-seed 7 --cpu-seconds 5"),
            Ok(expected)
        );
        for wrong in [
            "--jobs",
            "--jobs 0",
            "--cpu-seconds many",
            "--seed 3",
            "--draw a",
        ] {
            assert!(
                parse(wrong).is_err_and(|problem| problem.contains("usage")),
                "{wrong}"
            );
        }
    }

    #[test]
    fn the_score_is_not_rounded_up() {
        assert!(score(9, 10).is_ok() && score(44, 48).is_ok());
        assert!(score(43, 48).is_err());
    }
}
