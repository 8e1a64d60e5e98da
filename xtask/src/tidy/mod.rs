//! The structure that ARCHITECTURE.md describes, checked on the sources as text: which crate and which module may use which, what
//! documents name, whether the mutants still fit the code.

mod byte_limits;
mod documents;
mod durations;
mod imports;
pub mod layers;
mod limits;
mod markdown;
mod modules;
mod platform;
mod rust;
mod spawns;
mod tree;
mod unit_tests;
mod words;

use std::path::Path;

use crate::Failure;
use tree::Tree;

/// Checks the whole repository; the failure lists each offence with what to do instead.
pub fn check() -> Result<(), Failure> {
    let tree = Tree::read(Path::new("."))?;
    let mut offences = Vec::new();
    words::check(&tree, &mut offences);
    spawns::check(&tree, &mut offences);
    platform::check(&tree, &mut offences);
    durations::check(&tree, &mut offences);
    byte_limits::check(&tree, &mut offences);
    unit_tests::check(&tree, &mut offences);
    layers::check(&tree, &mut offences);
    modules::CRATES
        .iter()
        .for_each(|rules| imports::check(rules, &tree, &mut offences));
    documents::check(&tree, &mut offences);
    limits::check(&tree, &mut offences);
    offences.extend(crate::mutants::check_sites(Path::new(".")).err());
    if offences.is_empty() {
        Ok(())
    } else {
        Err(format!("tidy found:\n  {}", offences.join("\n  ")))
    }
}
