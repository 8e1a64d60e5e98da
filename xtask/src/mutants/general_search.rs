//! The search for a mutant that may be anywhere: seeds of many scenarios, and the scripts of the baseline.
//!
//! It has only oracles, models, stated expectations and Temporal's recorded responses. `old-releases` and `costs` compare
//! Mainstay with its own past, so they would not find the same mistake in new code.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::catalog::Mutant;
use super::options::Options;
use super::search::{Search, Verdict};
use super::switch::MUTANT_VARIABLE;
use super::{in_parallel, results, simulator};
use crate::Failure;

const CPU_SECONDS: u64 = 120;
const SEEDS: u64 = 500;
/// Among so many mutants one is hardly ever reached, so that all seeds are needed.
const MANY: usize = 20;

/// Few runs of `swarm` have what these have, and much code depends on it.
const SPECIAL_SCENARIOS: [&str; 20] = [
    "archive",
    "engine-bug",
    "lost-majority",
    "access",
    "backup",
    "commit-floor",
    "divergence",
    "quarantine",
    "discards",
    "low-water-marks",
    "splits",
    "reconcile",
    "lost-relatives",
    "fence",
    "clock-check",
    "due-times",
    "guards",
    "stale-caches",
    "due-decisions",
    "byte-limits",
];

/// The simulator's arguments for a seed of the search. Most are of `swarm`.
fn arguments(seed: u64) -> String {
    let turn = seed / 5;
    match seed % 5 {
        _ if seed % SEEDS == 2 => simulator::replay(seed, "invalid-fields"),
        _ if seed % SEEDS == 3 => simulator::replay(seed, "calm"),
        0 => simulator::replay(turn, "conformance"),
        4 => {
            let scenario = SPECIAL_SCENARIOS[turn as usize % SPECIAL_SCENARIOS.len()];
            simulator::replay(seed, scenario)
        }
        _ => simulator::replay(seed, "swarm"),
    }
}

/// Prints the result of each mutant when it is known, and tells it to `store` with the mutant's name.
pub fn play(
    binary: &Path,
    mutants: &[Mutant],
    options: &Options,
    store: impl FnMut(&str, &str) -> Result<(), Failure> + Send,
) -> Result<(), Failure> {
    let play = |mutant: Option<&str>, arguments: &str, limit| {
        simulator::play(binary, mutant, arguments, limit)
    };
    let seeds = Search::new(&play, options.seed_range(SEEDS).map(arguments));
    let cases = simulator::cases(binary)?.into_iter();
    let baseline = Search::new(&play, cases.map(|case| format!("baseline {case}")));
    if mutants.len() >= MANY {
        seeds.play_controls(options.jobs)?;
        baseline.play_controls(options.jobs)?;
    }

    // Each stage ends when the mutant has used this part of its budget.
    let seconds = options.cpu_seconds.unwrap_or(CPU_SECONDS);
    let budget = Duration::from_secs(seconds);
    let stages = [
        (&seeds, budget / 3),
        (&baseline, budget * 2 / 3),
        (&seeds, budget),
    ];

    println!(
        "to see a failure: {MUTANT_VARIABLE}=NAME {} ARGUMENTS",
        binary.display()
    );
    let store = Mutex::new(store);
    in_parallel(options.jobs, mutants.iter(), |mutant| {
        let name = &mutant.name;

        let mut verdict = Verdict::default();
        for (search, until) in stages {
            if verdict.find.is_none() {
                verdict = search.decide(name, verdict, until)?;
            }
        }

        let reach = seeds.reach(name).max(baseline.reach(name));
        let result = results::describe(&verdict, reach, seconds);
        let cpu = verdict.cpu.as_secs_f64();
        println!(
            "{name:<32}{cpu:>6.1} CPU s  {result:<72} {}",
            mutant.description
        );
        store.lock().unwrap_or_else(PoisonError::into_inner)(name, &result)
    })
}
