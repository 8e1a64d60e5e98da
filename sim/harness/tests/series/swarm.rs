//! The gate's share of swarm testing: the cases that once failed, and seeds that no other commit has played.

use std::collections::BTreeSet;
use std::path::Path;

use mainstay_base::mark;
use mainstay_sim::fault::TARGETS;
use mainstay_sim::runner::stored;
use mainstay_sim::{Scenario, Shape, play};

use crate::sample;

/// A sample: `cargo xtask ci` plays 300, and the nightly series thousands.
const FRESH_SEEDS: u64 = 3;
const FRESH_SEEDS_OF_LONG_RUN: u64 = 8;

#[test]
fn stored_regression_cases_pass() {
    let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is");
    let cases = std::fs::read_dir(Path::new(&folder).join("regressions")).expect("the folder");
    let mut cases: Vec<_> = cases.map(|case| case.expect("a file").path()).collect();
    assert!(!cases.is_empty());
    cases.sort();

    for case in sample::rotating(cases, 12) {
        let outcome = play(&stored::read(&case).expect("a shape"), false);
        assert!(
            outcome.result.is_ok(),
            "cargo xtask sim replay --shape {}: {:?}",
            case.display(),
            outcome.result
        );
    }
}

/// A failure here is a bug that was there before, more often than not.
#[test]
fn fresh_seeds_pass() {
    let first = sample::seed_of_commit();
    let count = if sample::is_long() {
        FRESH_SEEDS_OF_LONG_RUN
    } else {
        FRESH_SEEDS
    };

    for seed in first..first + count {
        let outcome = play(&Shape::draw(Scenario::Swarm, seed), false);
        assert!(
            outcome.result.is_ok(),
            "cargo xtask sim replay {seed}: {:?}",
            outcome.result
        );
    }
}

#[test]
fn one_seed_gives_one_trace() {
    for seed in sample::of(1..=3) {
        let [first, second] = [(); 2].map(|()| play(&Shape::draw(Scenario::Swarm, seed), false));
        assert_eq!(
            (first.trace.hash, first.marks),
            (second.trace.hash, second.marks),
            "seed {seed}"
        );
    }
}

#[test]
fn marks_have_unique_names_and_faults_aim_at_marks_that_exist() {
    let marks = mark::all();
    let names: BTreeSet<&str> = marks.iter().map(|mark| mark.name).collect();
    assert_eq!(
        marks.windows(2).find(|pair| pair[0].name == pair[1].name),
        None
    );
    assert_eq!(TARGETS.iter().find(|target| !names.contains(*target)), None);
}
