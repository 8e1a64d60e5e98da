//! The command `scale-out`: runs the benchmark on clusters of several sizes, and prints its counts as tables.

use clap::{Args, value_parser};

use crate::runner::batch::Code;
use crate::say;
use crate::scale_out::{self, IDLE_FOR, Measurement, Setup};

/// Which clusters are measured.
#[derive(Args)]
pub struct Sizes {
    /// Nodes of each cluster.
    #[arg(long, num_args = 1.., default_values_t = [3, 9, 27], value_parser = value_parser!(u8).range(3..=100))]
    nodes: Vec<u8>,
    /// Shards of each cluster [default: two for each node, and at least 16]
    #[arg(long, value_parser = value_parser!(u32).range(1..=256))]
    shards: Option<u32>,
    /// Workflows that are started at each node, for each load.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(1..=10_000))]
    workflows: u64,
    /// The seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Prints the rows of each cluster as soon as it is measured.
pub fn run(sizes: &Sizes) -> Code {
    say!(
        "For each workflow: socket writes and bytes between nodes, and log entries. Skew: busiest node / mean.\n"
    );
    say!(
        "| nodes | shards | load | writes | KB | entries | skew of writes | of bytes | of entries |"
    );
    say!("|---|---|---|---|---|---|---|---|---|");
    let mut idle = Vec::new();
    for nodes in sizes.nodes.iter().copied() {
        let shards = sizes.shards.unwrap_or((2 * u32::from(nodes)).max(16));
        let setup = Setup {
            nodes,
            shards,
            workflows_per_node: sizes.workflows,
            seed: sizes.seed,
        };
        match scale_out::measure(setup) {
            Ok(measurement) => {
                print_loads(setup, &measurement);
                idle.push((setup, measurement.idle.cluster));
            }
            Err(failure) => {
                eprintln!("{nodes} nodes, seed {}: {failure}", setup.seed);
                return Code::Violation;
            }
        }
    }
    say!("\nAn idle cluster: what each node sends in a second.\n");
    say!("| nodes | shards | writes | KB |\n|---|---|---|---|");
    for (Setup { nodes, shards, .. }, work) in idle {
        let rate = |amount: u64| amount as f64 / IDLE_FOR.as_secs_f64() / f64::from(nodes);
        say!(
            "| {nodes} | {shards} | {:.0} | {:.1} |",
            rate(work.messages),
            rate(work.bytes) / 1e3
        );
    }
    Code::Clean
}

fn print_loads(setup: Setup, measurement: &Measurement) {
    let each = |amount: u64| amount as f64 / setup.workflows() as f64;
    for (load, counts) in &measurement.loads {
        say!(
            "| {} | {} | {} | {:.0} | {:.1} | {:.1} | {:.1} | {:.1} | {:.1} |",
            setup.nodes,
            setup.shards,
            load.name(),
            each(counts.cluster.messages),
            each(counts.cluster.bytes) / 1e3,
            each(counts.cluster.entries),
            counts.skew(|work| work.messages),
            counts.skew(|work| work.bytes),
            counts.skew(|work| work.entries),
        );
    }
}
