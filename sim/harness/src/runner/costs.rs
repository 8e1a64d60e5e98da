//! `costs`: what a calm cluster does for a workflow, and while it is idle, must stay within the amounts in `sim/harness/costs.txt`.
//!
//! Counts repeat where times do not, so this finds a lost optimisation or a busy loop on any machine.

use std::fmt::Write;

use super::batch::Code;
use crate::say;
use crate::scale_out::{Counts, Setup, measure};
use crate::violation::Invariant;

const RECORDED: &str = include_str!("../../costs.txt");
/// Any change of the code draws other latencies, and so makes other batches.
const MARGIN_PERCENT: u64 = 15;
/// For amounts that are too small to have a mean.
const MARGIN_MIN: u64 = 100;
const WORKFLOWS: u64 = 60;

/// Prints the amounts, in the format of that file.
#[must_use]
pub fn run(seed: u64) -> Code {
    let checked = table(seed).and_then(|table| {
        say!("{}", table.trim_end());
        let remedy = "if that is meant, store these lines in sim/harness/costs.txt";
        compare(&table, RECORDED)
            .map_err(|excess| format!("[{}] {excess}; {remedy}", Invariant::CostsStayWithinBudget))
    });
    let Err(reason) = checked else {
        return Code::Clean;
    };
    say!("seed {seed} FAILED at 0 s: {reason}");
    Code::Violation
}

fn table(seed: u64) -> Result<String, String> {
    let mut table = String::new();
    for nodes in [1, 3] {
        let measured = measure(Setup {
            nodes,
            shards: 3,
            workflows_per_node: WORKFLOWS / u64::from(nodes),
            seed,
        })?;
        let loads = measured
            .loads
            .iter()
            .map(|(load, counts)| (load.name(), counts));
        for (load, Counts { cluster, inner, .. }) in
            [("idle", &measured.idle)].into_iter().chain(loads)
        {
            let outer = [
                ("messages", cluster.messages),
                ("bytes", cluster.bytes),
                ("entries", cluster.entries),
            ];
            let amounts = Vec::from_iter(
                outer
                    .iter()
                    .chain(inner)
                    .map(|(name, amount)| format!("{name}={amount}")),
            );
            let _infallible = writeln!(table, "nodes {nodes}, {load}: {}", amounts.join(" "));
        }
    }
    Ok(table)
}

fn amounts(table: &str) -> impl Iterator<Item = (String, u64)> {
    table
        .lines()
        .filter_map(|line| line.split_once(": "))
        .flat_map(|(case, amounts)| {
            let pairs = amounts
                .split(' ')
                .filter_map(|amount| amount.split_once('='));
            pairs.filter_map(move |(name, amount)| {
                Some((format!("{case}: {name}"), amount.parse().ok()?))
            })
        })
}

fn compare(measured: &str, recorded: &str) -> Result<(), String> {
    amounts(measured).try_for_each(|(name, got)| {
        let (_, usual) = amounts(recorded)
            .find(|(it, _)| *it == name)
            .ok_or(format!("{name} is not recorded"))?;
        let limit = usual + (usual * MARGIN_PERCENT / 100).max(MARGIN_MIN.min(usual));
        if got <= limit {
            Ok(())
        } else {
            Err(format!("{name} must be at most {limit}, got {got}"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_allows_a_margin_and_nothing_new() {
        let passes = |measured| compare(measured, "idle: bytes=1000 entries=0").is_ok();
        let cases = [
            "idle: bytes=1150",
            "idle: bytes=1151",
            "idle: entries=1",
            "idle: syncs=0",
        ];
        assert_eq!(cases.map(passes), [true, false, false, false]);
    }
}
