//! What the command line does with runs: batches of seeds, minimization, mutation testing and reports.

pub mod api_coverage;
pub mod baseline;
pub mod batch;
pub mod costs;
pub mod judge;
pub mod marks;
pub mod minimize;
pub mod mutation_test;
pub mod output;
pub mod page;
pub mod report;
pub mod scale_out;
pub mod search;
pub mod stored;
pub mod subprocess;

use std::ops::Range;
use std::time::Duration;

use clap::{Args, ValueEnum};

pub use crate::conventions::seed_of;
use crate::mutants::Mutant;
use crate::scenario::Scenario;
use crate::shape::Shape;

/// What is played.
#[derive(Args, Clone, Copy)]
pub struct What {
    /// What happens.
    #[arg(long, value_enum, default_value = "swarm")]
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
    /// How many seeds [default: 20, or as many as fit into --minutes]
    #[arg(long)]
    pub seeds: Option<u64>,
    /// The first one.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Derive the first seed from a text, such as a commit hash: each commit then plays seeds that no other has played.
    #[arg(long, value_name = "TEXT", value_parser = |text: &str| Ok::<_, String>(seed_of(text)), conflicts_with = "seed")]
    pub seed_from: Option<u64>,
    /// Begin no run after so many minutes.
    #[arg(long, value_parser = minutes)]
    pub minutes: Option<Duration>,
    /// Runs at a time.
    #[arg(long, default_value_t = 1)]
    pub jobs: usize,
    /// Play each seed twice and compare the traces.
    #[arg(long)]
    pub twice: bool,
}

/// A value's name on the command line.
pub fn name(value: &impl ValueEnum) -> String {
    value
        .to_possible_value()
        .map(|value| value.get_name().to_string())
        .unwrap_or_default()
}

/// The shape of a seed.
pub fn shape(what: What, seed: u64) -> Shape {
    let drawn = Shape::draw(what.scenario, seed);
    Shape {
        mutant: what.mutant,
        level: what.level.unwrap_or(drawn.level),
        ..drawn
    }
}

impl Seeds {
    fn range(&self) -> Range<u64> {
        let (first, usual) = (
            self.seed_from.unwrap_or(self.seed),
            if self.minutes.is_some() { u64::MAX } else { 20 },
        );
        first..first.saturating_add(self.seeds.unwrap_or(usual))
    }
}

fn minutes(text: &str) -> Result<Duration, String> {
    let span = text
        .parse()
        .ok()
        .and_then(|minutes: f64| Duration::try_from_secs_f64(minutes * 60.0).ok());
    span.filter(|span| !span.is_zero())
        .ok_or_else(|| "expected a number of minutes above 0, such as 10 or 0.5".into())
}
