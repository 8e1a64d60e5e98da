//! `cargo xtask sim production-mutants`: mutation testing of the simulator, with one-line mistakes in production code.
//!
//! The mutants are data. Some are written by hand ([`catalog`]): the regression list, and those that are [`aimed`] at an
//! invariant. The others are machine-made: all of our own [`mechanisms`], or a random [`sample`]. They are written into a copy
//! of the sources ([`mirror`]), all at once ([`schemata`]), so one build serves them all. Then runs are played for each ([`search`]).

mod aimed;
mod catalog;
mod general_search;
mod mechanisms;
mod mirror;
mod mutated_build;
mod options;
mod results;
mod sample;
mod schemata;
mod search;
mod simulator;
#[allow(
    dead_code,
    reason = "the mutated crates run it, and this one needs only its constants"
)]
mod switch;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread;

use crate::Failure;
use catalog::Mutant;
use mutated_build::{Builder, Programs};
use options::{Goal, Options, Subject};

/// The word behind `cargo xtask sim`.
pub const TASK: &str = "production-mutants";

/// Whether every hand-made mutant and every mechanism still fits the code, and every invariant has its mutant, for `cargo xtask tidy`.
pub fn check_sites(top: &Path) -> Result<(), Failure> {
    let hand_made = catalog::read(top)?;
    let misfits = schemata::write_all(top, &hand_made)?.misfits;
    let mut problems: Vec<Failure> = misfits
        .into_values()
        .map(|misfit| format!("{misfit}; adapt the mutant in sim/mutants"))
        .collect();

    problems.extend(aimed::check_complete(top, &hand_made)?);
    for mechanism in mechanisms::read_all(top)? {
        problems.extend(mechanism.check(top).err());
    }

    fail_if_any(&problems)
}

fn fail_if_any(problems: &[Failure]) -> Result<(), Failure> {
    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems.join("\n  "))
    }
}

/// Plays the aimed mutants, for `cargo xtask test --long`.
pub fn play_aimed() -> Result<(), Failure> {
    command(&["--aimed".into()], false)
}

/// `for_long_series` chooses the profile that is slower to build and faster to run.
pub fn command(words: &[String], for_long_series: bool) -> Result<(), Failure> {
    let options = Options::parse(words)?;

    if options.goal == Goal::Score {
        return show_score(&options.subject);
    }
    if let Some(simulator) = options.simulator.clone() {
        return play(&Programs { simulator }, &options);
    }

    let builder = Builder::new(for_long_series, options.goal == Goal::Check)?;
    build(&builder, &options)?;

    match options.goal {
        Goal::Play => return play(&builder.programs, &options),
        Goal::Build => println!("{}", builder.programs.simulator.display()),
        Goal::Check | Goal::Score => println!("the mutants compile"),
    }
    Ok(())
}

fn show_score(subject: &Subject) -> Result<(), Failure> {
    match subject {
        Subject::Sample(file) => sample::show_score(file),
        Subject::Mechanism(name) => mechanisms::select(Path::new("."), name)?
            .iter()
            .try_for_each(|mechanism| mechanism.show_results()),
        Subject::RegressionList | Subject::Aimed => Ok(()),
    }
}

fn build(builder: &Builder, options: &Options) -> Result<(), Failure> {
    let top = Path::new(".");
    let programs = &builder.programs;

    let problems = match &options.subject {
        Subject::RegressionList | Subject::Aimed => builder.build(&[], &catalog::read(top)?)?,
        Subject::Sample(file) => {
            if let Some(seed) = &options.draw {
                sample::draw(programs, file, options.count, seed)?;
            }
            builder.build(&sample::read_fitting(file)?, &[])?
        }
        Subject::Mechanism(name) => {
            // A wrong name is reported before the build, which has all mutants so that it serves the next mechanism too.
            mechanisms::select(top, name)?;
            let mut machine_made = mutants_of(&mechanisms::read_all(top)?, programs)?;

            // Two mechanisms may share a function.
            let mut names = BTreeSet::new();
            machine_made.retain(|mutant| names.insert(mutant.name.clone()));
            builder.build(&machine_made, &catalog::read(top)?)?
        }
    };

    fail_if_any(&problems)
}

fn mutants_of(
    mechanisms: &[mechanisms::Mechanism],
    programs: &Programs,
) -> Result<Vec<Mutant>, Failure> {
    let mut mutants = Vec::new();
    for mechanism in mechanisms {
        mutants.append(&mut mechanism.mutants(programs)?);
    }
    Ok(mutants)
}

fn play(programs: &Programs, options: &Options) -> Result<(), Failure> {
    let top = Path::new(".");
    let hand_made = |are_aimed: bool| {
        let mut mutants = catalog::read(top)?;
        mutants.retain(|mutant| mutant.aim.is_some() == are_aimed);
        options.keep_named(mutants)
    };

    match &options.subject {
        Subject::RegressionList => play_regression_list(programs, &hand_made(false)?, options),
        Subject::Aimed => aimed::play(&programs.simulator, &hand_made(true)?, options),
        Subject::Sample(file) => sample::play(programs, file, options),
        Subject::Mechanism(name) => {
            let mechanisms = mechanisms::select(top, name)?;
            options.keep_named(mutants_of(&mechanisms, programs)?)?;
            mechanisms
                .iter()
                .try_for_each(|mechanism| mechanism.play(programs, options))
        }
    }
}

/// Each of these was found once, so one that survives shows that an oracle or a workload has become weaker.
fn play_regression_list(
    programs: &Programs,
    mutants: &[Mutant],
    options: &Options,
) -> Result<(), Failure> {
    let mut survivors = Vec::new();
    general_search::play(&programs.simulator, mutants, options, |name, result| {
        if results::class(result) != results::FOUND {
            survivors.push(format!("{name} was not found"));
        }
        Ok(())
    })?;

    fail_if_any(&survivors)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_fits_the_code() {
        assert_eq!(check_sites(Path::new("..")), Ok(()));
    }
}
