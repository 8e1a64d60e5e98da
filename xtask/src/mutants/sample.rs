//! Random samples of machine-made mutants: how one is drawn, stored and scored.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use super::catalog::{self, Mutant};
use super::schemata;
use crate::Failure;
use crate::cargo::{Profile, without_rocksdb};
use crate::tidy::layers::{PURE, SIMULATED};

pub const FOUND: &str = "found";
pub const SURVIVED: &str = "survived";
/// Whoever has looked at a survivor replaces its result by one of the last three.
const CLASSES: [&str; 5] = [FOUND, SURVIVED, "no effect", "only cost", "gap"];
const BY_BASELINE: &str = ", by baseline ";
const FOUND_PERCENT_MIN: usize = 80;

/// So many that compile. `errors` has the compiler's messages for the sources with some mutants, if it refuses them.
pub fn draw(
    count: usize,
    seed: &str,
    errors: impl Fn(&[Mutant]) -> Result<Option<String>, Failure>,
) -> Result<Vec<Mutant>, Failure> {
    crate::run(&mut without_rocksdb(
        &Profile::Dev.arguments("mainstay-mutator"),
    ))?;
    let mut mutator = Command::new(Profile::Dev.directory().join("mainstay-mutator"));
    mutator
        .args([&(count + count / 5 + 5).to_string(), seed])
        .stderr(Stdio::inherit());
    mutator.args(
        PURE.iter()
            .chain(SIMULATED)
            .map(|name| format!("crates/{name}/src/lib.rs")),
    );
    let listed = mutator
        .output()
        .ok()
        .filter(|it| it.status.success())
        .ok_or("mainstay-mutator has failed")?;
    let mut mutants = catalog::parse(&String::from_utf8_lossy(&listed.stdout))?;
    while let Some(messages) = errors(&mutants)? {
        let blamed: Vec<String> = messages
            .lines()
            .filter_map(|line| blame(line, &mutants))
            .collect();
        if blamed.is_empty() {
            return Err(format!("the mutated sources do not compile:\n{messages}"));
        }
        mutants.retain(|mutant| !blamed.contains(&mutant.name));
        eprintln!(
            "xtask: left out, since they do not compile: {}",
            blamed.join(" ")
        );
    }
    mutants.truncate(count);
    Ok(mutants)
}

/// The mutant that is nearest to `FILE:LINE:COLUMN: error…`. A moved or missing value is reported where it is used.
fn blame(message: &str, mutants: &[Mutant]) -> Option<String> {
    let place = |text: &str| {
        let mut parts = text.split(':');
        Some((
            parts.next()?.to_owned(),
            parts.next()?.parse::<usize>().ok()?,
        ))
    };
    let (file, line) = place(message.split_once(": error")?.0)?;
    let in_file = mutants.iter().filter(|mutant| mutant.file == file);
    Some(
        in_file
            .min_by_key(|mutant| place(&mutant.description).map(|(_, own)| own.abs_diff(line)))?
            .name
            .clone(),
    )
}

pub fn read(file: &Path) -> Result<Vec<Mutant>, Failure> {
    let text = fs::read_to_string(file).map_err(|error| error.to_string());
    text.and_then(|text| catalog::parse(&text))
        .map_err(|problem| format!("{}: {problem}", file.display()))
}

pub fn write(file: &Path, mutants: &[Mutant]) -> Result<(), Failure> {
    let tables: Vec<String> = mutants.iter().map(Mutant::to_string).collect();
    fs::write(file, tables.join("\n")).map_err(|error| format!("{}: {error}", file.display()))
}

/// A stored sample is not adapted when the code changes.
pub fn still_fits(mutant: &Mutant) -> bool {
    let fits = fs::read_to_string(&mutant.file)
        .is_ok_and(|source| schemata::site(&source, mutant).is_ok());
    if !fits {
        eprintln!(
            "xtask: {} is left out: {} has changed",
            mutant.name, mutant.file
        );
    }
    fits
}

/// Only mutants without effect are left out. It fails only when no survivor is left to classify.
pub fn score(mutants: &[Mutant]) -> Result<String, Failure> {
    let mut counts = [0; CLASSES.len()];
    for Mutant { name, result, .. } in mutants {
        let class = CLASSES
            .iter()
            .position(|class| result.split(':').next() == Some(class));
        counts[class.ok_or_else(|| {
            format!("{name}: result must begin with one of {CLASSES:?}, got {result:?}")
        })?] += 1;
    }
    let [found, survived, no_effect, only_cost, gaps] = counts;
    let percent = 100 * found / (mutants.len() - no_effect).max(1);
    let by_baseline = mutants
        .iter()
        .filter(|mutant| mutant.result.contains(BY_BASELINE))
        .count();
    let line = format!(
        "{found} found ({by_baseline} by the baseline), {gaps} gaps, {only_cost} only cost, {survived} not classified: {percent} %; {no_effect} without effect are left out"
    );
    if survived == 0 && percent < FOUND_PERCENT_MIN {
        Err(format!("{line}; it must be {FOUND_PERCENT_MIN} %"))
    } else {
        Ok(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_leaves_out_only_mutants_without_effect() {
        let with = |result: &str| {
            score(&[FOUND, result].map(|result| Mutant {
                result: result.into(),
                ..Mutant::default()
            }))
        };
        assert!(with("no effect: checked twice").is_ok_and(|line| line.contains("100 %")));
        assert!(with(SURVIVED).is_ok_and(|line| line.contains("50 %")));
        assert!(with("only cost").is_err() && with("gap").is_err());
        assert!(with("").is_err_and(|problem| problem.contains("must begin with")));
    }

    #[test]
    fn blame_goes_to_the_nearest_mutant_of_the_file() {
        let mutants = [("a.rs", 10), ("a.rs", 50), ("b.rs", 45)].map(|(file, line)| Mutant {
            name: line.to_string(),
            description: format!("{file}:{line}"),
            file: file.into(),
            ..Mutant::default()
        });
        assert_eq!(
            blame("a.rs:45:3: error[E0308]: mismatched types", &mutants),
            Some("50".into())
        );
        assert_eq!(blame("a.rs:45:3: warning: unused", &mutants), None);
    }
}
