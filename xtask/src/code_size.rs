//! Budgets for the size of the development build. Compile time follows them, and they do not depend on the machine's speed.

use std::fs;

use crate::{Failure, artifacts};

/// Up to a tenth above the sizes on x86-64 Linux. docs/internals/build.md says what to do when one is exceeded.
const NODE_TOKIO_MIB_MAX: u64 = 103;
const OWN_LIBRARIES_MIB_MAX: u64 = 530;
const LIBRARIES_MAX: u64 = 400;

pub fn check() -> Result<(), Failure> {
    let mut libraries = artifacts::build(&["build", "--workspace", "--bin", "mainstay"])?;
    libraries.retain(|artifact| ["lib", "proc-macro"].contains(&artifact.kind()));
    let mib = |prefix: &str| {
        let files = libraries
            .iter()
            .filter(|library| library.name().starts_with(prefix))
            .map(|library| library.file());
        let size = |file| {
            fs::metadata(file)
                .map(|file| file.len())
                .map_err(|error| format!("{prefix}: {error}"))
        };
        files
            .map(size)
            .sum::<Result<u64, Failure>>()
            .map(|bytes| bytes >> 20)
    };
    let verdicts = [
        within(
            "MiB of node-tokio",
            mib("mainstay_node_tokio")?,
            NODE_TOKIO_MIB_MAX,
        ),
        within(
            "MiB of all our libraries",
            mib("mainstay")?,
            OWN_LIBRARIES_MIB_MAX,
        ),
        within("compiled libraries", libraries.len() as u64, LIBRARIES_MAX),
    ];
    verdicts.into_iter().collect()
}

/// Zero means that nothing was measured.
fn within(what: &str, amount: u64, budget: u64) -> Result<(), Failure> {
    println!("{amount} {what}, of at most {budget}");
    if (1..=budget).contains(&amount) {
        return Ok(());
    }
    Err(format!(
        "expected 1 to {budget} {what}, got {amount}; see docs/internals/build.md"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_fails_when_it_is_exceeded_or_nothing_was_measured() {
        assert_eq!(
            [0, 1, 10, 11].map(|amount| within("MiB", amount, 10).is_ok()),
            [false, true, true, false]
        );
    }
}
