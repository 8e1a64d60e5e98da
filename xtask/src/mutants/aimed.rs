//! The aimed mutants, which show that each oracle can fire: the invariant that one names must be the one that finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::catalog::{Aim, Mutant};
use super::in_parallel;
use super::options::Options;
use super::search::RUN_MAX;
use super::simulator::{self, Ending};
use crate::Failure;

const INVARIANTS_FILE: &str = "sim/harness/src/violation.rs";
const CPU_SECONDS: u64 = 120;
const SEED_PLACEHOLDER: &str = "{seed}";

/// What came of the search for one mutant.
#[derive(Debug, Default)]
struct Outcome {
    /// The arguments of the run in which its invariant found it.
    found_by: Option<String>,
    /// How often the earlier runs ended in each other way.
    other_endings: BTreeMap<String, usize>,
    cpu: Duration,
}

/// Lists the invariants that have no aimed mutant, and the mutants that name no invariant.
pub fn check_complete(top: &Path, mutants: &[Mutant]) -> Result<Vec<Failure>, Failure> {
    let source = fs::read_to_string(top.join(INVARIANTS_FILE))
        .map_err(|error| format!("{INVARIANTS_FILE}: {error}"))?;
    let invariants = invariant_names(&source);
    let aims = mutants.iter().filter_map(|mutant| mutant.aim.as_ref());
    let aimed_at: BTreeSet<String> = aims.map(|aim| aim.invariant.clone()).collect();

    let unaimed = invariants.difference(&aimed_at).map(|invariant| {
        format!("nothing shows that the invariant {invariant} can fire; add a mutant to sim/mutants/aimed")
    });
    let unknown = aimed_at.difference(&invariants).map(|invariant| {
        format!("sim/mutants/aimed names the invariant {invariant}, which {INVARIANTS_FILE} does not have")
    });
    Ok(unaimed.chain(unknown).collect())
}

/// The variants of the enum `Invariant`, as the simulator prints them.
fn invariant_names(source: &str) -> BTreeSet<String> {
    let variants = source
        .lines()
        .skip_while(|line| !line.starts_with("pub enum Invariant"))
        .take_while(|line| *line != "}")
        .filter_map(|line| line.trim().strip_suffix(','))
        .filter(|variant| !variant.starts_with("//"));

    let printed = |variant: &str| {
        let mut name = String::new();
        for letter in variant.chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    };
    variants.map(printed).collect()
}

/// Fails unless each is found by its invariant.
pub fn play(binary: &Path, mutants: &[Mutant], options: &Options) -> Result<(), Failure> {
    let budget = Duration::from_secs(options.cpu_seconds.unwrap_or(CPU_SECONDS));
    let play = |mutant: Option<&str>, arguments: &str, limit| {
        simulator::play(binary, mutant, arguments, limit)
    };
    let aimed = mutants
        .iter()
        .filter_map(|mutant| Some((mutant.name.as_str(), mutant.aim.as_ref()?)));

    let missed = Mutex::new(Vec::new());
    in_parallel(options.jobs, aimed.clone(), |(name, aim)| {
        let outcome = search(&play, name, aim, budget)?;

        let mut line = format!(
            "{name:<44}{:>6.1} CPU s  {}: ",
            outcome.cpu.as_secs_f64(),
            aim.invariant
        );
        match &outcome.found_by {
            Some(arguments) => line += &format!("found by {arguments}"),
            None => {
                line += "NOT FOUND";
                missed
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(name);
            }
        }
        if !outcome.other_endings.is_empty() {
            line += &format!("; other runs: {:?}", outcome.other_endings);
        }
        println!("{line}");
        Ok(())
    })?;

    let missed = missed.into_inner().unwrap_or_else(PoisonError::into_inner);
    if !missed.is_empty() {
        return Err(format!(
            "not found by their invariants: {}",
            missed.join(" ")
        ));
    }
    println!(
        "all {} aimed mutants were found by their invariants",
        aimed.count()
    );
    Ok(())
}

fn search(
    play: &super::search::Play,
    mutant: &str,
    aim: &Aim,
    budget: Duration,
) -> Result<Outcome, Failure> {
    let mut outcome = Outcome::default();
    let seeds = if aim.play.contains(SEED_PLACEHOLDER) {
        u64::MAX
    } else {
        1
    };

    for seed in (0..seeds).map(|number| aim.seed + number * aim.step) {
        if outcome.cpu >= budget {
            break;
        }
        let arguments = aim.play.replace(SEED_PLACEHOLDER, &seed.to_string());
        let limit = RUN_MAX.min(budget - outcome.cpu);
        let (ending, took) = play(Some(mutant), &arguments, limit)?;
        outcome.cpu += took;

        let other_ending = match ending {
            Ending::Failed(invariant) if invariant == aim.invariant => {
                let (control, took) = play(None, &arguments, RUN_MAX)?;
                outcome.cpu += took;
                if matches!(control, Ending::Clean(_)) {
                    outcome.found_by = Some(arguments);
                    break;
                }
                "FAILS without the mutant".into()
            }
            Ending::Failed(invariant) => invariant,
            Ending::Clean(_) => "clean".into(),
            Ending::Killed => "cut off".into(),
        };
        *outcome.other_endings.entry(other_ending).or_default() += 1;
    }

    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::super::simulator::Trace;
    use super::*;

    const RUN: Duration = Duration::from_secs(1);

    #[test]
    fn an_invariant_without_a_mutant_and_an_aim_at_none_are_reported() {
        let misspelt = Mutant {
            aim: Some(Aim {
                invariant: "never-erly".into(),
                play: String::new(),
                seed: 1,
                step: 1,
            }),
            ..Mutant::default()
        };

        let problems = check_complete(Path::new(".."), &[misspelt]).expect("read");

        assert!(
            problems
                .iter()
                .any(|problem| problem.contains("never-early can fire"))
        );
        assert!(
            problems
                .iter()
                .any(|problem| problem.contains("names the invariant never-erly"))
        );
    }

    #[test]
    fn only_its_own_invariant_in_a_run_that_is_clean_without_it_finds_a_mutant() {
        let play = |mutant: Option<&str>, arguments: &str, _: Duration| {
            let ending = match (arguments, mutant) {
                ("replay 12", Some(_)) => Ending::Failed("another".into()),
                ("replay 14", _) | ("replay 16", Some(_)) => Ending::Failed("own".into()),
                _ => Ending::Clean(Trace::default()),
            };
            Ok((ending, RUN))
        };
        let aim = Aim {
            invariant: "own".into(),
            play: "replay {seed}".into(),
            seed: 10,
            step: 2,
        };
        let found_by = |budget| {
            search(&play, "bug", &aim, budget)
                .expect("searched")
                .found_by
        };

        assert_eq!(found_by(10 * RUN), Some("replay 16".into()));
        assert_eq!(found_by(4 * RUN), None);
    }
}
