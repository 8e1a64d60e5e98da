//! What the command line does with runs: batches of seeds, minimization, mutation testing and reports.

pub mod batch;
pub mod minimize;
pub mod mutation_test;
pub mod page;
pub mod report;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use crate::mutants::Mutant;
use crate::scenario::Scenario;
use crate::shape::Shape;

/// What is played.
#[derive(Args, Clone, Copy)]
pub struct What {
    /// What happens.
    #[arg(long, value_enum, default_value = "faults")]
    pub scenario: Scenario,
    /// With this deliberate bug.
    #[arg(long, value_enum)]
    pub mutant: Option<Mutant>,
    /// With nodes that know no feature level after this one.
    #[arg(long)]
    pub level: Option<u32>,
}

/// Which seeds.
#[derive(Args, Clone, Copy)]
pub struct Seeds {
    /// How many seeds.
    #[arg(long, default_value_t = 20)]
    pub seeds: u64,
    /// The first one.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Stop after so many minutes.
    #[arg(long)]
    pub minutes: Option<f64>,
    /// Runs at a time.
    #[arg(long, default_value_t = 1)]
    pub jobs: usize,
    /// Play each seed twice and compare the traces.
    #[arg(long)]
    pub twice: bool,
}

/// A value's name on the command line.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_string()).unwrap_or_default()
}

/// The shape of a seed.
pub fn shape(what: What, seed: u64) -> Shape {
    let drawn = Shape::draw(what.scenario, seed);
    Shape { mutant: what.mutant, level: what.level.unwrap_or(drawn.level), ..drawn }
}

/// Whether a time is over.
fn over(began: Instant, minutes: Option<f64>) -> bool {
    minutes.is_some_and(|minutes| began.elapsed() >= Duration::from_secs_f64(minutes.max(0.0) * 60.0))
}
