//! `cargo xtask dist`: the packages of a release. `packages/build` makes them out of one built server.

use std::process::Command;

use crate::cargo::build_directory;
use crate::{Failure, guided, run, setup, sim};

/// Builds a server and the simulator, unless a server is given, and packs them.
pub fn dist(arguments: &[String]) -> Result<(), Failure> {
    let cache = build_directory();
    let mut packer = Command::new("python3");
    packer.arg("packages/build").arg("--output").arg(cache.join("dist"));
    let is_given = |word: &String| word == "--help" || word.starts_with("--binary");
    if !arguments.iter().any(is_given) {
        setup::prepare()?;
        packer.arg("--binary").arg(guided::build()?).arg("--simulator").arg(sim::build_release()?);
    }
    // The last of two equal flags counts.
    run(packer.args(arguments))
}
