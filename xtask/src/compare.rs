//! `cargo xtask compare`: the same load on this server and on others, side by side in one run.

use std::process::Command;
use std::time::Duration;

use crate::bounded::run;
use crate::{Failure, guided};

const WITHIN: Duration = Duration::from_secs(7200);

/// Builds the server as for a release. `words` go to the program that measures.
pub fn compare(words: &[String]) -> Result<(), Failure> {
    let mut command = Command::new("tests/venv");
    command
        .args(["python", "benches/compare/compare.py"])
        .args(words);
    if !words
        .iter()
        .any(|word| word == "--help" || word.starts_with("--server"))
    {
        command.arg("--server").arg(guided::build()?);
    }
    run(&mut command, WITHIN)
}
